// The pane of a prefix, with search and the live tail; and the pane of the leases.

import { call, session, stream } from "./api.js";
import { deleteKeys } from "./edit.js";
import {
  badge,
  button,
  checkbox,
  countdown,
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
const RECONNECT_MS = 1000;
const LEASES_POLL_MS = 5000;

export function prefixPane(params, signal) {
  const { prefix = "", tab = "search" } = params;
  const links = {
    search: ["Search", href("keys", { prefix })],
    live: ["Live", href("keys", { prefix, tab: "live" })],
  };
  return [
    h(
      "div.bar",
      prefix ? h("h2.mono", prefix) : h("h2", "All keys"),
      h("a.button", { href: href("space", { prefix }) }, "Space usage"),
      session.allow_writes &&
        prefix &&
        button("Delete prefix", () => deleteKeys({ prefix }), "danger"),
    ),
    tabs("Prefix", links, tab),
    tab === "live" ? tail(prefix, signal) : search(params, signal),
  ];
}

function search({ prefix = "", text, values, fast }, signal) {
  const fields = form(
    (chosen) => go(href("keys", chosen)),
    field("Prefix", textInput("prefix", prefix)),
    field("Contains", textInput("text", text)),
    checkbox("Search values too", "values", Boolean(values)),
    h("button.primary", "Search"),
  );
  if (text === undefined)
    return [fields, empty("Choose a key in the tree, or search all keys under this prefix.")];
  const [list, status] = [h("ul.matches"), h("div")];
  const run = (start) =>
    fill(
      status,
      scan(signal, async (running, report) => {
        let last;
        for await (last of stream(
          "search",
          { prefix, text, values: Boolean(values), fast: Boolean(fast), start },
          running,
        )) {
          list.append(...last.matches.map((key) => h("li", keyLink(key))));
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

function tail(prefix, signal) {
  const events = table(["Time", ">Revision", "Change", "Key", ">Size", "Value"], []);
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
        .map(({ time, revision, version, key, size: bytes, preview }) =>
          events.row([
            time,
            `${revision}`,
            version ? badge("put", "ok") : badge("delete", "problem"),
            keyLink(key, version ? { revision } : { tab: "history" }),
            version && size(bytes),
            h("span.mono.clip", preview),
          ]),
        ),
    );
    while (events.body.children.length > EVENTS_MAX) events.body.lastChild.remove();
  };
  const follow = async () => {
    let frame;
    for (let after = []; !signal.aborted;) {
      try {
        for await (const batch of stream("tail", { prefix, after }, signal)) {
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
        const isOutage = ["unavailable", "unreachable"].includes(error.kind);
        cancelAnimationFrame(frame);
        draw();
        status.textContent = isOutage ? "Reconnecting…" : "Stopped.";
        fill(problem, failure(error, !isOutage && (() => go())));
        if (!isOutage) return;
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
  const read = async () => leases(await call("leases", { offset }, signal), offset);
  const body = loaded(read);
  (async () => {
    for (await sleep(LEASES_POLL_MS); !signal.aborted; await sleep(LEASES_POLL_MS)) {
      if (!document.hidden && !body.contains(document.activeElement))
        fill(body, await read().catch(failure));
    }
  })();
  return [h("div.bar", h("h2", "Leases")), body];
}

function leases({ leases, total, page_size }, offset) {
  if (!total) return empty("There are no leases.");
  const page = (text, at) => h("a", { href: href("keys", { tab: "leases", offset: at }) }, text);
  const keys = ({ keys, count }) =>
    count === null
      ? "not permitted"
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
        countdown(lease.ttl),
        duration(lease.granted),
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
