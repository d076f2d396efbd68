"""The checks of `kvorum doctor`: pure functions from collected evidence to findings."""

import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

from kvorum.client import TlsOptions
from kvorum.golang.quote import quote
from kvorum.golang.text import format_size
from kvorum.ops.doctor.evidence import Evidence
from kvorum.ops.doctor.findings import CLUSTER, Check, Finding, Findings, Severity, worst_first
from kvorum.ops.doctor.health import HEALTH_CHECKS
from kvorum.ops.doctor.tokens import check_tokens
from kvorum.ops.operation.output import pluralize
from kvorum.ops.status.cluster_status import MemberView
from kvorum.ops.status.http_probes import HttpProbe, days_until, quantile_s
from kvorum.ops.status.quota import reported_quota, sizes_of
from kvorum.ops.upgrade.preflight import check_upgrade, next_version
from kvorum.proto.rpc_pb2 import StatusResponse
from kvorum.rules.defrag import HOURS_WARNED, USAGE_WARNED, Sizes
from kvorum.runtime.clock import unix_ms
from kvorum.tls.pem import read_chain

OK, NOTE, UNKNOWN, WARNING, PROBLEM = Severity

PING_S_MAX = 0.05
"""Half the default heartbeat interval of 0.1 s; the default election timeout is 1 s."""
FSYNC_S_MAX = 0.016
COMMIT_S_MAX = 0.032
"""Limits for p99. Source: etcd's FAQ recommends 10 and 25 ms; these are the next bucket bounds."""
CLOCK_S_MAX = 2.0
"""The Date header has a resolution of one second. Source: members warn above 1 s of drift."""
EXPIRY_WARNING_DAYS = 30
EXPIRY_PROBLEM_DAYS = 7
FRAGMENTATION_RATIO_MAX = 0.5
FRAGMENTATION_BYTES_MAX = 100 * 1024 * 1024
UNTIL_FULL = "kvorum_db_hours_until_full"
"""A Kvorum member's own forecast, which accounts for the space that compaction frees."""
FORECAST_UPTIME_S_MIN = 600.0
"""A shorter uptime is too little to estimate growth from."""
LEADER_CHANGES_PER_HOUR_MAX = 3
HOUR_S = 3600.0
HOT_PER_S = 50
"""Requests per second at which a key counts as hot."""
HOT_SHOWN_MAX = 3


def run_checks(evidence: Evidence) -> list[Finding]:
    """Return the findings of all checks, the most severe first."""
    return worst_first(finding for check in CHECKS for finding in check(evidence))


def check_own_certificates(tls: TlsOptions | None) -> Findings:
    """Check the certificate that expires first in each of the client's files."""
    for path in filter(None, (tls.ca_file, tls.cert_file) if tls else ()):
        until = min(cert.valid_until for cert in read_chain(path, any_label=True))
        yield certificate_finding(Path(path).name, path, until)


def _forced_members(evidence: Evidence) -> Findings:
    for label in evidence.forced if len(evidence.view.members) > 1 else ():
        text = f"{label} runs with force-new-cluster, so a restart can remove all other members"
        fix = "Remove the flag, its variable or its key in the file, and then restart the member."
        yield Finding(PROBLEM, Check.FORCED, label, "still set", text, fix)


def _versions(evidence: Evidence) -> Findings:
    versions = {
        member.label: _numbers(member.status.version)
        for member, _ in _reachable(evidence)
        if member.status is not None
    }
    minors = sorted({numbers[:2] for numbers in versions.values()})
    if not minors:
        return
    value = ", ".join(map(_dotted, sorted(set(versions.values()))))
    listed = ", ".join(f"{label} {_dotted(numbers)}" for label, numbers in versions.items())
    if len(minors) == 1:
        yield Finding(OK, Check.VERSION, CLUSTER, value, listed)
    elif minors[-1][1] - minors[0][1] == 1:
        text = f"an upgrade is not finished: {listed}"
        fix = "Upgrade the remaining members before starting another upgrade or downgrade."
        yield Finding(WARNING, Check.VERSION, CLUSTER, value, text, fix)
    else:
        text = f"the members are more than one minor version apart: {listed}"
        fix = "Bring them within one minor version: a larger skew is untested."
        yield Finding(PROBLEM, Check.VERSION, CLUSTER, value, text, fix)
    for member, probe in _reachable(evidence):
        if probe is not None and "kvorum_" not in probe.metrics and probe.metrics:
            yield from _known_bugs(member.label, versions[member.label])


