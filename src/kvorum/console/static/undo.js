// How to undo each deletion. A notice stays until it is dismissed, also after a reload.

import { call } from "./api.js";
import { page } from "./page.js";
import { button, copyButton, failure, fill, h, plural, prose, shortened } from "./ui.js";

const LIMITS =
  "A key that has been written again keeps its newer value. " +
  "One whose lease has expired needs `--without-lease`.";
const list = document.querySelector("#undos");

/** The next console on this port may be that of another cluster. */
const storageKey = () => `undos ${page.token}`;
const save = () =>
  sessionStorage.setItem(storageKey(), JSON.stringify([...list.children].map(({ undo }) => undo)));

export function restoreUndos() {
  fill(list, JSON.parse(sessionStorage.getItem(storageKey()) ?? "[]").map(notice));
}

/** Say how to undo the deletion of {key} or {prefix} in a revision. */
export function addUndo(range, revision) {
  list.prepend(notice({ range, revision }));
  save();
  list.firstChild.scrollIntoView({ block: "nearest" });
}

function notice(undo) {
  const { range, revision } = undo;
  const element = Object.assign(h("div.undo", { role: "status" }), { undo });
  const dismiss = button("Dismiss", () => {
    element.remove();
    save();
  });
  const name = h("span.mono", shortened(range.key ?? range.prefix));
  const show = (what, advice, action, ...body) => {
    const title = h("strong", `Deleted ${what}in revision ${revision}: `);
    fill(element, h("div.bar", h("span", title, name, advice), action, dismiss), body);
  };
  const draw = async () => {
    show("", ". Reading…");
    try {
      undo.found ??= await call("undo", { ...range, revision });
    } catch (error) {
      return show("", ". No command to undo it was found.", null, failure(error, draw));
    }
    const { count, commands } = undo.found;
    show(
      `${plural(count, "key")} `,
      count && ". To undo it, run this before the next compaction.",
      count && copyButton(commands[0], "Copy command"),
      count && [h("pre", { tabindex: 0 }, commands[0]), h("small", prose(LIMITS))],
    );
  };
  draw().then(save);
  return element;
}
