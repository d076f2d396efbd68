// The reads of the Keys view. Without a quorum it offers serializable ones, until one is back.

import { call, isOutage, stream } from "./api.js";
import { canWrite, drawHeader } from "./header.js";
import { page } from "./page.js";
import { poll } from "./poll.js";
import { button, fill, h } from "./ui.js";
import { confirmHistory, doubtHistory } from "./witness.js";

/** The offer, or the mark on all that is shown. */
export const banner = h("div.stale", { role: "status" });
const { reads } = page;

/** What the user may do with `{key}` or `{prefix}`. In doubt the server decides each request. */
export async function access(target, signal) {
  const everything = { can_read: true, can_write: true };
  if (!page.session.user || reads.isStale) return everything;
  return call("access", target, signal).catch(() => everything);
}

export const mayWrite = async (target, signal) =>
  canWrite() && (await access(target, signal)).can_write;

export async function* reading(name, args, signal) {
  try {
    if (canWrite()) await confirmHistory();
    yield* stream(name, { ...args, stale: reads.isStale }, signal);
  } catch (error) {
    if (isOutage(error)) {
      doubtHistory();
      offer();
    }
    throw error;
  }
}

export async function read(name, args, signal) {
  let last;
  for await (last of reading(name, args, signal));
  return last;
}

/** Join the chunks of a text. The result has the other fields of the last one. */
export async function joined(chunks) {
  let [text, last] = [""];
  for await (last of chunks) text += last.text;
  return { ...last, text };
}

export function readConsistently() {
  reads.probing?.abort();
  reads.probing = null;
  reads.isStale = false;
  drawHeader();
  fill(banner);
}

const reload = () => dispatchEvent(new Event("keys-reads-changed"));
const show = (title, ...more) =>
  fill(banner, h("div.notice.warning", h("span", h("strong", title), " ", more.shift()), more));

function offer() {
  if (!banner.hasChildNodes())
    show(
      "Consistent reads are failing.",
      "A member that still runs can show its own copy of the keys.",
      button("Show possibly stale data", () => {
        reads.isStale = true;
        drawHeader();
        show(
          "Possibly stale.",
          "This is a member's own copy, read without a quorum. It may lack recent writes.",
        );
        reload();
      }),
    );
  if (!reads.probing) probe();
}

function probe() {
  reads.probing = new AbortController();
  let hasFailed = false;
  const check = async (running) => {
    if (banner.isConnected) await call("quorum", {}, running);
    // If only one slow read has failed, a reload would repeat it forever.
    const mustReload = reads.isStale || hasFailed;
    readConsistently();
    if (mustReload && banner.isConnected) reload();
  };
  const onError = () => {
    hasFailed = true;
  };
  poll(reads.probing.signal, check, { onError });
}

/** Pass each state of a key to `onState`, and each interruption to `onError`, until `signal`. */
export function follow(key, signal, onState, onError) {
  const listen = async (running) => {
    for await (const state of reading("follow", { key }, running)) await onState(state);
  };
  poll(signal, listen, { onError });
}