def _builds(evidence: Evidence) -> Findings:
    builds = {
        member.label: probe.values["kvorum_server_compiled"]
        for member, probe in _reachable(evidence)
        if probe is not None and "kvorum_server_compiled" in probe.values
    }
    if pure := [label for label, is_compiled in builds.items() if not is_compiled]:
        text = f"pure Python needs more CPU per request than the compiled build: {', '.join(pure)}"
        fix = "In production, run a release's archive or image: both are compiled."
        value = "pure Python" if len(pure) == len(builds) else f"pure Python: {', '.join(pure)}"
        yield Finding(NOTE, Check.BUILD, CLUSTER, value, text, fix)
    elif builds:
        yield Finding(OK, Check.BUILD, CLUSTER, "compiled", "every Kvorum member is compiled")


def _known_bugs(label: str, version: tuple[int, ...]) -> Findings:
    """Report data-loss bugs of stock etcd. Source: etcd's changelogs 3.4.22, 3.5.3 and 3.5.6."""
    if (3, 5, 0) <= version < (3, 5, 3):
        text = f"{label}: etcd before 3.5.3 can lose data when it is killed under load"
    elif (3, 5, 3) <= version < (3, 5, 6) or (3, 4, 0) <= version < (3, 4, 22):
        text = f"{label}: its data can be corrupted if it is killed during a defragmentation"
    else:
        return
    fix = f"Upgrade it to the latest {_dotted(version[:2])} release."
    yield Finding(WARNING, Check.KNOWN_BUGS, label, f"etcd {_dotted(version)}", text, fix)


def _unpatched_members(evidence: Evidence) -> Findings:
    for member in evidence.unpatched:
        severity, value = (NOTE, "not checked") if member.doubt else (WARNING, member.release)
        text = f"{member.label}: {member.problem}"
        yield Finding(severity, Check.RBAC, member.label, value, text, f"{member.remediation}.")


def _upgrade(evidence: Evidence) -> Findings:
    for member, probe in _reachable(evidence):
        status = member.status
        assert status is not None
        if status.downgradeInfo.enabled:
            value = f"downgrade to {status.downgradeInfo.targetVersion}"
            text = f"a {value} is in progress: no upgrade can begin"
            fix = "Finish it, or `etcdctl downgrade cancel`."
            yield Finding(WARNING, Check.UPGRADE, CLUSTER, value, text, fix)
            return
        cluster = probe.cluster_version if probe is not None else ""
        if _numbers(cluster) and _numbers(cluster)[:2] < _numbers(status.version)[:2]:
            text = f"the cluster version is still {cluster}; {member.label} runs {status.version}"
            fix = "The cluster version rises automatically once all members are upgraded."
            if _numbers(cluster)[:2] == (3, 0):
                text = f"the cluster version is not decided yet; {cluster} is its initial value"
                fix = "The leader sets it a few seconds after all members have started."
            yield Finding(NOTE, Check.UPGRADE, CLUSTER, f"cluster version {cluster}", text, fix)
            return
    if not any(member.status for member in evidence.view.members):
        return
    target = next_version(evidence.view)
    lines = {member_id: probe.command_line for member_id, probe in evidence.probes.items()}
    for result in check_upgrade(evidence.view, target, lines):
        if result.blocks and result.member:  # other checks report cluster-wide blockers
            text = f"before an upgrade to {target.short}: {result.member}: {result.problem}"
            value = f"not ready for {target.short}"
            yield Finding(NOTE, Check.UPGRADE, result.member, value, text, f"{result.remediation}.")


