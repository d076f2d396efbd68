"""What is wrong with a cluster, by what its members said; and what helps. Nothing is asked here."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum

from kvorum.clock import unix_ms
from kvorum.golang.quote import quote
from kvorum.golang.text import format_size
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.defrag import sizes_of
from kvorum.ops.doctor.evidence import Evidence
from kvorum.ops.doctor.http_probes import Plain, days_until, quantile_s
from kvorum.ops.members.plan import remove_command, replace_command
from kvorum.ops.upgrade.preflight import check_upgrade, next_version
from kvorum.proto.rpc_pb2 import CORRUPT, NOSPACE, StatusResponse
from kvorum.rules.defrag import HOURS_WARNED, USAGE_WARNED, Sizes

PING_S_MAX = 0.05
"""Heartbeats are sent every 0.1 s, and an election begins after 1 s."""
FSYNC_S_MAX = 0.016
COMMIT_S_MAX = 0.032
"""99 of 100 should be below. Source: etcd's FAQ asks for 10 and 25 ms; these are the next bounds
of its histograms."""
CLOCK_S_MAX = 2.0
"""A header has whole seconds. Source: members warn of more than 1 s."""
DAYS_WARNED = 30
DAYS_URGENT = 7
FREE_PART_MANY = 0.5
FREE_BYTES_MANY = 100 * 1024 * 1024
UNTIL_FULL = "kvorum_db_hours_until_full"
"""A member of Kvorum tells this itself: what compactions free is no growth there."""
UPTIME_S_TELLING = 600.0
"""A member that has run for less says little about how fast it fills."""
ELECTIONS_MANY = 3
"""In an hour."""
HOUR_S = 3600.0
HOT_PER_S = 50
"""A key with so many requests in a second is hot."""
HOT_SHOWN_MAX = 3
HOT_KEYS = "hot keys"
"""The one subject whose findings name keys."""


class Weight(StrEnum):
    """How bad a finding is."""

    WELL = "well"
    NOTE = "note"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that was looked at."""

    weight: Weight
    subject: str
    text: str
    cure: str = ""


Findings = Iterator[Finding]


def judge(evidence: Evidence) -> list[Finding]:
    """Everything that can be said, the worst first."""
    return worst_first(one for check in CHECKS for one in check(evidence))


def worst_first(found: Iterable[Finding]) -> list[Finding]:
    return sorted(found, key=lambda one: -list(Weight).index(one.weight))


def _endpoints(evidence: Evidence) -> Findings:
    cure = (
        "Pass the endpoints of one cluster only. If they should be one cluster, stop its clients, "
        "keep one of the clusters, and add the other machines to it with empty data directories."
    )
    for sentence in evidence.view.foreign_endpoints:
        yield Finding(Weight.PROBLEM, "endpoints", sentence, cure)


def _members(evidence: Evidence) -> Findings:
    view = evidence.view
    for one in view.members:
        if one.status is None and one.name:
            yield Finding(
                Weight.PROBLEM,
                "members",
                f"{one.label} does not answer: {one.error}",
                f"Start it. If its disk is lost: `{replace_command(one)}`.",
            )
        elif one.status is None:
            yield Finding(
                Weight.PROBLEM,
                "members",
                f"{one.label} was added and never started ({', '.join(one.peer_urls)})",
                "Start it with --initial-cluster-state=existing, or take it back: "
                f"`{remove_command(one)}`.",
            )
        elif one.is_learner:
            yield Finding(
                Weight.NOTE,
                "members",
                f"{one.label} is a learner and does not vote",
                f"When it has caught up: `etcdctl member promote {one.id:x}`.",
            )
    count = len(view.voters)
    text = f"{len(view.healthy)} of {count} voting members are well, {view.quorum} must be"
    if not view.has_quorum:
        cure = "Start the members that are gone. If their disks are lost: `kvorum recover-quorum`."
        yield Finding(Weight.PROBLEM, "quorum", text, cure)
    elif count > 1 and len(view.healthy) == view.quorum:
        weight = Weight.WARNING if count > view.quorum else Weight.NOTE
        yield Finding(weight, "quorum", f"{text}: no other may fail", "Repair or add a member.")
    else:
        yield Finding(Weight.WELL, "quorum", text)
    if count > 1 and count % 2 == 0:
        yield Finding(
            Weight.NOTE,
            "quorum",
            f"{count} voting members survive no more failures than {count - 1}",
            "Have an odd number of them.",
        )


