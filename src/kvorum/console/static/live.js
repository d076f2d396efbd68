// The changes under a prefix, as they happen.

import { poll } from "./poll.js";
import { reading } from "./reads.js";
import {
  badge,
  button,
  clock,
  failure,
  fill,
  h,
  keyLink,
  note,
  plural,
  size,
  table,
} from "./ui.js";

const EVENTS_MAX = 200;

const cells = ({ time, revision, version, key, size: bytes, summary }) => [
  time,
  `${revision}`,
  version ? badge("put", "ok") : badge("delete", "problem"),
  keyLink(key, version ? { revision } : {}),
  version && size(bytes),
  h("span.mono.preview", summary),
];

const gapNote = (revision) =>
  note(
    `Changes up to revision ${revision} may be missing: this page was hidden or disconnected, `,
    "and they are compacted, or too costly to read.",
  );

export function live({ prefix = "" }, signal) {
  const events = table(["Time", ">Revision", "Change", "Key", ">Size", "Value"], []);
  events.classList.add("events", "cards");
  const status = h("span", { role: "status" }, "Connecting…");
  const problem = h("div");
  const gap = h("div");
  let count = 0;
  let isPaused = false;
  let pending = [];
  let frame;
  const draw = () => {
    cancelAnimationFrame(frame);
    status.textContent = count
      ? `${plural(count, "change")}; the newest come first.`
      : "Waiting for changes…";
    if (isPaused) return;
    for (const event of pending.splice(0)) events.body.prepend(events.row(cells(event)));
    while (events.body.children.length > EVENTS_MAX) events.body.lastChild.remove();
  };
  const onBatch = (batch) => {
    fill(problem);
    if (batch.has_gap) fill(gap, gapNote(batch.revision));
    pending = [...pending, ...batch.events].slice(-EVENTS_MAX);
    count += batch.events.length + batch.omitted;
    cancelAnimationFrame(frame);
    frame = requestAnimationFrame(draw);
  };
  const onError = (error) => {
    draw();
    status.textContent = "Reconnecting…";
    fill(problem, failure(error));
  };
  tail(prefix, signal, onBatch, onError);
  const pause = button("Pause", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume" : "Pause";
    draw();
  });
  return [problem, h("div.bar", status, pause), gap, events];
}

/** Pass on each batch, with a `time` in its events. etcd stores none for those that we missed. */
function tail(prefix, signal, onBatch, onError) {
  let after = [];
  let wasInterrupted = false;
  let missedUntil = 0n;
  const timed = (event) => ({
    ...event,
    time: BigInt(event.revision) > missedUntil ? clock(Date.now()) : "earlier",
  });
  const listen = async (running) => {
    const may_skip = wasInterrupted;
    wasInterrupted = true; // unless the response ends at its size limit
    let batch;
    for await (batch of reading("tail", { prefix, after, may_skip }, running)) {
      if (may_skip && batch.revision) missedUntil = BigInt(batch.revision);
      after = batch.resume;
      onBatch({ ...batch, events: batch.events.map(timed) });
    }
    wasInterrupted = Boolean(batch.was_suspended);
  };
  poll(signal, listen, { onError });
}