def _tokens(evidence: Evidence) -> Findings:
    lines = {member.label: probe.command_line for member, probe in _reachable(evidence) if probe}
    return check_tokens(evidence.accepts_token, lines)


def _space(evidence: Evidence) -> Findings:
    for member, probe in _reachable(evidence):
        assert member.status is not None
        label, sizes = member.label, member_sizes(member.status, probe)
        value = f"{sizes.usage:.0%} ({format_size(sizes.size)})"
        text = f"{label}: {format_size(sizes.size)}, {sizes.usage:.0%} of its quota"
        if sizes.usage >= USAGE_WARNED:
            fix = (
                "`kvorum defrag --cluster` reclaims compacted space, and with --compaction also "
                "discards the history; `kvorum keys top` shows the largest prefixes; or raise "
                "--quota-backend-bytes."
            )
            is_due = sizes.usage >= 1 and not evidence.view.nospace_alarms  # at the next write
            yield Finding(PROBLEM if is_due else WARNING, Check.QUOTA, label, value, text, fix)
        else:
            yield Finding(OK, Check.QUOTA, label, value, text)
        free = sizes.size - sizes.in_use
        value = f"{format_size(free)} reclaimable"
        text = f"{label}: {format_size(free)} of the database file is not in use"
        if free > FRAGMENTATION_BYTES_MAX and free > FRAGMENTATION_RATIO_MAX * sizes.size:
            fix = "`kvorum defrag --cluster` reclaims it."
            yield Finding(NOTE, Check.FRAGMENTATION, label, value, text, fix)
        elif sizes.in_use:  # not reported before 3.4
            yield Finding(OK, Check.FRAGMENTATION, label, value, text)
        if probe is not None and evidence.view.has_quorum:  # or nothing is being written
            yield from _growth(label, sizes, probe)


def _growth(label: str, sizes: Sizes, probe: HttpProbe) -> Findings:
    """Report the earliest time at which the quota is reached; compaction can only delay it."""
    hours = hours_until_full(sizes, probe, unix_ms() / 1000)
    if hours is None or hours > 100 * 365 * 24:
        return
    duration = pluralize(round(hours), "hour")
    text = f"{label}: at the current write rate, the quota lasts at least {duration}"
    is_compacted = probe.values.get("etcd_debugging_mvcc_db_compaction_keys_total", 0)
    fix = ""
    if hours < HOURS_WARNED and not is_compacted:
        fix = (
            "Nothing compacts old revisions: start the members with --auto-compaction-retention=1h."
        )
    elif hours < HOURS_WARNED and UNTIL_FULL in probe.values:
        fix = "`kvorum keys top` shows the largest prefixes; or raise --quota-backend-bytes."
    yield Finding(WARNING if fix else OK, Check.GROWTH, label, f">= {hours:.0f} h", text, fix)


def hours_until_full(sizes: Sizes, probe: HttpProbe, now_s: float) -> float | None:
    """Return the hours until the quota is reached, or None if that cannot be estimated.

    A Kvorum member reports it. For stock etcd it is extrapolated from the bytes put since start.
    """
    values = probe.values
    if UNTIL_FULL in values:
        return values[UNTIL_FULL]
    started_s = values.get("process_start_time_seconds")
    put_bytes = values.get(
        "etcd_mvcc_total_put_size_in_bytes",
        values.get("etcd_debugging_mvcc_total_put_size_in_bytes", 0.0),
    )
    if started_s is None or not put_bytes or now_s - started_s < FORECAST_UPTIME_S_MIN:
        return None
    return max(0.0, sizes.quota - sizes.in_use) / (put_bytes / (now_s - started_s)) / HOUR_S


