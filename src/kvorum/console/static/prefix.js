// The pane of a prefix, with its table and search; and the pane of the leases.

import { deleteKeys } from "./edit.js";
import { canWrite } from "./header.js";
import { live } from "./live.js";
import { heading, leaseId, partialNote, remaining } from "./parts.js";
import { poll } from "./poll.js";
import { access, read, reading } from "./reads.js";
import { prefixTable } from "./table.js";
import {
  button,
  checkbox,
  duration,
  empty,
  failure,
  field,
  fill,
  form,
  go,
  h,
  href,
  keyLink,
  note,
  number,
  plural,
  scan,
  table,
  tabs,
  textInput,
} from "./ui.js";

const LEASES_POLL_MS = 5000;

export function prefixPane(params, signal) {
  const { prefix = "", tab = params.text === undefined ? "table" : "search" } = params;
  const links = {
    table: ["Contents", href("keys", { prefix })],
    search: ["Search", href("keys", { prefix, tab: "search" })],
    live: ["Live", href("keys", { prefix, tab: "live" })],
  };
  const current = Object.hasOwn(links, tab) ? tab : "table";
  const remove = button("Delete prefix", () => deleteKeys({ prefix }), "danger");
  const partial = partialNote();
  remove.hidden = partial.hidden = true;
  access({ prefix }, signal).then(({ can_read, can_write }) => {
    [partial.hidden, remove.hidden] = [can_read, !can_write];
  });
  return [
    h(
      "div.bar",
      prefix ? heading(prefix, false) : h("h2", "All keys"),
      h("a.button", { href: href("space", { prefix }) }, "Space usage"),
      canWrite() && prefix && remove,
    ),
    partial,
    tabs("Prefix", links, current),
    { table: prefixTable, search, live }[current](params, signal),
  ];
}

const marked = ([before, match, after]) => [before, match && h("mark", match), after];

const matchItem = ({ key, in_key, in_value }) => {
  const quote = key.startsWith('"') && '"';
  return h(
    "li",
    in_key ? fill(keyLink(key), quote, marked(in_key), quote) : keyLink(key),
    in_value && h("small.mono", marked(in_value)),
  );
};

function search({ prefix = "", text, values, ignore_case, fast }, signal) {
  const fields = form(
    (chosen) => go(href("keys", chosen)),
    field("Prefix", textInput("prefix", prefix)),
    field("Contains", textInput("text", text)),
    checkbox("Search values too", "values", Boolean(values)),
    checkbox("Ignore case", "ignore_case", Boolean(ignore_case) || text === undefined),
    h("button.primary", "Search"),
  );
  if (text === undefined)
    return [fields, empty("Search reads every key under the prefix, at any depth.")];
  const flags = { values: Boolean(values), ignore_case: Boolean(ignore_case), fast: Boolean(fast) };
  const [list, status] = [h("ul.matches"), h("div")];
  const run = (start) =>
    fill(
      status,
      scan(signal, async (running, report) => {
        let last;
        for await (last of reading("search", { prefix, text, start, ...flags }, running)) {
          list.append(...last.excerpts.map(matchItem));
          report(last);
        }
        const count = plural(list.children.length, "match", "matches");
        return last.next
          ? [`${count} so far.`, button("Search further", () => run(last.next))]
          : `${count}.`;
      }),
    );
  run("");
  return [fields, status, list];
}

export function leasesPane({ first }, signal) {
  const body = h("div", h("p.loading", { role: "status" }, "Loading…"));
  const refresh = async (running) => {
    const found = await read("leases", { first }, running);
    const focused = body.contains(document.activeElement) && document.activeElement.href;
    fill(body, leases(found));
    const link = [...body.querySelectorAll("a")].find((one) => one.href === focused);
    link?.focus({ preventScroll: true });
  };
  poll(signal, refresh, {
    pauseMs: LEASES_POLL_MS,
    onError: (error) => fill(body, failure(error)),
  });
  return [h("div.bar", h("h2", "Leases")), body];
}

function leases({ leases, total, previous, next }) {
  if (!total) return empty("There are no leases.");
  const page = (text, first) =>
    first && h("a", { href: href("keys", { tab: "leases", first }) }, text);
  const keys = ({ keys, count }) =>
    count === null
      ? "unknown"
      : !count
        ? "none"
        : [
            keys.map((key) => h("div", keyLink(key))),
            count > keys.length && h("small", `${number(count - keys.length)} more`),
          ];
  return [
    table(
      ["Lease", ">Remaining", ">Granted", "Keys"],
      leases.map((lease) => [
        leaseId(lease),
        remaining(lease),
        lease.granted === null ? "unknown" : duration(lease.granted),
        keys(lease),
      ]),
    ),
    note(`${plural(total, "lease")}. `, page("Previous", previous), " ", page("Next", next)),
  ];
}
