// The cluster's health: one poll, which the header and the Cluster view share.

import { ApiError, call, session } from "./api.js";
import { clock, h, patch, plural } from "./ui.js";

const BRIEF_MS = 5000;
const DETAILED_MS = 2000;
/** Longer than the server's timeouts for members that hang. */
const LATE_MS = 15_000;
const GIVE_UP_MS = 45_000;
const LATE = new ApiError({ kind: "stopped", message: "the request has timed out" });
const OUTAGES = {
  stopped: ["Console offline", "The console is not responding."],
  token: ["Token outdated", "The console has restarted: open the URL that it printed."],
  credentials: ["Login failed", "The login fails: restart the console with other credentials."],
  unreachable: ["Cluster unreachable", "No member is reachable."],
  unavailable: ["Cluster unreachable", "No member responds."],
};

let [timer, running, follower, answered] = [0, null, null, Date.now()];

/** Pass each detailed result to `listener`: `{status}`, `{error}`, or `{}` while there is none. */
export function followHealth(listener, signal) {
  follower = listener;
  signal.addEventListener("abort", () => (follower = null));
  pollHealth();
}

export async function pollHealth() {
  const after = (ms, action) => {
    clearTimeout(timer);
    timer = setTimeout(action, ms);
  };
  clearTimeout(timer);
  running?.abort();
  if (document.hidden) return;
  const { signal } = (running = new AbortController());
  after(LATE_MS, () => {
    publish({ error: LATE });
    after(GIVE_UP_MS, pollHealth);
  });
  const result = await call("status", { brief: !follower }, signal).then(
    (status) => ({ status }),
    (error) => ({ error }),
  );
  if (signal.aborted) return;
  if (result.status) answered = Date.now();
  after(follower ? DETAILED_MS : BRIEF_MS, pollHealth);
  publish(result);
}

document.addEventListener("visibilitychange", () => {
  if (!session.endpoints) return;
  if (Date.now() - answered > LATE_MS) publish({});
  pollHealth();
});

function publish({ status, error }) {
  const [label, outage] = OUTAGES[error?.kind] ?? [];
  const [text, tone] = status
    ? summarize(status)
    : [label ?? (error ? "Health unknown" : "Checking…"), outage ? "problem" : "neutral"];
  const details = status ? [`Cluster ${status.id}`, ...status.problems] : [error?.message];
  Object.assign(patch(document.querySelector("#health"), text), {
    className: `badge ${tone}`,
    title: [...details, `Endpoints: ${session.endpoints?.join(", ")}`].filter(Boolean).join("\n"),
    hidden: false,
  });
  if (status) patch(document.querySelector("#cluster-id"), `cluster ${status.id}`);
  patch(
    document.querySelector("#outdated"),
    outage &&
      h(
        "p",
        { role: "alert" },
        h("strong", outage),
        ` This page may be outdated: the last contact was at ${clock(answered)}.`,
      ),
  );
  if (!status || status.members) follower?.({ status, error });
}

function summarize({ has_quorum, healthy, voters, alarms, problems }) {
  if (!has_quorum) return ["No quorum", "problem"];
  if (alarms?.length) return [`Alarm: ${alarms.join(", ")}`, "problem"];
  if (healthy < voters) return [`${healthy} of ${voters} healthy`, "warning"];
  return problems.length ? [plural(problems.length, "problem"), "warning"] : ["Healthy", "ok"];
}
