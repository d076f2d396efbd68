// The one loop that polls and reconnects.

import { isOutage, TIMED_OUT } from "./api.js";

const RECONNECT_MS = 1000;
/** After an error that time alone is unlikely to end. */
const RETRY_MS = 5000;

/**
 * Repeat `work(running)` until `signal`, with `pauseMs` after each success, or the pause that it
 * returns. `onError` gets each failure, and also a timeout if a round takes longer than `lateMs`.
 *
 * A hidden page aborts its round and waits, because all pages of a site share six connections.
 */
export async function poll(signal, work, options) {
  while (!signal.aborted) {
    const round = new AbortController();
    const running = AbortSignal.any([signal, round.signal]);
    const ended = new Promise((resolve) => running.addEventListener("abort", resolve));
    document.addEventListener("visibilitychange", () => round.abort(), { signal: running });
    let timer;
    if (!document.hidden) {
      const waitMs = await attempt(running, work, options);
      timer = setTimeout(() => round.abort(), waitMs);
    }
    await ended;
    clearTimeout(timer);
  }
}

/** Run one round, and return the time until the next. */
async function attempt(running, work, { pauseMs = 0, lateMs, onError }) {
  const late = lateMs && setTimeout(onError, lateMs, TIMED_OUT);
  try {
    return (await work(running)) ?? pauseMs;
  } catch (error) {
    if (!running.aborted) onError(error);
    const isPassing = isOutage(error) || ["stopped", "late"].includes(error.kind);
    return Math.max(pauseMs, isPassing ? RECONNECT_MS : RETRY_MS);
  } finally {
    clearTimeout(late);
  }
}