def _alarms(evidence: Evidence) -> Findings:
    return alarm_findings(evidence.view)


def alarm_findings(view: ClusterView) -> Findings:
    for alarm in view.alarms:
        member = view.member(alarm.memberID)
        label = member.label if member else f"{alarm.memberID:x}"
        if alarm.alarm == NOSPACE:
            yield Finding(
                Weight.PROBLEM,
                "alarms",
                f"NOSPACE: the database of {label} was full, and the cluster refuses writes",
                "Delete keys that are not needed (`kvorum keys top`), then "
                "`kvorum defrag --cluster --auto-disalarm`.",
            )
        elif alarm.alarm == CORRUPT:
            replace = replace_command(member) if member else "kvorum member replace --help"
            yield Finding(
                Weight.PROBLEM,
                "alarms",
                f"CORRUPT: the data of {label} is not that of the others",
                f"Stop it and replace it: `{replace}`; then `etcdctl alarm disarm`.",
            )
    if not view.alarms:
        yield Finding(Weight.WELL, "alarms", "none")


def _corruption(evidence: Evidence) -> Findings:
    hashes = evidence.hashes
    if hashes.problem:
        yield Finding(Weight.NOTE, "data", f"not compared between members: {hashes.problem}")
        return
    counts = Counter(hashes.by_member.values())
    if len(counts) <= 1:
        yield Finding(
            Weight.WELL, "data", f"equal on {len(hashes.by_member)} members ({hashes.method})"
        )
        return
    (common, count), *_ = counts.most_common()
    if count <= len(hashes.by_member) // 2:
        yield Finding(
            Weight.PROBLEM,
            "data",
            "the members have different data, and no majority has the same",
            "Stop writing, take a backup of each member, and compare them.",
        )
        return
    for member_id, value in hashes.by_member.items():
        member = evidence.view.member(member_id)
        if value != common and member is not None:
            yield Finding(
                Weight.PROBLEM,
                "data",
                f"{member.label} has other data than the majority",
                "Ask again in some minutes, for a compaction may be under way. If it stays so: "
                f"stop it, then `{replace_command(member)}`.",
            )


def _versions(evidence: Evidence) -> Findings:
    known = {
        one.label: _numbers(one.status.version)
        for one, _ in _answering(evidence)
        if one.status is not None
    }
    minors = sorted({numbers[:2] for numbers in known.values()})
    if not minors:
        return
    told = ", ".join(f"{label} {'.'.join(map(str, n))}" for label, n in known.items())
    if len(minors) == 1:
        yield Finding(Weight.WELL, "versions", told)
    elif minors[-1][1] - minors[0][1] == 1:
        cure = "Upgrade the others too: no other upgrade or downgrade can begin before."
        yield Finding(Weight.WARNING, "versions", f"an upgrade is not finished: {told}", cure)
    else:
        cure = "Bring them to neighbouring versions: others were never tried together."
        yield Finding(Weight.PROBLEM, "versions", f"too far from each other: {told}", cure)
    for one, plain in _answering(evidence):
        if plain is not None and "kvorum_" not in plain.metrics and plain.metrics:
            yield from _known_defects(one.label, known[one.label])


