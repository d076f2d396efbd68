"""Defragmentation of a whole cluster, by rule: one member at a time, the leader last.

A member may not answer while it writes its database anew, so it must not be missed: the next one's
turn comes when all others are healthy again.

Source: the README of ahrtr/etcd-defrag for what its flags mean.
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
from kvorum.ops.cluster_status import ANSWER_S_MAX, ClusterView, MemberView, client_of, look
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError, RefusedError, Say
from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import NOSPACE, StatusResponse
from kvorum.proto.versions import Version
from kvorum.rules.defrag import USAGE_DISARMED, Rule, Sizes

QUOTA_BYTES_DEFAULT = 2 * 1024**3
"""Of a member that was started without --quota-backend-bytes."""
SETTLE_S_MAX = 120.0
"""So long a cluster may take to be well again after a member's turn."""
COMPACTED_S_MAX = 30.0
"""So long is waited for members to free what was compacted."""
SIZE_IN_USE_SINCE = Version(3, 4)
POLL_S = 0.25


@dataclass(frozen=True, kw_only=True)
class Wishes:
    """What is to be done; the names of the flags are in `kvorum.cli.kvorum.commands.defrag`."""

    rule: Rule
    cluster: bool = False
    """All members, not only those at the client's endpoints."""
    compaction: bool = True
    keep_revisions: int = 0
    """The compaction stays so many revisions behind the current one."""
    continue_on_error: bool = True
    quota_bytes: int | None = None
    """None: what the member tells."""
    dry_run: bool = False
    exclude_localhost: bool = False
    move_leader: bool = False
    wait_s: float = 0.0
    """Between two members, and after the leader was moved."""
    check_cluster: bool = True
    """Look first whether all members are well, not only those at the client's endpoints."""
    disarm: bool = False
    disarm_below: float = USAGE_DISARMED
    """Which part of the quota each member must be below for that."""
    timeout_s: float = 30.0
    """For one member."""


@dataclass(frozen=True, kw_only=True)
class Turn:
    """What became of one member."""

    member: MemberView
    outcome: str
    """`done`, `due` (of a dry run), `skipped` or `failed`."""
    reason: str = ""
    before_bytes: int
    after_bytes: int
    took_s: float = 0.0


@dataclass(frozen=True, kw_only=True)
class Report:
    """What became of all."""

    turns: tuple[Turn, ...]
    disarmed: int
    """Alarms that were taken back."""
    alarms_left: int
    """Of the kind NOSPACE."""

    @property
    def failed(self) -> tuple[Turn, ...]:
        return tuple(turn for turn in self.turns if turn.outcome == "failed")


async def defragment(client: Client, wishes: Wishes, say: Say) -> Report:
    """Defragment the members that the rule holds for.

    Raises:
        RefusedError: a member is unwell; nothing was changed.
        OperationError: the cluster did not become well after a member's turn.
        WireError: no endpoint answers.
    """
    view = await look(client)
    if re.search("dbSizeInUse|dbSizeFree", wishes.rule.text):
        view.require_version("this rule", SIZE_IN_USE_SINCE, "use dbSize or dbQuotaUsage")
    view.require_one_cluster()
    chosen = await _chosen(client, view, wishes)
    checked = None
    if not wishes.check_cluster:
        checked = {one.id for one in view.members if one.endpoint in client.endpoints}
    if problems := _problems(view, checked):
        raise RefusedError(
            f"a member does not serve while it is defragmented, and {problems[0]}",
            "Repair that first; `kvorum doctor` tells how.",
        )
    revision = view.revision - wishes.keep_revisions
    if chosen and wishes.compaction and revision > 0:
        would = "would " if wishes.dry_run else ""
        say(
            f"{would}compact up to revision {revision}; older revisions are lost to watches, "
            "rollbacks and incremental backups (see --keep-revisions and --compaction=false)"
        )
        if not wishes.dry_run:
            await _compact(client, revision, say)
    turns: list[Turn] = []
    left = [one.id for one in chosen]
    while left:
        view = await _well(client, checked, say)
        member = _next(view, left)
        left.remove(member.id)
        turns.append(await _turn(client, view, member, wishes, say))
        _tell(turns[-1], say)
        if turns[-1].outcome == "failed" and not wishes.continue_on_error:
            break
        if left and turns[-1].outcome == "done":
            await asyncio.sleep(wishes.wait_s)
    return await _finish(client, wishes, turns, say)