def _disks(evidence: Evidence) -> Findings:
    for member, probe in _reachable(evidence):
        label = member.label
        if probe is None or probe.problem:
            text = (
                f"cannot read the metrics of {label}: {probe.problem if probe else 'no response'}"
            )
            fix = "Disk latency, growth and clock skew are checked only if /metrics is reachable."
            yield Finding(NOTE, Check.METRICS, label, "unavailable", text, fix)
            continue
        for check, metric, limit_s in (
            (Check.WAL_FSYNC, "etcd_disk_wal_fsync_duration_seconds", FSYNC_S_MAX),
            (Check.BACKEND_COMMIT, "etcd_disk_backend_commit_duration_seconds", COMMIT_S_MAX),
        ):
            p99_s = quantile_s(probe.values, metric, 0.99)
            if p99_s is None:
                continue
            value = f"<= {p99_s * 1000:.0f} ms"
            text = f"{label}: {check.title} {value} (limit {limit_s * 1000:.0f} ms)"
            if p99_s > limit_s:
                text = f"{label}: {check.title} is above the limit of {limit_s * 1000:.0f} ms"
                fix = "Use a faster, dedicated disk; check for other writers on this one."
                yield Finding(WARNING, check, label, value, text, fix)
            else:
                yield Finding(OK, check, label, value, text)


def _network(evidence: Evidence) -> Findings:
    yield from evidence.peer_urls
    for member_id, ping_s in evidence.ping_s.items():
        label, value = evidence.view.label_of(member_id), f"{ping_s * 1000:.1f} ms"
        text = f"{label} responds in {value}"
        if ping_s > PING_S_MAX:
            fix = "Check the member's load, and the network between it and this machine."
            yield Finding(WARNING, Check.ROUND_TRIP, label, value, text, fix)
        else:
            yield Finding(OK, Check.ROUND_TRIP, label, value, text)
    if evidence.read_s is not None:
        value = f"{evidence.read_s * 1000:.1f} ms"
        text = f"a linearizable read takes {value}"
        yield Finding(OK, Check.LINEARIZABLE_READ, CLUSTER, value, text)


def _leader_changes(evidence: Evidence) -> Findings:
    for member, probe in _reachable(evidence):
        values = probe.values if probe is not None else {}
        changes = values.get("etcd_server_leader_changes_seen_total")
        if changes is None:
            continue
        now_s = unix_ms() / 1000
        hours = max(1.0, (now_s - values.get("process_start_time_seconds", 0)) / HOUR_S)
        value = f"{changes:.0f} in {hours:.0f} h"
        text = f"leader changes seen by {member.label}: {value}"
        if changes / hours > LEADER_CHANGES_PER_HOUR_MAX:
            fix = "Check for slow disks, CPU starvation and network latency."
            yield Finding(WARNING, Check.LEADER_CHANGES, member.label, value, text, fix)
        else:
            yield Finding(OK, Check.LEADER_CHANGES, member.label, value, text)


def _event_loops(evidence: Evidence) -> Findings:
    yield from evidence.event_loops


def _hot_keys(evidence: Evidence) -> Findings:
    busiest, seconds = evidence.busiest, evidence.busy_s
    if isinstance(busiest, str):
        yield Finding(NOTE, Check.HOT_KEYS, CLUSTER, "not checked", f"not sampled: {busiest}")
        return
    unit = "writes/s" if busiest.writes_only else "requests/s"
    keys = sorted(busiest.keys, key=lambda key: -key.reads - key.writes)[:HOT_SHOWN_MAX]
    rates = {key.name: (key.reads + key.writes) / seconds for key in keys}
    hot = {key: rate for key, rate in rates.items() if rate >= HOT_PER_S}
    for key, rate in hot.items():
        value = f"{rate:.0f} {unit}"
        fix = (
            "`kvorum keys busy` shows the clients. Watch the key instead of polling, or write less."
        )
        yield Finding(NOTE, Check.HOT_KEYS, CLUSTER, value, f"{quote(key)} gets {value}", fix)
    if not hot:
        yield Finding(OK, Check.HOT_KEYS, CLUSTER, "none", f"no key gets {HOT_PER_S} {unit}")


