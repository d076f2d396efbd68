"""Selection of the member to back up, and comparison of a copy with the members' HashKV."""

import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

from kvorum.client import Client
from kvorum.datadir.hashkv import has_keys, hash_at
from kvorum.datadir.incremental import PointInTimeView
from kvorum.datadir.inputs import open_input
from kvorum.errors import CompactedError, WireError
from kvorum.ops.backup.catalog.position import Position, read_position
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import NO_QUORUM, ClusterView, MemberView, member_client
from kvorum.ops.verify.verdict import SAME, Verdict
from kvorum.proto.rpc_pb2 import CORRUPT, HashKVResponse, StatusResponse
from kvorum.proto.versions import Version

HASH_KV_SINCE = Version(3, 3)
"""Without it a backup cannot be verified."""


def corrupt_in(status: StatusResponse) -> set[int]:
    """Return the IDs whose CORRUPT alarm a status lists. Unlike Alarm, it needs no quorum."""
    return set(map(int, re.findall(r"memberID:(\d+)\s+alarm:CORRUPT", " ".join(status.errors))))


def corrupt_members(view: ClusterView) -> set[int]:
    """Return the IDs that have a CORRUPT alarm, also of members that are gone."""
    statuses = (member.status for member in view.members if member.status)
    alarmed = {alarm.memberID for alarm in view.alarms if alarm.alarm == CORRUPT}
    return alarmed.union(*map(corrupt_in, statuses))


def choose_members(view: ClusterView) -> list[MemberView]:
    """Return the members that can serve as a source, best first.

    The best is the most advanced follower without an alarm. Without quorum any member will do: that
    is when a backup matters most.

    Raises:
        OperationError: no member qualifies.
    """
    view.require_version("kvorum backup", HASH_KV_SINCE, "use `etcdctl snapshot save FILE`")
    reachable = [member for member in view.members if member.status is not None]
    if not reachable:
        raise OperationError("no member is reachable; check --endpoints")
    corrupt, alarmed = corrupt_members(view), {alarm.memberID for alarm in view.alarms}

    def rank(member: MemberView) -> tuple[bool, bool, bool, int]:
        return (
            member in view.healthy,
            member.id not in alarmed,
            member.id != view.leader_id,
            member.applied_index,
        )

    usable = [member for member in reachable if member.id not in corrupt]
    if not usable:
        raise OperationError(
            "every reachable member has a CORRUPT alarm, so nothing was backed up; `etcdctl "
            "snapshot save FILE` copies a member as it is"
        )
    return sorted(usable, key=rank, reverse=True)


async def current_members(
    client: Client, view: ClusterView, members: Sequence[MemberView]
) -> list[tuple[MemberView, Position]]:
    """Return those of `members` that serve a linearizable read, each with its position.

    The status does not tell: a member that names the leader may receive no entries, and the peers
    of one that seems alone may only be unreachable from here.
    """

    async def read(member: MemberView) -> list[tuple[MemberView, Position]]:
        async with member_client(client, member) as source:
            with suppress(*NO_QUORUM):
                return [(member, await read_position(source))]
        return []

    voters = [member for member in members if not member.is_learner]
    for _ in range(2 if view.has_quorum else 1):  # an election may fail the first round
        if current := list(chain.from_iterable(await asyncio.gather(*map(read, voters)))):
            return current
    return []


async def member_hash(member: Client, revision: int, compacted: int) -> HashKVResponse | None:
    """Return a member's hash at a revision; None if that has been compacted.

    `compacted` is the compaction revision of the copy that the hash is for. At the compaction
    revision itself a member rejects the request, or reports the hash from before the compaction,
    which covers rows that the copy lacks. If nothing was written since, the current hash serves
    instead.
    """
    with suppress(CompactedError):
        response = await member.maintenance.hash_kv(revision=revision, timeout_s=None)
        if response.compact_revision >= compacted:
            return response
    response = await member.maintenance.hash_kv(timeout_s=None)
    return response if response.header.revision == revision else None


async def fetch_hash(
    client: Client, member: MemberView, revision: int, compacted: int
) -> HashKVResponse | None:
    """Return the hash of a member that may lag; None if it is unreachable or has compacted it."""
    async with member_client(client, member) as one:
        with suppress(WireError):  # without quorum it may still have the revision
            await one.kv.get(b"\0", count_only=True)  # a linearizable read lets it catch up
        with suppress(WireError):
            return await member_hash(one, revision, compacted)
    return None


async def compare_hash(
    response: HashKVResponse | None, database: Path, changes: Path | None, revision: int
) -> Verdict:
    """Compare a snapshot plus `changes` with a member's hash."""
    if response is None:
        return Verdict.unknown(f"the member has no hash of revision {revision}")

    def compare() -> Verdict:
        with open_input(database) as base, PointInTimeView(base, changes, revision) as copy:
            if hash_at(copy, revision, response.compact_revision) == response.hash:
                return SAME
            if response.compact_revision > 0 and not has_keys(copy, revision):
                return Verdict.unknown("with no live key, the hash changes during a compaction")
            return Verdict.diverged(f"different keys at revision {revision}")

    return await asyncio.to_thread(compare)
