// The Cluster view: members, live charts and the doctor's findings.

import { call } from "./api.js";
import { lineChart } from "./charts.js";
import { followHealth, healthAgeS, isHealthOld, nospaceAdvice, ownProblems } from "./health.js";
import {
  ago,
  badge,
  button,
  card,
  facts,
  failure,
  fill,
  h,
  load,
  note,
  number,
  patch,
  percent,
  plural,
  prose,
  size,
  stackedTable,
  unknown,
} from "./ui.js";

const TONES = {
  leader: "accent",
  "no leader": "warning",
  "not replicating": "warning",
  "disk stalled": "problem",
  damaged: "problem",
  unreachable: "problem",
  unstarted: "warning",
  healthy: "ok",
  degraded: "warning",
  unhealthy: "problem",
  ok: "ok",
  warning: "warning",
  problem: "problem",
};
const NOT_CHECKED =
  "The cluster has a quorum. Some members cannot be checked from here, as through a tunnel. " +
  "To check them, pass a URL of each in `--endpoints`.";
const toned = (word) => badge(word, TONES[word]);
const known = (value, format = String) => (value == null ? unknown() : format(value));

export function cluster(main, _, signal) {
  const loading = () => h("p.loading", { role: "status" }, "Loading…");
  const live = h("div.stack", loading());
  const results = h("div");
  const check = (compare_data) =>
    load(results, async () => findings(await call("doctor", { compare_data }, signal)));
  const doctor = card(
    "Health checks",
    [button("Check again", () => check(false)), button("Also compare data", () => check(true))],
    results,
  );
  const sampled = h("div");
  const sample = () => load(sampled, async () => busiest(await call("busy", {}, signal)));
  const busy = card("Busiest clients and prefixes", button("Sample requests", sample), sampled);
  fill(main, h("h1.unseen", "Cluster"), live, doctor, busy);
  let checked;
  followHealth(({ status, error }) => {
    patch(live, status ? overview(status) : error ? [failure(error), summary({})] : loading());
    // The findings must not contradict the members above them.
    const full = status?.members.filter((one) => one.size >= 0.8 * (one.quota ?? Infinity));
    const problems = status && `${full.length} ${status.problems}`.replace(/\d+ entries/g, "");
    if (status && problems !== checked) check(false);
    checked = problems;
    doctor.hidden = busy.hidden = !status;
    for (const part of [live, doctor]) part.classList.toggle("old", isHealthOld());
  }, signal);
}

function summary({ id, revision, has_quorum, healthy, voters, leader, alarms, members = [] }) {
  const reached = members.filter((member) => member.version).length;
  const unchecked = members.filter((one) => one.state === "not checked" && !one.is_learner).length;
  const serving = unchecked
    ? `${healthy} healthy, ${unchecked} not checked`
    : `${healthy} of ${voters} healthy`;
  return h(
    "div.card.summary",
    facts({
      "Voting members": known(voters, () =>
        has_quorum ? serving : `${reached} of ${members.length} reachable`,
      ),
      // Without a quorum, the members that we cannot reach may know more.
      Leader: leader ?? known(id, () => (reached < members.length ? "none reachable" : "none")),
      Revision: known(revision, () => `${has_quorum ? "" : "at least "}${revision}`),
      Alarms: known(alarms, () => alarms.join(", ") || "none"),
      "Cluster ID": known(id, () => h("span.mono", id)),
      Checked: id && `${healthAgeS()} s ago`,
    }),
  );
}