def _slow_watchers(evidence: Evidence) -> Findings:
    for member, probe in _reachable(evidence):
        label = member.label
        count = probe.values.get("etcd_debugging_mvcc_slow_watcher_total") if probe else None
        if count is not None and count > 0:
            text = f"{label} has slow watchers: {count:.0f}"
            fix = (
                "If this persists, the clients read too slowly: have them watch fewer keys. "
                "`ss --tcp` on the member shows them with a large Send-Q."
            )
            yield Finding(WARNING, Check.SLOW_WATCHERS, label, f"{count:.0f}", text, fix)
        elif count is not None:
            yield Finding(OK, Check.SLOW_WATCHERS, label, "0", f"{label} has no slow watchers")


def _clocks(evidence: Evidence) -> Findings:
    offsets = {
        member.label: probe.clock_ahead_s
        for member, probe in _reachable(evidence)
        if probe is not None and probe.clock_ahead_s is not None
    }
    if not offsets:
        return
    skew_s = max(offsets.values()) - min(offsets.values())
    local_s = max(map(abs, offsets.values()))
    if skew_s > CLOCK_S_MAX:
        listed = ", ".join(f"{label} {offset_s:+.0f} s" for label, offset_s in offsets.items())
        text = f"the members' clocks differ; offsets from this machine: {listed}"
        fix = "Run NTP (chrony, systemd-timesyncd) on every member: TLS depends on the time."
        yield Finding(WARNING, Check.CLOCK, CLUSTER, f"{skew_s:.0f} s", text, fix)
    elif local_s > CLOCK_S_MAX:
        text = f"this machine's clock differs from the members' by {local_s:.0f} s"
        fix = "Run NTP on this machine."
        yield Finding(NOTE, Check.CLOCK, "this machine", f"{local_s:.0f} s", text, fix)
    else:
        value = f"<= {CLOCK_S_MAX:.0f} s"
        yield Finding(OK, Check.CLOCK, CLUSTER, value, "the members' clocks agree")


def _certificates(evidence: Evidence) -> Findings:
    yield from evidence.peer_access
    yield from evidence.member_tls
    for member, probe in _reachable(evidence):
        label = member.label
        if probe is not None and probe.certificate_until is not None:
            yield certificate_finding(label, f"the certificate of {label}", probe.certificate_until)
        for url in member.peer_urls:
            what = f"the peer certificate of {label} ({url})"
            expiry = evidence.peer_certificates.get(url)
            if isinstance(expiry, datetime):
                yield certificate_finding(label, what, expiry, Check.PEER_CERTIFICATE)
            elif expiry is not None:
                text = f"{what} is not checked: {expiry}"
                fix = "Run this where the peer port is reachable, with a --cert that it accepts."
                yield Finding(NOTE, Check.PEER_CERTIFICATE, label, "not checked", text, fix)


def certificate_finding(
    target: str, what: str, expiry: datetime, check: Check = Check.CERTIFICATE
) -> Finding:
    days, date = days_until(expiry), f"{expiry.astimezone(UTC):%Y-%m-%d}"
    left = pluralize(days, "day")
    value, text = f"{date} ({left})", f"{what} is valid until {date}, {left}"
    if days >= EXPIRY_WARNING_DAYS:
        return Finding(OK, check, target, value, text)
    severity = PROBLEM if days < EXPIRY_PROBLEM_DAYS else WARNING
    fix = "Renew it with `kvorum pki renew`, or through your own CA."
    return Finding(severity, check, target, value, text, fix)


CHECKS: tuple[Callable[[Evidence], Findings], ...] = (
    *HEALTH_CHECKS,
    _forced_members,
    _tokens,
    _versions,
    _unpatched_members,
    _builds,
    _upgrade,
    _space,
    _disks,
    _network,
    _leader_changes,
    _event_loops,
    _hot_keys,
    _slow_watchers,
    _clocks,
    _certificates,
)


def _reachable(evidence: Evidence) -> Iterator[tuple[MemberView, HttpProbe | None]]:
    for member in evidence.view.members:
        if member.status is not None:
            yield member, evidence.probes.get(member.id)


def member_sizes(status: StatusResponse, probe: HttpProbe | None) -> Sizes:
    return sizes_of(status, reported_quota(status, probe))


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version)[:3])


def _dotted(numbers: tuple[int, ...]) -> str:
    return ".".join(map(str, numbers))
