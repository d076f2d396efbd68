// The reads of the Keys view. Without a quorum it offers serializable ones, until one is back.

import { call, session, stream } from "./api.js";
import { badge, button, fill, h, sleep } from "./ui.js";

export const RECONNECT_MS = 1000;

/** The offer, or the mark on all that is shown. */
export const banner = h("div.stale", { role: "status" });
let [stale, isProbing] = [false, false];

export const isStale = () => stale;
export const canWrite = () => session.allow_writes && !stale;
export const isOutage = (error) => ["unavailable", "unreachable"].includes(error.kind);

/** What the user may do with `{key}` or `{prefix}`. In doubt the server decides each request. */
export async function access(target, signal) {
  const everything = { can_read: true, can_write: true };
  if (!session.user || stale) return everything;
  return call("access", target, signal).catch(() => everything);
}

export const mayWrite = async (target, signal) =>
  canWrite() && (await access(target, signal)).can_write;

export async function* reading(name, args, signal) {
  try {
    yield* stream(name, { ...args, stale }, signal);
  } catch (error) {
    if (isOutage(error)) offer();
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

/** Say in the header as whom the page acts, and whether it can write now. */
export const drawSession = () =>
  fill(
    document.querySelector("#session"),
    session.user && badge(session.user),
    canWrite() ? badge("writes allowed", "warning") : badge("read-only"),
  );

export function readConsistently() {
  stale = false;
  drawSession();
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
        stale = true;
        drawSession();
        show(
          "Possibly stale.",
          "This is a member's own copy, read without a quorum. It may lack recent writes.",
        );
        reload();
      }),
    );
  if (!isProbing) probe();
}

async function probe() {
  isProbing = true;
  let failures = 0;
  const hasQuorum = () => call("quorum").then(Boolean, () => false);
  while (banner.isConnected && !(await hasQuorum())) {
    failures += 1;
    await sleep(RECONNECT_MS);
  }
  // If only one slow read has failed, a reload would repeat it forever.
  const mustReload = stale || failures > 0;
  isProbing = false;
  readConsistently();
  if (mustReload && banner.isConnected) reload();
}

/**
 * Pass each state of a key to `onState`, and each interruption to `onError`, until `signal`.
 * A hidden page does not follow: all pages of a site share six connections.
 */
export async function follow(key, signal, onState, onError) {
  while (!signal.aborted) {
    const turned = new AbortController();
    const running = AbortSignal.any([signal, turned.signal]);
    document.addEventListener("visibilitychange", () => turned.abort(), { signal: running });
    try {
      if (document.hidden) await new Promise((resume) => (running.onabort = resume));
      else for await (const state of reading("follow", { key }, running)) await onState(state);
    } catch (error) {
      if (running.aborted) continue;
      onError(error);
      if (!isOutage(error) && error.kind !== "stopped") return;
      await sleep(RECONNECT_MS);
    } finally {
      turned.abort();
    }
  }
}
