// Elements that the panes and dialogs of the Keys view share.

import { button, countdown, empty, h, href, note } from "./ui.js";

const PARENTS_MAX = 20;

/** Split a key as the tree does: each prefix above it, as [path, its last part], and the rest. */
export function split(key) {
  const isQuoted = key.startsWith('"');
  const parents = [];
  let text = "";
  for (const [part] of key.slice(isQuoted ? 1 : 0).matchAll(/(?:\/|(?!\/))[^/]*\//gy)) {
    if (parents.length === PARENTS_MAX) break;
    const opening = isQuoted && !text ? '"' : "";
    text += part;
    parents.push([isQuoted && /\\|^ /.test(text) ? `"${text}"` : text, opening + part]);
  }
  return { parents, rest: key.slice(parents.map(([, part]) => part).join("").length) };
}

/** A key or prefix as a heading, with a link to each prefix above it. */
export function heading(path, isKey) {
  const { parents, rest } = split(path);
  const link = ([prefix, part]) =>
    isKey || prefix !== path ? h("a", { href: href("keys", { prefix }) }, part) : part;
  return h("h2.mono.path", parents.map(link), rest);
}

/** A lease's ID, as `etcdctl` prints it. */
export const leaseId = ({ id }) =>
  h("span.mono", id.startsWith("-") ? `-${id.slice(1).padStart(15, "0")}` : id.padStart(16, "0"));

export const remaining = (lease) => (lease.ttl === null ? "time unknown" : countdown(lease.ttl));

export const partialNote = () =>
  note("This user may read only some of the keys here. Lists and figures leave the others out.");

export const secretNote = (reveal) =>
  h(
    "div.notice",
    "This is a Kubernetes Secret. Its data is hidden.",
    reveal && button("Reveal", reveal),
  );

export const replayWarning = () =>
  h("span.if-stock", " For that, stock etcd loads its whole history, and delays writes.");

const SYMBOLS = { " ": "·", "\t": "→", "\r": "␍", "\ufeff": "<BOM>" };

/** Draws the white space of a change that has nothing else, and every CR and byte order mark. */
const visible = (text) =>
  text.replace(text.trim() ? /[\r\ufeff]/g : /[ \t\r\ufeff]/g, (char) => SYMBOLS[char]);

/** `spans` are [start, end], in code points. */
function withMarks(text, spans) {
  const chars = [...text];
  const part = (start, end) => chars.slice(start, end).join("");
  const marked = ([start, end], index) => [
    h("mark", visible(part(start, end))),
    part(end, spans[index + 1]?.[0]),
  ];
  return [part(0, spans[0]?.[0]), spans.map(marked)];
}

/** Two columns; on a narrow screen, one. */
export function diff({ rows, marks, is_truncated, is_hidden, is_equal }, titles, reveal) {
  const side = (line, tone, spans) => [
    h(line ? "td.line" : "td.line.none", line && `${line[0]}`),
    h(!line ? "td.none" : tone ? `td.${tone}` : "td", line && withMarks(line[1], spans)),
  ];
  const row = ([isChanged, left, right], index) =>
    left || right
      ? h(
          isChanged ? "tr" : "tr.same",
          side(left, isChanged && "removed", marks[index][0]),
          side(right, isChanged && "added", marks[index][1]),
        )
      : h("tr", h("td.skipped", { colspan: 4 }, "unchanged lines"));
  const head = h(
    "tr",
    titles.map((title) => h("th", { colspan: 2 }, title)),
  );
  return [
    is_hidden && secretNote(reveal),
    rows.length
      ? h(
          "table.diff",
          h("colgroup", h("col.line"), h("col"), h("col.line"), h("col")),
          h("thead", head),
          h("tbody.mono", rows.map(row)),
        )
      : empty(is_hidden && !is_equal ? "Only hidden data differs." : "No visible difference."),
    is_truncated && note("The diff is incomplete: some changes are too long to show."),
  ];
}

/** The lines of a text. `tokens` are [kind, length] from its start on; they only add classes. */
export function lines(text, tokens = []) {
  const all = document.createDocumentFragment();
  let [line, at] = [null, 0];
  for (const [kind, length] of [...tokens, ["", text.length]]) {
    at += length;
    for (const [part] of text.slice(at - length, at).matchAll(/[^\n]*\n|[^\n]+/g)) {
      line ??= all.appendChild(h("span.row"));
      line.append(kind ? h(`span.token-${kind}`, part) : part);
      if (part.endsWith("\n")) line = null;
    }
  }
  return all;
}