# Before


async def _chosen(client: Client, view: ClusterView, wishes: Wishes) -> list[MemberView]:
    """The members that are meant, each once, whatever number of URLs it has."""
    if wishes.cluster:
        return [
            one
            for one in view.members
            if one.name and not (wishes.exclude_localhost and all(map(is_local, one.client_urls)))
        ]
    ids: dict[int, None] = {}
    for endpoint in client.endpoints:
        if wishes.exclude_localhost and is_local(endpoint):
            continue
        try:
            told = await client.maintenance.status(endpoint, timeout_s=ANSWER_S_MAX)
            ids[told.header.member_id] = None
        except WireError as error:
            raise RefusedError(
                f"{endpoint} does not answer: {reason_of(error)}", "Repair it, or leave it out."
            ) from None
    return [one for one in view.members if one.id in ids]


def is_local(url: str) -> bool:
    """Whether a URL leads to the machine itself."""
    target = parse_endpoint(url).target
    host = target.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or target.startswith("unix:")


def _problems(view: ClusterView, checked: Set[int] | None) -> list[str]:
    """What is wrong with the members `checked` (None: the cluster), but for NOSPACE."""
    alarms = tuple(one for one in view.alarms if one.alarm != NOSPACE)
    if checked is None:
        return replace(view, alarms=alarms).check_well()
    # The other members may be out of reach from here, so each one's own word counts.
    problems = []
    for one in (one for one in view.members if one.id in checked):
        if one.status is None:
            problems.append(f"{one.label} does not answer: {one.error}")
        elif not one.status.leader:
            problems.append(f"{one.label} has no leader")
        problems += [
            f"{one.label} has raised the alarm {alarm_name(alarm.alarm)}"
            for alarm in alarms
            if alarm.memberID == one.id
        ]
    return problems


async def _compact(client: Client, revision: int, say: Say) -> None:
    """Let go of old revisions, and wait until their room is free."""
    try:
        await client.kv.compact(revision, physical=True, timeout_s=COMPACTED_S_MAX)
    except CompactedError:
        return
    except DeadlineExceededError:
        pass  # it goes on by itself, and is waited for below
    say(f"compacted up to revision {revision}")
    give_up = monotonic() + COMPACTED_S_MAX
    before = math.inf
    while monotonic() < give_up:
        statuses = [one.status for one in (await look(client)).members if one.status]
        in_use = sum(one.dbSizeInUse for one in statuses)
        if in_use >= before:
            return
        before = in_use
        await asyncio.sleep(POLL_S)


# One member after the other


async def _well(client: Client, checked: Set[int] | None, say: Say) -> ClusterView:
    """The cluster, once nobody would miss the next member."""
    give_up, told = monotonic() + SETTLE_S_MAX, False
    while True:
        view = await look(client)
        problems = _problems(view, checked)
        if not problems:
            return view
        if monotonic() > give_up:
            raise OperationError(
                f"stopped, for the cluster is not well: {problems[0]}. "
                "The members that are left keep their database as it is; run this again later"
            )
        if not told:
            say(f"waiting, for {problems[0]}")
            told = True
        await asyncio.sleep(POLL_S)


def _next(view: ClusterView, left: Sequence[int]) -> MemberView:
    """Whose turn it is: anybody's but the leader's, as long as there is somebody else."""
    members = [one for one in view.members if one.id in left]
    if not members:
        raise OperationError("the members that were left have been removed from the cluster")
    return min(members, key=lambda one: one.id == view.leader_id)


async def _turn(
    client: Client, view: ClusterView, member: MemberView, wishes: Wishes, say: Say
) -> Turn:
    status = member.status
    size = status.dbSize if status else 0

    def ended(outcome: str, reason: str = "") -> Turn:
        return Turn(
            member=member, outcome=outcome, reason=reason, before_bytes=size, after_bytes=size
        )

    if status is None:
        return ended("failed", f"it does not answer: {member.error}")
    if member.is_learner:
        return ended("skipped", "it is a learner, and etcd defragments only voting members")
    if not wishes.rule.holds(sizes_of(status, wishes.quota_bytes)):
        return ended("skipped", "the rule does not hold")
    if wishes.dry_run:
        return ended("due")
    try:
        if wishes.move_leader and member.id == view.leader_id and len(view.healthy) > 1:
            await _move_leader(client, view, member, say)
            await asyncio.sleep(wishes.wait_s)
        say(f"defragmenting {member.label} ({member.endpoint})")
        begin_s = monotonic()
        await _defragment_one(client, member, wishes.timeout_s)
        took_s = monotonic() - begin_s
        after = await client.maintenance.status(member.endpoint)
    except DeadlineExceededError:
        return ended("failed", f"it took longer than {wishes.timeout_s:g} s; see --command-timeout")
    except WireError as error:
        return ended("failed", describe(error))
    return replace(ended("done"), after_bytes=after.dbSize, took_s=took_s)


