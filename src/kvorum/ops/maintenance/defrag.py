"""Rolling defragmentation of a cluster by rule: one member at a time, the leader last.

A member may be unavailable while it rewrites its database, so the next one starts only when all
others are healthy again.

Source: the README of ahrtr/etcd-defrag for the meaning of its flags.
"""

import asyncio
import ipaddress
import math
import re
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from time import monotonic

from kvorum.client import Client, DeadlineExceededError, describe, parse_endpoint
from kvorum.client.calls.classify import is_transient
from kvorum.errors import CompactedError, UnavailableError, WireError
from kvorum.golang.text import format_size
from kvorum.ops.maintenance.journal import open_journal
from kvorum.ops.maintenance.rolling import RollingOperation
from kvorum.ops.operation.errors import OperationError, ProgressCallback, RefusedError
from kvorum.ops.operation.polling import poll_until
from kvorum.ops.status.cluster_status import (
    REQUEST_TIMEOUT_S,
    ClusterView,
    MemberView,
    fetch_cluster_status,
    member_client,
)
from kvorum.ops.status.connection_errors import reason_of
from kvorum.ops.status.implementation import STOCK, implementation_of
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.status.quota import disarm_nospace, quota_flag, read_quota, sizes_of
from kvorum.proto.versions import Version
from kvorum.rules.defrag import USAGE_DISARMED, Rule

SETTLE_S_MAX = 120.0
"""The timeout for the cluster to become healthy again after each member."""
COMPACTED_S_MAX = 600.0
"""The timeout for a member's compaction, which may have to wait for a defragmentation."""
COMPACT_CALL_S = 30.0
LARGE_BYTES = 100_000_000
"""Stock etcd takes about a second or more to defragment this much."""
NOTED_BYTES_MIN = 1_000_000
"""The history in a smaller file is not worth a note."""
SIZE_IN_USE_SINCE = Version(3, 4)


@dataclass(frozen=True, kw_only=True)
class DefragOptions:
    """The options of a run; `kvorum.cli.kvorum.commands.defrag` has the matching flags."""

    rule: Rule
    cluster: bool = False
    """All members, not only those at the client's endpoints."""
    compaction: bool | None = None
    """None: only in order to disarm an active NOSPACE alarm."""
    keep_revisions: int = 0
    """The number of recent revisions that the compaction keeps."""
    continue_on_error: bool = True
    quota_bytes: int = 0
    """0: use the quota that each member reports."""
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
    quota_bytes: float = math.inf
    took_s: float = 0.0

    @property
    def has_outgrown_quota(self) -> bool:
        """Stock etcd fills pages less well than Kvorum, so it can grow a file that Kvorum wrote."""
        return self.after_bytes > max(self.before_bytes, self.quota_bytes)


@dataclass(frozen=True, kw_only=True)
class Report:
    """The result of a whole run."""

    results: tuple[MemberResult, ...]
    disarmed: int
    """The number of disarmed alarms."""
    alarms_left: int
    """The number of NOSPACE alarms that are still active."""
    disarm_error: str = ""
    """Why they were not disarmed, although that was requested."""

    @property
    def failed(self) -> tuple[MemberResult, ...]:
        return tuple(result for result in self.results if result.outcome == "failed")


async def defragment(invocation: Invocation, options: DefragOptions) -> Report:
    """Defragment the members that match the rule.

    Raises:
        RefusedError: a member is unhealthy, or its data differs; nothing was changed.
        OperationError: after a member, the cluster is unhealthy or fails the verification.
        WireError: no endpoint is reachable.
    """
    client, report = invocation.client, invocation.report_progress
    view = await fetch_cluster_status(client)
    if re.search("dbSizeInUse|dbSizeFree", options.rule.text):
        view.require_version("this rule", SIZE_IN_USE_SINCE, "use dbSize or dbQuotaUsage")
    view.require_one_cluster()
    at_endpoints = await _members_at_endpoints(client, options)
    remaining = _select_members(view, options, at_endpoints)
    checked = None if options.check_cluster else {*at_endpoints.values()}
    if problems := _problems(checked, view):
        raise RefusedError(
            f"a member is unavailable while it is defragmented, and {problems[0]}",
            f"{view.remedy}. To check and defragment only --endpoints, pass"
            " --skip-healthcheck-cluster-endpoints without --cluster",
        )
    rolling = RollingOperation(
        invocation,
        open_journal("defrag", view.id, view.client_urls),
        SETTLE_S_MAX,
        problems_of=partial(_problems, checked),
        voters_of=lambda view: [m for m in view.voters if checked is None or m.id in checked],
    )
    revision = view.revision - options.keep_revisions
    await rolling.begin(view)
    if others := [one.label for one in view.voters if one not in rolling.voters_of(view)]:
        report(f"note: only --endpoints are checked, and not {', '.join(others)}")
    compacts = options.compaction
    if compacts is None:
        compacts = options.disarm and bool(view.nospace_alarms)
    if remaining and compacts and revision > 0:
        verb = "would compact" if invocation.dry_run else "compact"
        report(
            f"{verb} up to revision {revision}; older revisions are"
            " lost to watches, rollbacks and incremental backups"
        )
        if not invocation.dry_run:
            members = [one for one in view.voters if one.id in remaining and _is_serving(one)]
            compact = partial(_compact, client, members, revision, report)
            view = await rolling.step(view, "compact", compact)
    results: list[MemberResult] = []

    async def take_turn() -> None:
        results[-1] = await _defragment_member(rolling, view, results[-1], options)
        _report_result(results[-1], report)
        if remaining and results[-1].outcome == "done":
            await asyncio.sleep(options.wait_s)  # within the step, so that its check covers this

    while remaining:
        member = _next_member(view, remaining)
        remaining.remove(member.id)
        results.append(await _plan(invocation, member, options))
        if results[-1].outcome == "due" and not invocation.dry_run:
            view = await rolling.step(view, f"defragment {member.label}", take_turn, member.id)
        else:
            _report_result(results[-1], report)
        goes_on = options.continue_on_error and not results[-1].has_outgrown_quota
        if results[-1].outcome == "failed" and not goes_on:
            break
    if not compacts:
        _report_history(results, report)
    return await _finish(invocation, view, options, results)