function overview(status) {
  const { has_quorum, not_checked, members, samples, alarms } = status;
  const problems = ownProblems(status);
  const quota = Math.min(...members.map((member) => member.reported_quota || Infinity));
  const hasQuota = quota < Infinity;
  return [
    h(
      "div.alert",
      { hidden: !problems.length },
      problems.length && h("strong", has_quorum ? "The cluster needs attention" : "No quorum"),
      problems.map((text) => h("p", text)),
      alarms?.includes("NOSPACE") && nospaceAdvice(status),
    ),
    h(
      "div.notice",
      { hidden: !not_checked.length },
      not_checked.length && h("span", prose(NOT_CHECKED)),
    ),
    summary(status),
    card(
      "Members",
      null,
      stackedTable(
        [
          "Member",
          "ID",
          "Role",
          "Server",
          ">Term",
          ">Committed",
          ">Applied",
          "Database",
          "Certificate expiry",
        ],
        members.map(memberRow),
      ),
    ),
    h(
      "div.charts",
      lineChart("Requests per second", samples, "requests_per_s", number),
      lineChart(
        "WAL fsync p99, between samples",
        samples,
        "fsync_p99_s",
        (time) => `≤ ${number(1000 * time)} ms`,
      ),
      lineChart(
        "Database size",
        samples,
        "size_bytes",
        (bytes) => (hasQuota ? `${size(bytes)} (${percent(bytes, quota)})` : size(bytes)),
        hasQuota ? [quota, `quota ${size(quota)}`] : null,
      ),
    ),
  ];
}

function memberRow(member) {
  return [
    [h("strong", member.name), h("small.mono", member.url)],
    h("span.mono.id", member.id),
    [toned(member.state), member.alarms.map((alarm) => badge(alarm, "problem"))],
    [known(member.implementation), member.version && h("small", member.version)],
    ...[member.term, member.committed, member.applied].map((value) => known(value, number)),
    known(member.size, () => database(member)),
    known(member.certificate),
  ];
}

function database({ size: bytes, in_use, reported_quota: quota }) {
  return [
    size(bytes),
    quota ? ` of ${size(quota)}` : [", quota ", known(quota, () => "disabled")],
    quota &&
      h("meter", {
        max: quota,
        value: bytes,
        high: 0.8 * quota,
        optimum: 0,
        "aria-label": "Quota usage",
      }),
    h("small", "in use: ", known(in_use, size)),
  ];
}

const busiest = ({ rows, seconds, writes_only }) => [
  stackedTable(
    ["Client or prefix", ">Reads/s", ">Writes/s", ">Bytes/s"],
    rows.map(({ name, reads, writes, bytes }) => [
      h("span.mono", name),
      ...[reads, writes].map((count) => number(count / seconds)),
      size(bytes / seconds),
    ]),
  ),
  note(
    `Sampled for ${seconds} s, `,
    ago(0),
    ". In the ranking, 10 kB count as one request.",
    writes_only
      ? " Stock etcd reports no reads and no clients."
      : " The row of this console's machine includes its checks of the members' health.",
  ),
];

function findings({ verdict, findings }) {
  const list = (rows) =>
    stackedTable(
      ["Result", "Check", "Finding"],
      rows.map((finding) => [
        toned(finding.severity),
        finding.check,
        [finding.text, finding.remediation && h("small", prose(finding.remediation))],
      ]),
    );
  const passed = findings.filter((finding) => finding.severity === "ok");
  const others = findings.filter(
    // The hot keys have a card of their own.
    ({ severity, check }) => severity !== "ok" && check !== "hot keys",
  );
  // The header's "Healthy" is about serving requests, so the findings do not use such words.
  const count = (severity) =>
    plural(findings.filter((finding) => finding.severity === severity).length, severity);
  const label = {
    healthy: "no warning",
    degraded: count("warning"),
    unverified: "not everything was checked",
    unhealthy: count("problem"),
  }[verdict];
  return [
    h("p", badge(label, TONES[verdict]), h("span.note", " Checked ", ago(0), ".")),
    others.length && list(others),
    others.some(({ check }) => check.endsWith("p99")) &&
      note(
        "These latencies cover the time since each member started; the chart covers seconds. " +
          "A member reports them in buckets: “<= 32 ms” means between 16 and 32 ms.",
      ),
    h("details", h("summary", `${plural(passed.length, "check")} passed`), list(passed)),
  ];
}
