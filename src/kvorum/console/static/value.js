// The value of a key. The current one follows its key.

import { call } from "./api.js";
import { createKey, deleteKeys, editKey } from "./edit.js";
import { page } from "./page.js";
import { leaseId, lines, remaining, replayWarning, secretNote } from "./parts.js";
import { follow, joined, mayWrite, read, reading } from "./reads.js";
import {
  badge,
  button,
  copyButton,
  empty,
  facts,
  failure,
  fill,
  h,
  href,
  number,
  size,
  sleep,
} from "./ui.js";

/** Each line is an element. */
const CHUNK = { lines: 3000 };
const FORMATS = { kubernetes: "Kubernetes", json: "JSON", yaml: "YAML", text: "Text", hex: "Hex" };
const LANGUAGES = { kubernetes: "yaml", json: "json", yaml: "yaml", text: "" };
/** Tokens that take longer color the text after it is shown. */
const TOKENS_WAIT_MS = 150;

/** `status` gets a badge that says whether the value is live. */
export function valuePane({ key, revision = 0 }, status, signal) {
  const args = { key, revision: Number(revision) === 0 ? 0 : revision };
  const [problem, summary, tools, notices] = [h("div"), h("div"), h("div.bar"), h("div")];
  const [content, code] = [h("div"), h("pre.value", { tabindex: 0 })];
  const [footer, lease] = [h("div"), h("span")];
  /** What is shown; null if the key does not exist, and undefined if that is not known. */
  let found;
  let [turn, toolsFor] = [new AbortController(), ""];
  let isWritable = false;
  const permitted = args.revision || mayWrite({ key }, signal).then((may) => (isWritable = may));

  const show = async (options) => {
    turn.abort();
    turn = new AbortController();
    const own = AbortSignal.any([signal, turn.signal]);
    try {
      const reply = read("value", { ...Object.assign(args, options), ...CHUNK }, own);
      await Promise.allSettled([reply, permitted]);
      const next = await reply;
      const language = LANGUAGES[next.format];
      const colored =
        language !== undefined &&
        call("highlight", { key, language, text: next.text }, own).then(
          ({ tokens }) => (next.tokens = tokens),
          () => {}, // the text is readable without
        );
      await Promise.race([colored, sleep(TOKENS_WAIT_MS)]);
      if (own.aborted) return;
      draw(next);
      if (colored && !next.tokens) colored.then(() => found === next && drawText());
    } catch (error) {
      if (own.aborted) return;
      const isMissing = error.kind === "missing";
      fill(
        problem,
        isMissing ? missing(args, Boolean(found), isWritable) : failure(error, () => show()),
      );
      [found, toolsFor] = [isMissing ? null : undefined, ""];
      for (const part of [summary, tools, notices, content]) fill(part);
    }
  };

  const drawLease = (one) => one && fill(lease, leaseId(one), " · ", remaining(one));

  const draw = (next) => {
    found = next;
    fill(problem);
    fill(
      summary,
      facts({
        Size: [size(found.size), found.size >= 1000 && ` (${number(found.size)} bytes)`],
        Version: number(found.version),
        Created: `revision ${found.create_revision}`,
        Modified: `revision ${found.mod_revision}`,
        Lease: drawLease(found.lease),
      }),
    );
    // A key that changes all the time must not replace a button while it is being pressed.
    const { format, formats, is_hidden, is_object, kubectl } = found;
    const wanted = JSON.stringify([format, formats, is_hidden, is_object, kubectl]);
    if (toolsFor !== wanted) drawTools();
    toolsFor = wanted;
    if (!found.size) fill(content, empty("The value is empty."));
    else if (!code.isConnected) fill(content, code, footer);
    drawText();
  };

  const drawTools = () => {
    const hadFocus = [tools, notices].some((part) => part.contains(document.activeElement));
    const choice = (format) =>
      h(
        "button",
        { "aria-pressed": `${format === found.format}`, onclick: () => show({ format }) },
        FORMATS[format],
      );
    const report = (error) => signal.aborted || fill(problem, failure(error));
    const whole = (format) => joined(reading("whole", { ...args, format }, signal));
    const copy = async ({ target }) => {
      const { text } = found.next === null ? found : await whole(found.format);
      await navigator.clipboard.writeText(text);
      target.textContent = "Copied";
      await sleep(1500);
      target.textContent = "Copy value";
    };
    fill(
      tools,
      h("div.segments", { role: "group", "aria-label": "Format" }, found.formats.map(choice)),
      button("Copy value", (event) => copy(event).catch(report)),
      !found.is_hidden &&
        button("Download", () =>
          whole("source")
            .then((source) => download(key, source))
            .catch(report),
        ),
      isWritable && !found.is_hidden && !found.is_object && button("Edit", () => editKey(args)),
      isWritable && button("Delete", () => deleteKeys({ key }), "danger"),
    );
    fill(
      notices,
      found.is_hidden && secretNote(() => show({ reveal: true })),
      found.kubectl &&
        !args.revision &&
        h(
          "div.kubectl",
          h("span", "Change it through the API server: ", h("code", found.kubectl)),
          copyButton(found.kubectl, "Copy command"),
        ),
    );
    if (hadFocus) tools.querySelector("[aria-pressed=true]").focus();
  };

  const drawText = () => {
    code.classList.toggle("dump", found.format === "hex");
    code.replaceChildren(lines(found.text, found.tokens));
    code.style.setProperty("--digits", `${`${code.childElementCount}`.length}ch`);
    fill(footer, found.next && button("Show more of the value", () => fill(footer) && more(found)));
  };

  const more = async (shown) => {
    try {
      const chunk = await read("value", { ...args, ...CHUNK, offset: shown.next }, signal);
      if (shown !== found) return;
      if (chunk.mod_revision !== found.mod_revision) return show();
      Object.assign(found, { text: found.text + chunk.text, next: chunk.next });
      drawText();
    } catch (error) {
      const retry = () => more(shown);
      if (shown === found) fill(footer, failure(error, retry));
    }
  };

  fill(problem, h("p.loading", { role: "status" }, "Loading…"));
  const first = show();
  let wasLost = false;
  const onState = async (state) => {
    await first;
    const shown = found === null ? 0 : found?.mod_revision;
    if (wasLost || state.mod_revision !== shown) await show();
    else drawLease(state.lease);
    wasLost = false;
    mark(page.reads.isStale ? "possibly stale" : found === undefined ? "not updating" : "live");
  };
  const onError = (error) => {
    wasLost = true;
    mark("not updating");
    if (found !== undefined) fill(problem, failure(error));
  };
  const mark = (text) =>
    status.textContent === text || fill(status, badge(text, text === "live" ? "ok" : "warning"));
  if (!args.revision) follow(key, signal, onState, onError);
  return [
    args.revision &&
      h(
        "div.notice",
        `This is the value at revision ${revision}.`,
        h("a", { href: href("keys", { key }) }, "Show the current one"),
      ),
    problem,
    summary,
    tools,
    notices,
    content,
  ];
}

const missing = ({ key, revision }, wasShown, isWritable) =>
  h(
    "div.empty",
    h(
      "p",
      revision ? "The key did not exist then. " : "",
      !revision && (wasShown ? "This key has been deleted. " : "This key does not exist. "),
      h("a", { href: href("keys", { key, tab: "history" }) }, "Look for earlier versions"),
      ".",
      replayWarning(),
    ),
    isWritable && button("Create it", () => createKey(key)),
  );

/** Save the stored bytes, whatever format is shown. */
function download(key, { text, encoding, is_hidden }) {
  if (is_hidden) throw new Error("the value has become a Secret; reveal it first");
  const bytes = () => Uint8Array.from(text.split(" "), (pair) => parseInt(pair, 16));
  const type = "application/octet-stream";
  const url = URL.createObjectURL(new Blob([encoding === "hex" ? bytes() : text], { type }));
  const name = key.split("/").at(-1).slice(0, 100) || "value";
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