def _known_defects(label: str, version: tuple[int, ...]) -> Findings:
    """Stock's own. Source: etcd's changelogs 3.4.22, 3.5.3 and 3.5.6."""
    if (3, 5, 0) <= version < (3, 5, 3):
        text = f"{label}: etcd before 3.5.3 can lose data when it is killed under load"
    elif (3, 5, 3) <= version < (3, 5, 6) or (3, 4, 0) <= version < (3, 4, 22):
        text = f"{label}: its data can be damaged if it is killed during a defragmentation"
    else:
        return
    newer = "3.5" if version[1] == 5 else "3.4"
    yield Finding(Weight.WARNING, "versions", text, f"Upgrade it to the newest {newer}.")


def _upgrade(evidence: Evidence) -> Findings:
    for one, plain in _answering(evidence):
        status = one.status
        assert status is not None
        if status.downgradeInfo.enabled:
            target = status.downgradeInfo.targetVersion
            yield Finding(
                Weight.WARNING,
                "upgrade",
                f"a downgrade to {target} is under way: no upgrade can begin",
                "Finish it, or `etcdctl downgrade cancel`.",
            )
            return
        cluster = _numbers(plain.cluster_version) if plain is not None else ()
        if cluster and cluster[:2] < _numbers(status.version)[:2]:
            yield Finding(
                Weight.NOTE,
                "upgrade",
                f"the cluster still works as {plain.cluster_version if plain else ''}, "
                f"and {one.label} is of {status.version}",
                "That changes by itself when all members are of the new version.",
            )
            return
    if not any(one.status for one in evidence.view.members):
        return
    wanted = next_version(evidence.view)
    lines = {member_id: plain.command_line for member_id, plain in evidence.plain.items()}
    for found in check_upgrade(evidence.view, wanted, lines):
        if found.blocks and found.where:  # what is of the whole cluster is told above
            text = f"before one to {wanted.short}: {found.where}: {found.problem}"
            yield Finding(Weight.NOTE, "upgrade", text, f"{found.cure}.")


def _space(evidence: Evidence) -> Findings:
    for one, plain in _answering(evidence):
        assert one.status is not None
        sizes = _sizes(one.status, plain)
        text = f"{one.label}: {format_size(sizes.size)}, {sizes.usage:.0%} of its quota"
        if sizes.usage >= USAGE_WARNED:
            cure = (
                "`kvorum defrag --cluster` frees what is compacted; `kvorum keys top` shows what "
                "fills it; --quota-backend-bytes can be raised."
            )
            yield Finding(Weight.WARNING, "space", text, cure)
        else:
            yield Finding(Weight.WELL, "space", text)
        free = sizes.size - sizes.in_use
        if free > FREE_BYTES_MANY and free > FREE_PART_MANY * sizes.size:
            text = f"{one.label}: {format_size(free)} of the file are not in use"
            yield Finding(Weight.NOTE, "space", text, "`kvorum defrag --cluster` frees them.")
        if plain is not None:
            yield from _growth(one, sizes, plain)


def _growth(one: MemberView, sizes: Sizes, plain: Plain) -> Findings:
    """When the database is full at the earliest: compactions only put that off."""
    hours = hours_until_full(sizes, plain, unix_ms() / 1000)
    if hours is None or hours > 100 * 365 * 24:
        return
    text = f"{one.label}: full in {hours:.0f} hours at the earliest, as it was written to so far"
    compacted = plain.values.get("etcd_debugging_mvcc_db_compaction_keys_total", 0)
    if hours < HOURS_WARNED and not compacted:
        cure = (
            "Nothing compacts old revisions: start the members with --auto-compaction-retention=1h."
        )
        yield Finding(Weight.WARNING, "space", text, cure)
    elif hours < HOURS_WARNED and UNTIL_FULL in plain.values:
        cure = "`kvorum keys top` shows what fills it; --quota-backend-bytes can be raised."
        yield Finding(Weight.WARNING, "space", text, cure)
    else:
        yield Finding(Weight.WELL, "space", text)


