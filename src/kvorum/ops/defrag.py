"""Rolling defragmentation of a cluster by rule: one member at a time, the leader last.

A member may be unavailable while it rewrites its database, so the next one starts only when all
others are healthy again.

Source: the README of ahrtr/etcd-defrag for the meaning of its flags.
"""

from __future__ import annotations

import asyncio
import ipaddress
import math
import re
from collections.abc import Sequence, Set
from dataclasses import dataclass, replace
from time import monotonic

from kvorum.client import Client, DeadlineExceededError, describe, parse_endpoint
from kvorum.errors import CompactedError, UnavailableError, WireError
from kvorum.golang.text import format_size
from kvorum.ops.baseline import record_baseline, verify_baseline
from kvorum.ops.cluster_status import (
    REQUEST_TIMEOUT_S,
    ClusterView,
    MemberView,
    fetch_cluster_status,
    member_client,
)
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError, ProgressCallback, RefusedError
from kvorum.proto.alarms import QUOTA_BYTES_DEFAULT, alarm_name
from kvorum.proto.rpc_pb2 import NOSPACE, StatusResponse
from kvorum.proto.versions import Version
from kvorum.rules.defrag import USAGE_DISARMED, Rule, Sizes

SETTLE_S_MAX = 120.0
"""The timeout for the cluster to become healthy again after each member."""
COMPACTED_S_MAX = 30.0
"""The timeout for the members to free compacted space."""
SIZE_IN_USE_SINCE = Version(3, 4)
POLL_S = 0.25


@dataclass(frozen=True, kw_only=True)
class DefragOptions:
    """The options of a run; `kvorum.cli.kvorum.commands.defrag` has the matching flags."""

    rule: Rule
    cluster: bool = False
    """All members, not only those at the client's endpoints."""
    compaction: bool = True
    keep_revisions: int = 0
    """The number of recent revisions that the compaction keeps."""
    continue_on_error: bool = True
    quota_bytes: int | None = None
    """None: use the quota that each member reports."""
    dry_run: bool = False
    exclude_localhost: bool = False
    move_leader: bool = False
    wait_s: float = 0.0
    """The pause between two members, and after a leadership transfer."""
    check_cluster: bool = True
    """Require all members to be healthy, not only those at the client's endpoints."""
    disarm: bool = False
    disarm_below: float = USAGE_DISARMED
    """The quota usage that every member must be below before NOSPACE is disarmed."""
    timeout_s: float = 30.0
    """The timeout per member."""


@dataclass(frozen=True, kw_only=True)
class MemberResult:
    """The result for one member."""

    member: MemberView
    outcome: str
    """`done`, `due` (in a dry run), `skipped` or `failed`."""
    reason: str = ""
    before_bytes: int
    after_bytes: int
    took_s: float = 0.0


@dataclass(frozen=True, kw_only=True)
class Report:
    """The result of a whole run."""

    results: tuple[MemberResult, ...]
    disarmed: int
    """The number of disarmed alarms."""
    alarms_left: int
    """The number of NOSPACE alarms that are still active."""

    @property
    def failed(self) -> tuple[MemberResult, ...]:
        return tuple(turn for turn in self.results if turn.outcome == "failed")


async def defragment(
    client: Client, options: DefragOptions, report_progress: ProgressCallback
) -> Report:
    """Defragment the members that match the rule.

    Raises:
        RefusedError: a member is unhealthy, or its data differs; nothing was changed.
        OperationError: after a member, the cluster is unhealthy or fails the verification.
        WireError: no endpoint is reachable.
    """
    view = await fetch_cluster_status(client)
    if re.search("dbSizeInUse|dbSizeFree", options.rule.text):
        view.require_version("this rule", SIZE_IN_USE_SINCE, "use dbSize or dbQuotaUsage")
    view.require_one_cluster()
    chosen = await _select_members(client, view, options)
    checked = None
    if not options.check_cluster:
        checked = {member.id for member in view.members if member.endpoint in client.endpoints}
    if problems := _problems(view, checked):
        raise RefusedError(
            f"a member is unavailable while it is defragmented, and {problems[0]}",
            "repair that first; see `kvorum doctor`",
        )
    revision = view.revision - options.keep_revisions
    baseline = None
    # Before the compaction, which erases the evidence of a mismatch.
    if any(not member.is_learner for member in chosen) and not options.dry_run:
        baseline = await record_baseline(client, view, _checked_voters(view, checked))

    async def verified() -> ClusterView:
        nonlocal baseline
        view = await _wait_healthy(client, checked, report_progress)
        if baseline is not None:
            baseline = await verify_baseline(
                client, baseline, view, _checked_voters(view, checked), on_compacted=report_progress
            )
        return view

    if chosen and options.compaction and revision > 0:
        would = "would " if options.dry_run else ""
        report_progress(
            f"{would}compact up to revision {revision}; older revisions are lost to watches, "
            "rollbacks and incremental backups (see --keep-revisions and --compaction=false)"
        )
        if not options.dry_run:
            await _compact(client, revision, report_progress)
            view = await verified()
    turns: list[MemberResult] = []
    remaining = [member.id for member in chosen]
    while remaining:
        member = _next_member(view, remaining)
        remaining.remove(member.id)
        turns.append(await _process_member(client, view, member, options, report_progress))
        _report_result(turns[-1], report_progress)
        if turns[-1].outcome == "failed" and not options.continue_on_error:
            break
        if remaining and turns[-1].outcome == "done":
            await asyncio.sleep(options.wait_s)
        if turns[-1].outcome == "done" or (remaining and turns[-1].outcome == "failed"):
            view = await verified()
    return await _finish(client, options, turns, report_progress)


