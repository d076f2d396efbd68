// How to undo each deletion. A notice stays until it is dismissed, also after a reload.

import { call } from "./api.js";
import { page } from "./page.js";
import { button, copyButton, failure, fill, h, plural, prose, shortened } from "./ui.js";

const LIMITS =
  "A key that has been written again keeps its newer value. " +
  "One whose lease has expired needs `--without-lease`.";
const list = document.querySelector("#undos");

const save = () =>
  sessionStorage.setItem("undos", JSON.stringify([...list.children].map(({ undo }) => undo)));

export function restoreUndos() {
  fill(list, JSON.parse(sessionStorage.getItem("undos") ?? "[]").map(notice));
}

/** Say how to undo the deletion of {key} or {prefix} in {revision}, or perhaps after {since}. */
export function addUndo(range, when) {
  list.prepend(notice({ range, when, cluster: page.cluster }));
  save();
  list.firstChild.scrollIntoView({ block: "nearest" });
}

function notice(undo) {
  const { range, when, cluster } = undo;
  const element = Object.assign(h("div.undo", { role: "status" }), { undo });
  const dismiss = button("Dismiss", () => {
    element.remove();
    save();
  });
  const name = h("span.mono", shortened(range.key ?? range.prefix));
  const show = (what, advice, action, ...body) => {
    const { revision } = undo.found ?? when;
    const title = h(
      "strong",
      revision ? `Deleted ${what}in revision ${revision}` : "Outcome unknown",
      ": ",
    );
    fill(element, h("div.bar", h("span", title, name, advice), action, dismiss), body);
  };
  const draw = async () => {
    show("", ". Reading…");
    try {
      undo.found ??= await call("undo", { ...range, ...when, cluster });
    } catch (error) {
      return show("", ". No command to undo it was found.", null, failure(error, draw));
    }
    const { count, commands } = undo.found;
    show(
      `${plural(count, "key")} `,
      count && ". To undo it, run this before the next compaction.",
      count && copyButton(commands[0], "Copy command"),
      count && [
        h("pre", { tabindex: 0 }, commands[0]),
        h("small", `This was in cluster ${cluster}. `, prose(LIMITS)),
      ],
    );
  };
  draw().then(save);
  return element;
}