def hours_until_full(sizes: Sizes, plain: Plain, now_s: float) -> float | None:
    """As a member of Kvorum tells it; of others, by the bytes that were put since their start.

    None: that cannot be told.
    """
    if UNTIL_FULL in plain.values:
        return plain.values[UNTIL_FULL]
    started_s = plain.values.get("process_start_time_seconds")
    put_bytes = next(
        (
            plain.values[name]
            for name in (
                "etcd_mvcc_total_put_size_in_bytes",
                "etcd_debugging_mvcc_total_put_size_in_bytes",
            )
            if name in plain.values
        ),
        0.0,
    )
    if started_s is None or not put_bytes or now_s - started_s < UPTIME_S_TELLING:
        return None
    return max(0.0, sizes.quota - sizes.in_use) / (put_bytes / (now_s - started_s)) / HOUR_S


def _disks(evidence: Evidence) -> Findings:
    for one, plain in _answering(evidence):
        if plain is None or plain.problem:
            reason = plain.problem if plain else "no answer"
            yield Finding(
                Weight.NOTE,
                "disk",
                f"{one.label} does not tell its metrics: {reason}",
                "Without them disk, growth and clock of a member cannot be judged.",
            )
            continue
        for name, what, limit_s in (
            ("etcd_disk_wal_fsync_duration_seconds", "flushing the log", FSYNC_S_MAX),
            ("etcd_disk_backend_commit_duration_seconds", "committing the database", COMMIT_S_MAX),
        ):
            slow_s = quantile_s(plain.values, name, 0.99)
            if slow_s is None:
                continue
            text = f"{one.label}: {what} takes up to {slow_s * 1000:.0f} ms in 99 of 100 times"
            if slow_s > limit_s:
                cure = "Give etcd a faster disk of its own; see who else writes to this one."
                yield Finding(Weight.WARNING, "disk", text, cure)
            else:
                yield Finding(Weight.WELL, "disk", text)


def _network(evidence: Evidence) -> Findings:
    for member_id, ping_s in evidence.ping_s.items():
        member = evidence.view.member(member_id)
        label = member.label if member else f"{member_id:x}"
        text = f"{label} answers in {ping_s * 1000:.1f} ms"
        if ping_s > PING_S_MAX:
            cure = "Look at its load and at the network between here and there."
            yield Finding(Weight.WARNING, "network", text, cure)
        else:
            yield Finding(Weight.WELL, "network", text)
    if evidence.read_s is not None:
        text = f"a read that a majority confirms takes {evidence.read_s * 1000:.1f} ms"
        yield Finding(Weight.WELL, "network", text)
    for one, plain in _answering(evidence):
        values = plain.values if plain is not None else {}
        changes = values.get("etcd_server_leader_changes_seen_total", 0)
        hours = max(1.0, (unix_ms() / 1000 - values.get("process_start_time_seconds", 0)) / HOUR_S)
        if changes / hours > ELECTIONS_MANY:
            yield Finding(
                Weight.WARNING,
                "network",
                f"{one.label} has seen {changes:.0f} elections in {hours:.0f} hours",
                "Leaders lose their place when disks, processors or the network are too slow.",
            )


def _hot_keys(evidence: Evidence) -> Findings:
    busiest, seconds = evidence.busiest, evidence.busy_s
    if isinstance(busiest, str):
        yield Finding(Weight.NOTE, HOT_KEYS, f"not counted: {busiest}")
        return
    what = "writes" if busiest.writes_only else "requests"
    rates = {one.name: (one.reads + one.writes) / seconds for one in busiest.keys[:HOT_SHOWN_MAX]}
    hot = {key: rate for key, rate in rates.items() if rate >= HOT_PER_S}
    for key, rate in hot.items():
        cure = "`kvorum keys busy` tells more. Let clients watch it, or write it less often."
        yield Finding(Weight.NOTE, HOT_KEYS, f"{quote(key)} gets {rate:.0f} {what} a second", cure)
    if not hot:
        yield Finding(Weight.WELL, HOT_KEYS, f"no key gets {HOT_PER_S} {what} a second")


