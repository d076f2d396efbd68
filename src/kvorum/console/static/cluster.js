// The Cluster view: members, live charts and the doctor's findings.

import { call } from "./api.js";
import { lineChart } from "./charts.js";
import {
  badge,
  button,
  card,
  facts,
  failure,
  fill,
  h,
  load,
  number,
  plural,
  prose,
  size,
  sleep,
  table,
} from "./ui.js";

const POLL_MS = 2000;
const TONES = {
  leader: "accent",
  unreachable: "problem",
  healthy: "ok",
  degraded: "warning",
  unhealthy: "problem",
  ok: "ok",
  warning: "warning",
  problem: "problem",
};
const toned = (word) => badge(word, TONES[word]);

export async function cluster(main, _, signal) {
  const live = h("div.stack", h("p.loading", { role: "status" }, "Loading…"));
  const results = h("div");
  const check = (compare_data) =>
    load(results, async () => findings(await call("doctor", { compare_data }, signal)));
  const doctor = card(
    "Health checks",
    [button("Check again", () => check(false)), button("Also compare data", () => check(true))],
    results,
  );
  fill(main, h("h1.unseen", "Cluster"), live, doctor);
  let problems;
  while (!signal.aborted) {
    if (!document.hidden && (getSelection().isCollapsed || problems === undefined)) {
      try {
        const status = await call("status", {}, signal);
        fill(live, overview(status));
        // The findings must not contradict the members above them.
        const now = status.problems.join().replace(/\d+ entries/g, "");
        if (now !== problems) check(false);
        problems = now;
      } catch (error) {
        fill(live, failure(error));
        problems = undefined;
      }
      doctor.hidden = problems === undefined;
    }
    await sleep(POLL_MS);
  }
}

function overview({ id, revision, has_quorum, healthy, voters, problems, members, samples }) {
  const alarms = [...new Set(members.flatMap((member) => member.alarms))];
  return [
    problems.length &&
      h(
        "div.alert",
        h("strong", has_quorum ? "The cluster needs attention" : "No quorum"),
        problems.map((text) => h("p", text)),
      ),
    h(
      "div.card.summary",
      facts({
        "Voting members": `${healthy} of ${voters} healthy`,
        Leader: members.find((member) => member.role === "leader")?.name ?? "none",
        Revision: number(revision),
        Alarms: alarms.join(", ") || "none",
        "Cluster ID": h("span.mono", id),
      }),
    ),
    h(
      "div.charts",
      lineChart("Requests per second", samples, "requests_per_s", number),
      lineChart(
        "WAL fsync p99",
        samples,
        "fsync_p99_s",
        (seconds) => `≤ ${number(1000 * seconds)} ms`,
      ),
      lineChart("Database size", samples, "size_bytes", size),
    ),
    card(
      "Members",
      null,
      table(
        [
          "Member",
          "Role",
          "Version",
          ">Term",
          ">Committed",
          ">Applied",
          "Database",
          "Certificate expires",
        ],
        members.map(memberRow),
      ),
    ),
  ];
}

function memberRow(member) {
  const name = [h("strong", member.name), h("small.mono", member.url)];
  const role = [toned(member.role), member.alarms.map((alarm) => badge(alarm, "problem"))];
  if (member.error) return [name, role, "–", "–", "–", "–", "–", "–"];
  const { quota } = member;
  const database = [
    quota &&
      h("meter", {
        max: quota,
        value: member.size,
        high: 0.8 * quota,
        optimum: 0,
        "aria-label": "Quota usage",
      }),
    h(
      "small",
      size(member.size),
      quota && ` of ${size(quota)}`,
      member.in_use && `, ${size(member.in_use)} in use`,
    ),
  ];
  const raft = [member.term, member.committed, member.applied].map(number);
  return [name, role, member.version, ...raft, database, member.certificate_until ?? "–"];
}

function findings({ verdict, findings }) {
  const list = (rows) =>
    table(
      ["Result", "Check", "Finding"],
      rows.map((finding) => [
        toned(finding.severity),
        finding.check,
        [finding.text, finding.remediation && h("small", prose(finding.remediation))],
      ]),
    );
  const passed = findings.filter((finding) => finding.severity === "ok");
  const others = findings.filter((finding) => finding.severity !== "ok");
  return [
    h("p", "Verdict: ", toned(verdict)),
    others.length && list(others),
    h("details", h("summary", `${plural(passed.length, "check")} passed`), list(passed)),
  ];
}