def sizes_of(status: StatusResponse, quota_bytes: int | None = None) -> Sizes:
    """What a rule looks at. Members tell their quota from 3.6 on."""
    told = quota_bytes if quota_bytes is not None else status.dbSizeQuota
    quota = math.inf if told < 0 else told or QUOTA_BYTES_DEFAULT
    return Sizes(size=status.dbSize, in_use=status.dbSizeInUse, quota=quota)


async def _defragment_one(client: Client, member: MemberView, timeout_s: float) -> None:
    """Defragment a member; returns when it serves again.

    When the time is over the member goes on all the same, so it is waited for before the error is
    passed on: two at once could cost the cluster its majority.
    """
    async with client_of(client, member) as alone:
        try:
            await alone.maintenance.defragment(timeout_s=timeout_s)
        except DeadlineExceededError:
            await _wait_serving(alone, member)
            raise
        await _wait_serving(alone, member)


async def _wait_serving(alone: Client, member: MemberView) -> None:
    give_up = monotonic() + SETTLE_S_MAX
    while True:
        try:
            await alone.kv.get(b"\0", serializable=True, count_only=True)
        except UnavailableError as error:
            if monotonic() > give_up:
                raise OperationError(
                    f"stopped, for {member.label} does not serve again: {describe(error)}"
                ) from None
            await asyncio.sleep(POLL_S)
        except WireError:
            return  # it answers, even if not to this user
        else:
            return


async def _move_leader(client: Client, view: ClusterView, leader: MemberView, say: Say) -> None:
    """Have the member lead that is furthest; returns when a majority knows."""
    others = [one for one in view.healthy if one.id != leader.id]
    target = max(others, key=lambda one: one.applied_index)
    await client.maintenance.move_leader(target.id, leader.endpoint)
    give_up = monotonic() + SETTLE_S_MAX
    while (await look(client)).leader_id in {0, leader.id}:
        if monotonic() > give_up:
            raise OperationError(f"{leader.label} goes on leading, and is not defragmented")
        await asyncio.sleep(POLL_S)
    say(f"{target.label} leads now, in place of {leader.label}")


def _tell(turn: Turn, say: Say) -> None:
    label = f"{turn.member.label} ({turn.member.endpoint})"
    if turn.outcome == "done":
        sizes = f"{format_size(turn.before_bytes)} -> {format_size(turn.after_bytes)}"
        say(f"defragmented {label}: {sizes} in {turn.took_s:.1f} s")
    else:
        say(f"{turn.outcome} {label}" + (f": {turn.reason}" if turn.reason else ""))


# After


async def _finish(client: Client, wishes: Wishes, turns: list[Turn], say: Say) -> Report:
    """Take back the alarm of a full database, if that is wanted and no database is full."""
    view = await look(client)
    full = [one for one in view.alarms if one.alarm == NOSPACE]
    disarmed = 0
    if full and wishes.disarm and not wishes.dry_run:
        statuses = [one.status for one in view.members if one.name]
        if all(
            one is not None and sizes_of(one, wishes.quota_bytes).usage < wishes.disarm_below
            for one in statuses
        ):
            for one in full:
                await client.maintenance.disarm(one.memberID, NOSPACE)
                disarmed += 1
            say("the alarm NOSPACE is taken back: the cluster takes writes again")
        else:
            say(f"the alarm NOSPACE stays: not all members are below {wishes.disarm_below:.0%}")
    elif full:
        say("the alarm NOSPACE is still raised, and writes are refused; see --auto-disalarm")
    return Report(turns=tuple(turns), disarmed=disarmed, alarms_left=len(full) - disarmed)