# Preparation.


async def _select_members(
    client: Client, view: ClusterView, options: DefragOptions
) -> list[MemberView]:
    """Return the selected members, each once however many URLs it has."""
    if options.cluster:
        return [
            member
            for member in view.members
            if member.name
            and not (options.exclude_localhost and all(map(is_local, member.client_urls)))
        ]
    ids: dict[int, None] = {}
    for endpoint in client.endpoints:
        if options.exclude_localhost and is_local(endpoint):
            continue
        try:
            status = await client.maintenance.status(endpoint, timeout_s=REQUEST_TIMEOUT_S)
            ids[status.header.member_id] = None
        except WireError as error:
            raise RefusedError(
                f"{endpoint} is unreachable: {reason_of(error)}", "repair it, or leave it out"
            ) from None
    return [member for member in view.members if member.id in ids]


def is_local(url: str) -> bool:
    """Return whether a URL is a loopback address or a Unix socket."""
    target = parse_endpoint(url).target
    host = target.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or target.startswith("unix:")


def _problems(view: ClusterView, checked: Set[int] | None) -> list[str]:
    """Return the problems of the members in `checked` (None: all), ignoring NOSPACE."""
    alarms = tuple(alarm for alarm in view.alarms if alarm.alarm != NOSPACE)
    if checked is None:
        return replace(view, alarms=alarms).find_problems()
    # The other members may be unreachable from here, so rely on each member's own status.
    problems = []
    for one in (member for member in view.members if member.id in checked):
        if one.status is None:
            problems.append(f"{one.label} is unreachable: {one.error}")
        elif not one.status.leader:
            problems.append(f"{one.label} has no leader")
        elif one.read_error:
            problems.append(f"{one.label} fails a linearizable read: {one.read_error}")
        problems += [
            f"{one.label} has an active {alarm_name(alarm.alarm)} alarm"
            for alarm in alarms
            if alarm.memberID == one.id
        ]
    return problems


def _checked_voters(view: ClusterView, checked: Set[int] | None) -> list[MemberView]:
    return [member for member in view.voters if checked is None or member.id in checked]


async def _compact(client: Client, revision: int, report_progress: ProgressCallback) -> None:
    """Compact up to `revision`, and wait until the size in use stops shrinking."""
    try:
        await client.kv.compact(revision, physical=True, timeout_s=COMPACTED_S_MAX)
    except CompactedError:
        return
    except DeadlineExceededError:
        pass  # the compaction continues, and is awaited below
    report_progress(f"compacted up to revision {revision}")
    deadline = monotonic() + COMPACTED_S_MAX
    before = math.inf
    while monotonic() < deadline:
        statuses = [
            member.status
            for member in (await fetch_cluster_status(client)).members
            if member.status
        ]
        in_use = sum(status.dbSizeInUse for status in statuses)
        if in_use >= before:
            return
        before = in_use
        await asyncio.sleep(POLL_S)


# One member at a time.


async def _wait_healthy(
    client: Client, checked: Set[int] | None, report_progress: ProgressCallback
) -> ClusterView:
    """Wait until the cluster is healthy enough to lose the next member, and return its status."""
    deadline, is_reported = monotonic() + SETTLE_S_MAX, False
    while True:
        view = await fetch_cluster_status(client)
        problems = _problems(view, checked)
        if not problems:
            return view
        if monotonic() > deadline:
            raise OperationError(
                f"stopped, because the cluster is unhealthy: {problems[0]}. The remaining members "
                "were not defragmented; run this again later"
            )
        if not is_reported:
            report_progress(f"waiting, because {problems[0]}")
            is_reported = True
        await asyncio.sleep(POLL_S)


def _next_member(view: ClusterView, remaining: Sequence[int]) -> MemberView:
    """Return the next member to defragment; the leader comes last."""
    members = [member for member in view.members if member.id in remaining]
    if not members:
        raise OperationError("the remaining members have been removed from the cluster")
    return min(members, key=lambda member: member.id == view.leader_id)