def _slow_clients(evidence: Evidence) -> Findings:
    for one, plain in _answering(evidence):
        count = plain.values.get("etcd_debugging_mvcc_slow_watcher_total") if plain else None
        if count is not None and count > 0:
            yield Finding(
                Weight.WARNING,
                "slow clients",
                f"{one.label} has watchers that are behind: {count:.0f}",
                "If it stays so, their clients read too slowly: let them watch fewer keys. "
                "`ss --tcp` on the member shows them by a long Send-Q.",
            )
        elif count is not None:
            yield Finding(Weight.WELL, "slow clients", f"{one.label} has no watcher that is behind")


def _clocks(evidence: Evidence) -> Findings:
    ahead = {
        one.label: plain.clock_ahead_s
        for one, plain in _answering(evidence)
        if plain is not None and plain.clock_ahead_s is not None
    }
    if not ahead:
        return
    apart_s = max(ahead.values()) - min(ahead.values())
    here_s = max(map(abs, ahead.values()))
    if apart_s > CLOCK_S_MAX:
        told = ", ".join(f"{label} {s:+.0f} s" for label, s in ahead.items())
        yield Finding(
            Weight.WARNING,
            "clock",
            f"the members' clocks differ; compared with this machine: {told}",
            "Run a time service (chrony, systemd-timesyncd) on each: certificates depend on it.",
        )
    elif here_s > CLOCK_S_MAX:
        text = f"this machine's clock is {here_s:.0f} s from that of the members"
        yield Finding(Weight.NOTE, "clock", text, "Run a time service here.")
    else:
        yield Finding(Weight.WELL, "clock", "the members' clocks agree")


def _certificates(evidence: Evidence) -> Findings:
    for one, plain in _answering(evidence):
        if plain is not None and plain.certificate_until is not None:
            yield certificate_finding(f"the certificate of {one.label}", plain.certificate_until)
        for url in one.peer_urls:
            what = f"the peer certificate of {one.label} ({url})"
            until = evidence.peer_certificates.get(url)
            if isinstance(until, datetime):
                yield certificate_finding(what, until)
            elif until is not None:
                cure = "Run this where the peer port is in reach, with a --cert that it accepts."
                yield Finding(Weight.NOTE, "certificates", f"{what} is not checked: {until}", cure)


def certificate_finding(what: str, until: datetime) -> Finding:
    """How long a certificate lasts."""
    days = days_until(until)
    text = f"{what} is valid until {until.astimezone(UTC):%Y-%m-%d}, {days} days"
    cure = "Issue a new one: `kvorum pki renew`, or your own CA's way."
    if days < DAYS_URGENT:
        return Finding(Weight.PROBLEM, "certificates", text, cure)
    if days < DAYS_WARNED:
        return Finding(Weight.WARNING, "certificates", text, cure)
    return Finding(Weight.WELL, "certificates", text)


CHECKS: tuple[Callable[[Evidence], Findings], ...] = (
    _endpoints,
    _members,
    _alarms,
    _corruption,
    _versions,
    _upgrade,
    _space,
    _disks,
    _network,
    _hot_keys,
    _slow_clients,
    _clocks,
    _certificates,
)


def _answering(evidence: Evidence) -> Iterator[tuple[MemberView, Plain | None]]:
    for one in evidence.view.members:
        if one.status is not None:
            yield one, evidence.plain.get(one.id)


def _sizes(status: StatusResponse, plain: Plain | None) -> Sizes:
    """Members before 3.6 tell their quota among the metrics only."""
    told = plain.values.get("etcd_server_quota_backend_bytes") if plain is not None else None
    return sizes_of(status, status.dbSizeQuota or (int(told) if told else None))


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(one) for one in re.findall(r"\d+", version)[:3])
