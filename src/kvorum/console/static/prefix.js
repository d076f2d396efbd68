// The pane of a prefix, with its table, search and the live tail; and the pane of the leases.

import { deleteKeys, undoNotice } from "./edit.js";
import { heading, partialNote, remaining } from "./parts.js";
import { RECONNECT_MS, access, canWrite, isOutage, read, reading } from "./reads.js";
import { prefixTable } from "./table.js";
import {
  badge,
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
  loaded,
  note,
  number,
  plural,
  scan,
  size,
  sleep,
  table,
  tabs,
  textInput,
} from "./ui.js";

const EVENTS_MAX = 200;
const LEASES_POLL_MS = 5000;

export function prefixPane(params, signal) {
  const { prefix = "", tab = params.text === undefined ? "table" : "search", deleted } = params;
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
    deleted && undoNotice({ prefix }, deleted, signal),
    tabs("Prefix", links, current),
    { table: prefixTable, search, live: tail }[current](params, signal),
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

function tail({ prefix = "" }, signal) {
  const events = table(["Time", ">Revision", "Change", "Key", ">Size", "Value"], []);
  events.classList.add("events", "cards");
  const status = h("span", { role: "status" }, "Connecting…");
  const problem = h("div");
  let [count, isPaused, pending] = [0, false, []];
  const draw = () => {
    status.textContent = count
      ? `${plural(count, "change")}; the newest come first.`
      : "Waiting for changes…";
    if (isPaused) return;
    events.body.prepend(
      ...pending
        .splice(0)
        .reverse()
        .map(({ time, revision, version, key, size: bytes, summary }) =>
          events.row([
            time,
            `${revision}`,
            version ? badge("put", "ok") : badge("delete", "problem"),
            keyLink(key, version ? { revision } : {}),
            version && size(bytes),
            h("span.mono.preview", summary),
          ]),
        ),
    );
    while (events.body.children.length > EVENTS_MAX) events.body.lastChild.remove();
  };
  const follow = async () => {
    let frame;
    for (let after = []; !signal.aborted;) {
      try {
        for await (const batch of reading("tail", { prefix, after }, signal)) {
          const time = new Date().toLocaleTimeString("en-GB");
          const added = batch.events.map((event) => ({ time, ...event }));
          pending = [...pending, ...added].slice(-EVENTS_MAX);
          count += added.length + batch.omitted;
          after = batch.resume;
          fill(problem);
          cancelAnimationFrame(frame);
          frame = requestAnimationFrame(draw);
        }
      } catch (error) {
        const isPassing = isOutage(error);
        cancelAnimationFrame(frame);
        draw();
        status.textContent = isPassing ? "Reconnecting…" : "Stopped.";
        fill(problem, failure(error, !isPassing && (() => go())));
        if (!isPassing) return;
        await sleep(RECONNECT_MS);
      }
    }
  };
  follow();
  const pause = button("Pause", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume" : "Pause";
    draw();
  });
  return [problem, h("div.bar", status, pause), events];
}

export function leasesPane(params, signal) {
  const offset = Number(params.offset ?? 0);
  const readPage = async () => leases(await read("leases", { offset }, signal), offset);
  const body = loaded(readPage);
  (async () => {
    for (await sleep(LEASES_POLL_MS); !signal.aborted; await sleep(LEASES_POLL_MS)) {
      if (!document.hidden && !body.contains(document.activeElement))
        fill(body, await readPage().catch(failure));
    }
  })();
  return [h("div.bar", h("h2", "Leases")), body];
}

function leases({ leases, total, page_size }, offset) {
  if (!total) return empty("There are no leases.");
  const page = (text, at) => h("a", { href: href("keys", { tab: "leases", offset: at }) }, text);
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
        h("span.mono", lease.id),
        remaining(lease),
        lease.granted === null ? "unknown" : duration(lease.granted),
        keys(lease),
      ]),
    ),
    note(
      `${plural(total, "lease")}. `,
      offset && page("Previous", Math.max(0, offset - page_size)),
      " ",
      offset + page_size < total && page("Next", offset + page_size),
    ),
  ];
}