# Preparation.


async def _members_at_endpoints(client: Client, options: DefragOptions) -> dict[str, int]:
    """Return the member ID at each endpoint, if the options select or check members by them."""
    ids = {}
    for endpoint in client.endpoints if not (options.cluster and options.check_cluster) else ():
        try:
            status = await client.maintenance.status(endpoint, timeout_s=REQUEST_TIMEOUT_S)
            ids[endpoint] = status.header.member_id
        except WireError as error:
            raise RefusedError(
                f"{endpoint} is unreachable: {reason_of(error)}", "repair it, or leave it out"
            ) from None
    return ids


def _select_members(
    view: ClusterView, options: DefragOptions, at_endpoints: Mapping[str, int]
) -> list[int]:
    """Return the IDs of the selected members, each once however many URLs it has."""

    def urls_of(member: MemberView) -> Sequence[str]:
        if options.cluster:
            return member.client_urls
        return [url for url, member_id in at_endpoints.items() if member_id == member.id]

    return [
        member.id
        for member in view.members
        if any(not (options.exclude_localhost and is_local(url)) for url in urls_of(member))
    ]


def is_local(url: str) -> bool:
    """Return whether a URL is a loopback address or a Unix socket."""
    target = parse_endpoint(url).target
    host = target.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or target.startswith("unix:")


def _problems(checked: Set[int] | None, view: ClusterView) -> list[str]:
    """Return the problems of the members in `checked` (None: all), ignoring NOSPACE."""
    if checked is not None:
        members = tuple(member for member in view.members if member.id in checked)
        alarms = tuple(alarm for alarm in view.alarms if alarm.memberID in checked)
        view = replace(view, members=members, alarms=alarms)
    return view.find_problems(nospace=False)


def _is_serving(member: MemberView) -> bool:
    """Return whether a member can answer a compaction. An unchecked one may be down or cut off."""
    return member.status is not None and bool(member.status.leader) and not member.read_error


async def _compact(
    client: Client, members: Sequence[MemberView], revision: int, report_progress: ProgressCallback
) -> None:
    """Compact up to `revision`, and wait until these members have deleted the old revisions."""
    with suppress(CompactedError):
        with suppress(DeadlineExceededError):  # the compaction continues, and is awaited below
            await client.kv.compact(revision, physical=True, timeout_s=COMPACT_CALL_S)
        report_progress(f"compacted up to revision {revision}")
    for member in members:
        await _wait_compacted(client, member, revision)


async def _wait_compacted(client: Client, member: MemberView, revision: int) -> None:
    """Repeat the physical compaction: a member rejects that once its own compactions have ended."""

    async def look() -> str | None:
        try:
            await single.kv.compact(revision, physical=True, timeout_s=COMPACT_CALL_S)
        except CompactedError:
            pass
        except WireError as error:
            if not (is_transient(error) or isinstance(error, DeadlineExceededError)):
                raise
            return describe(error)
        return None

    failure = f"nothing was defragmented, because {member.label} has not finished its compaction"
    async with member_client(client, member) as single:
        await poll_until(look, COMPACTED_S_MAX, failure)


# One member at a time.


def _next_member(view: ClusterView, remaining: Sequence[int]) -> MemberView:
    """Return the next member to defragment; the leader comes last."""
    members = [member for member in view.members if member.id in remaining]
    if not members:
        raise OperationError("the remaining members have been removed from the cluster")
    return min(members, key=lambda member: member.id == view.leader_id)


