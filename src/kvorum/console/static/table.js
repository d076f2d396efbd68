// The table of a prefix: a page of its children, with a filter and a jump to a key.

import { page } from "./page.js";
import { leaseId, remaining } from "./parts.js";
import { read, reading } from "./reads.js";
import {
  empty,
  failure,
  field,
  fill,
  form,
  go,
  h,
  href,
  plural,
  scan,
  shortened,
  size,
  table,
  textInput,
} from "./ui.js";

const TYPING_MS = 200;

export function forgetTable() {
  page.table = {};
}

export function prefixTable({ prefix = "", start = "", filter = "", fast }, signal) {
  if (page.table.prefix !== prefix) page.table = { prefix, previous: new Map() };
  const counts = new Map();
  const [total, problem, body] = [h("p.total", { role: "status" }), h("div"), h("div")];
  let [drawing, timer] = [];
  const draw = () => {
    drawing?.abort();
    drawing = new AbortController();
    const args = { prefix, start, filter, fast: Boolean(fast) };
    fill(body, rows(args, counts, total, AbortSignal.any([signal, drawing.signal])));
  };
  const applyFilter = () => {
    clearTimeout(timer);
    if (signal.aborted) return;
    [filter, start] = [filterInput.value, ""];
    history.replaceState(null, "", place({ prefix, filter }));
    draw();
  };
  const filterInput = textInput("filter", filter, {
    placeholder: "name contains",
    oninput: () => {
      clearTimeout(timer);
      timer = setTimeout(applyFilter, TYPING_MS);
    },
  });
  const jump = ({ text }) =>
    read("jump", { prefix, text }, signal).then(
      (found) => go(href("keys", found)),
      (error) => signal.aborted || fill(problem, failure(error)),
    );
  const target = textInput("text", "", { placeholder: "key or start", required: true });
  draw();
  return [
    h(
      "div.finders",
      form(applyFilter, field("Filter", filterInput)),
      form(jump, field("Jump to", target), h("button", "Go")),
    ),
    problem,
    total,
    body,
  ];
}

const place = ({ prefix, filter, start }) =>
  href("keys", { prefix, ...(filter && { filter }), ...(start && { start }) });

function rows(args, counts, total, signal) {
  const { prefix, start, filter } = args;
  const { previous } = page.table;
  const list = table(["Name", "Value", ">Size", ">Revision", "Lease"], []);
  list.classList.add("children", "cards");
  list.hidden = true;
  const pagers = [h("div.pager"), h("div.pager")];
  /** The element that shows the count of a prefix. */
  const cells = new Map([[prefix, total]]);
  const drawCount = (path, instead = "Counting…") =>
    fill(cells.get(path), counts.has(path) ? plural(counts.get(path), "key") : instead);
  const row = ({ path, name, is_prefix, size: bytes, revision, lease, summary }) => {
    const kind = is_prefix ? "prefix" : "key";
    const target = { href: href("keys", { [kind]: path }), title: path };
    const link = h(`a.mono.${kind}`, target, shortened(name));
    if (!is_prefix)
      return [
        link,
        h("span.mono.preview", summary),
        size(bytes),
        [h("span.narrow", "revision "), `${revision}`],
        lease &&
          h("span.lease", h("span.narrow", "lease "), leaseId(lease), " · ", remaining(lease)),
      ];
    cells.set(path, h("span.note"));
    return [link, drawCount(path), "", "", ""];
  };
  const count = async (children, isWhole) => {
    const wanted = [...cells.keys()].slice(1).concat(isWhole ? [] : [prefix]);
    const paths = wanted.filter((path) => !counts.has(path));
    try {
      if (paths.length)
        for await (const one of reading("counts", { prefix, paths: paths.join("\n") }, signal)) {
          counts.set(one.path, one.count);
          drawCount(one.path);
        }
      const sizes = children.map((one) => (one.is_prefix ? counts.get(one.path) : 1));
      const sum = sizes.reduce((a, b) => a + b, 0);
      if (isWhole) counts.set(prefix, sum);
    } catch {
      if (signal.aborted) return;
    }
    for (const path of cells.keys()) drawCount(path, "Count unknown");
  };
  const readPage = async (running, report) => {
    const children = [];
    let last;
    try {
      for await (last of reading("table", args, running)) {
        children.push(...last.rows);
        list.body.append(...last.rows.map((child) => list.row(row(child))));
        list.hidden = !children.length;
        report(last);
      }
    } catch (error) {
      if (!signal.aborted) for (const path of cells.keys()) drawCount(path, "Count unknown");
      throw error;
    }
    const { next } = last;
    if (next) previous.set(`${filter}\n${next}`, start);
    const before = previous.get(`${filter}\n${start}`);
    const link = (text, at) => h("a.button", { href: place({ prefix, filter, start: at }) }, text);
    for (const pager of pagers)
      fill(
        pager,
        start && link("First", ""),
        start && before !== undefined && link("Previous", before),
        next && link("Next", next),
      );
    count(children, !(filter || start || next));
    if (children.length) return null;
    if (filter) return empty("No name here contains this. Search also looks in longer prefixes.");
    return empty(start ? "There is no key from here on." : "There are no keys here.");
  };
  drawCount(prefix);
  return [pagers[0], h("div.listing", scan(signal, readPage)), list, pagers[1]];
}