async def _process_member(
    client: Client,
    view: ClusterView,
    member: MemberView,
    options: DefragOptions,
    report_progress: ProgressCallback,
) -> MemberResult:
    status = member.status
    size = status.dbSize if status else 0

    def result(outcome: str, reason: str = "") -> MemberResult:
        return MemberResult(
            member=member, outcome=outcome, reason=reason, before_bytes=size, after_bytes=size
        )

    if status is None:
        return result("failed", f"it is unreachable: {member.error}")
    if member.is_learner:
        return result("skipped", "it is a learner, and etcd defragments only voting members")
    if not options.rule.holds(sizes_of(status, options.quota_bytes)):
        return result("skipped", "the rule does not match")
    if options.dry_run:
        return result("due")
    try:
        if options.move_leader and member.id == view.leader_id and len(view.healthy) > 1:
            await _move_leader(client, view, member, report_progress)
            await asyncio.sleep(options.wait_s)
        report_progress(f"defragmenting {member.label} ({member.endpoint})")
        begin_s = monotonic()
        await _defragment_one(client, member, options.timeout_s)
        took_s = monotonic() - begin_s
        after = await client.maintenance.status(member.endpoint)
    except DeadlineExceededError:
        return result(
            "failed", f"it took longer than {options.timeout_s:g} s; see --command-timeout"
        )
    except WireError as error:
        return result("failed", describe(error))
    return replace(result("done"), after_bytes=after.dbSize, took_s=took_s)


def sizes_of(status: StatusResponse, quota_bytes: int | None = None) -> Sizes:
    """Return the inputs of a rule. Members report their quota from 3.6 on."""
    limit = quota_bytes if quota_bytes is not None else status.dbSizeQuota
    quota = math.inf if limit < 0 else limit or QUOTA_BYTES_DEFAULT
    return Sizes(size=status.dbSize, in_use=status.dbSizeInUse, quota=quota)


async def _defragment_one(client: Client, member: MemberView, timeout_s: float) -> None:
    """Defragment a member, and return when it serves again.

    After a timeout the member carries on, so it is awaited before the error is raised: two at once
    could cost the cluster its quorum.
    """
    async with member_client(client, member) as single:
        try:
            await single.maintenance.defragment(timeout_s=timeout_s)
        except DeadlineExceededError:
            await _wait_serving(single, member)
            raise
        await _wait_serving(single, member)


async def _wait_serving(single: Client, member: MemberView) -> None:
    deadline = monotonic() + SETTLE_S_MAX
    while True:
        try:
            await single.kv.get(b"\0", serializable=True, count_only=True)
        except UnavailableError as error:
            if monotonic() > deadline:
                raise OperationError(
                    f"stopped, because {member.label} is still not serving: {describe(error)}"
                ) from None
            await asyncio.sleep(POLL_S)
        except WireError:
            return  # it responds, even if it rejects this user
        else:
            return


async def _move_leader(
    client: Client, view: ClusterView, leader: MemberView, report_progress: ProgressCallback
) -> None:
    """Transfer leadership to the most advanced follower, and wait until a quorum agrees."""
    others = [member for member in view.healthy if member.id != leader.id]
    target = max(others, key=lambda member: member.applied_index)
    await client.maintenance.move_leader(target.id, leader.endpoint)
    deadline = monotonic() + SETTLE_S_MAX
    while (await fetch_cluster_status(client)).leader_id in {0, leader.id}:
        if monotonic() > deadline:
            raise OperationError(f"{leader.label} is still the leader, and was not defragmented")
        await asyncio.sleep(POLL_S)
    report_progress(f"transferred leadership from {leader.label} to {target.label}")


def _report_result(turn: MemberResult, report_progress: ProgressCallback) -> None:
    label = f"{turn.member.label} ({turn.member.endpoint})"
    if turn.outcome == "done":
        sizes = f"{format_size(turn.before_bytes)} -> {format_size(turn.after_bytes)}"
        report_progress(f"defragmented {label}: {sizes} in {turn.took_s:.1f} s")
    else:
        report_progress(f"{turn.outcome} {label}" + (f": {turn.reason}" if turn.reason else ""))


# Afterwards.


async def _finish(
    client: Client,
    options: DefragOptions,
    turns: list[MemberResult],
    report_progress: ProgressCallback,
) -> Report:
    """Disarm NOSPACE if that was requested and every member is below the threshold."""
    view = await fetch_cluster_status(client)
    nospace_alarms = [alarm for alarm in view.alarms if alarm.alarm == NOSPACE]
    disarmed = 0
    if nospace_alarms and options.disarm and not options.dry_run:
        statuses = [member.status for member in view.members if member.name]
        if all(
            status is not None
            and sizes_of(status, options.quota_bytes).usage < options.disarm_below
            for status in statuses
        ):
            for alarm in nospace_alarms:
                await client.maintenance.disarm(alarm.memberID, NOSPACE)
                disarmed += 1
            report_progress("disarmed the NOSPACE alarm: the cluster accepts writes again")
        else:
            report_progress(
                "the NOSPACE alarm stays active: not all members are below "
                f"{options.disarm_below:.0%}"
            )
    elif nospace_alarms:
        report_progress(
            "the NOSPACE alarm is still active, and writes are rejected; see --auto-disalarm"
        )
    return Report(
        results=tuple(turns), disarmed=disarmed, alarms_left=len(nospace_alarms) - disarmed
    )