async def _plan(invocation: Invocation, member: MemberView, options: DefragOptions) -> MemberResult:
    """Return whether a member is `due`, or why not."""
    size = member.status.dbSize if member.status else 0
    result = partial(MemberResult, member=member, before_bytes=size, after_bytes=size)
    if member.status is None:
        return result(outcome="failed", reason=f"it is unreachable: {member.error}")
    if member.is_learner:
        reason = "it is a learner, and etcd defragments only voting members"
        return result(outcome="skipped", reason=reason)
    reported = await read_quota(invocation, member)
    if not options.rule.holds(sizes_of(member.status, options.quota_bytes or reported)):
        return result(outcome="skipped", reason="the rule does not match")
    is_large = (member.status.dbSizeInUse or size) > LARGE_BYTES
    if is_large and await implementation_of(invocation.client, member.endpoint) == STOCK:
        invocation.report_progress(
            f"warning: {member.label} runs stock etcd, which needs more memory and serves no"
            " requests while it is defragmented"
        )
    return result(outcome="due", quota_bytes=reported if reported > 0 else math.inf)


async def _defragment_member(
    rolling: RollingOperation, view: ClusterView, due: MemberResult, options: DefragOptions
) -> MemberResult:
    """Defragment a member, and return when it serves again.

    After a timeout the member carries on, so it is still awaited: two at once could cost the
    cluster its quorum.
    """
    member, client = due.member, rolling.invocation.client
    if options.move_leader and member.id == view.leader_id and len(view.voters) > 1:
        if not await rolling.move_leader(view, member):
            return replace(due, outcome="failed", reason="it is still the leader")
        await asyncio.sleep(options.wait_s)
        await rolling.wait(f"the cluster has not become healthy for {member.label}")
    rolling.invocation.report_progress(f"defragmenting {member.label} ({member.endpoint})")
    begin_s = monotonic()
    try:
        await client.maintenance.defragment(member.endpoint, timeout_s=options.timeout_s)
        await _wait_serving(client, member)
        took_s = monotonic() - begin_s
        after = await client.maintenance.status(member.endpoint)
    except DeadlineExceededError:
        await _wait_serving(client, member)
        reason = f"it took longer than {options.timeout_s:g} s; see --command-timeout"
        return replace(due, outcome="failed", reason=reason)
    except WireError as error:
        return replace(due, outcome="failed", reason=describe(error))
    done = replace(due, outcome="done", after_bytes=after.dbSize, took_s=took_s)
    if not done.has_outgrown_quota:
        return done
    reason = (
        f"its file has grown from {format_size(done.before_bytes)} to {format_size(after.dbSize)},"
        " beyond its quota, so no other member is defragmented; restart the members with"
        f" {quota_flag(after.dbSize)} or more"
    )
    return replace(done, outcome="failed", reason=reason)


async def _wait_serving(client: Client, member: MemberView) -> None:
    async def look() -> str | None:
        try:
            await single.kv.get(b"\0", serializable=True, count_only=True)
        except WireError as error:  # it responds, even if it rejects this user
            return describe(error) if isinstance(error, UnavailableError) else None
        return None

    async with member_client(client, member) as single:
        await poll_until(look, SETTLE_S_MAX, f"stopped, because {member.label} has not served")


def _report_result(turn: MemberResult, report_progress: ProgressCallback) -> None:
    label = f"{turn.member.label} ({turn.member.endpoint})"
    if turn.outcome == "done":
        sizes = f"{format_size(turn.before_bytes)} -> {format_size(turn.after_bytes)}"
        report_progress(f"defragmented {label}: {sizes} in {turn.took_s:.1f} s")
    else:
        report_progress(f"{turn.outcome} {label}" + (f": {turn.reason}" if turn.reason else ""))


# Afterwards.


def _report_history(results: Sequence[MemberResult], report_progress: ProgressCallback) -> None:
    """Say why a file has stayed large, after a run without a compaction."""
    if large := [
        result.member.label
        for result in results
        if result.outcome == "done"
        and result.after_bytes > max(NOTED_BYTES_MIN, result.before_bytes // 2)
    ]:
        report_progress(
            f"note: nothing was compacted, so any old revisions still take space in"
            f" {', '.join(large)}; --keep-revisions=N discards all but the last N, and"
            " --compaction all of them"
        )


async def _finish(
    invocation: Invocation, view: ClusterView, options: DefragOptions, results: list[MemberResult]
) -> Report:
    """Disarm NOSPACE if that was requested and every member is below the threshold."""
    count = len(view.nospace_alarms)
    report = Report(results=tuple(results), disarmed=0, alarms_left=count)
    if count and options.disarm and not invocation.dry_run:
        started = [member for member in view.members if member.name]
        limits = options.disarm_below, options.quota_bytes
        if error := await disarm_nospace(invocation, view, started, *limits):
            return replace(report, disarm_error=error)
        return replace(report, disarmed=count, alarms_left=0)
    if count and options.disarm:
        invocation.checks.not_checked("whether enough space is freed to disarm the NOSPACE alarm")
    elif count:
        invocation.report_progress(
            "the NOSPACE alarm is still active, and writes are rejected; see --auto-disalarm"
        )
    return report
