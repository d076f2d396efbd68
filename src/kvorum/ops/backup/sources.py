"""Which members a backup is read from, and the comparison of a copy with their hashes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

from kvorum.client import Client
from kvorum.datadir.hashkv import has_keys, hash_at
from kvorum.datadir.incremental import Continued
from kvorum.datadir.inputs import open_input
from kvorum.errors import CompactedError, WireError
from kvorum.ops.cluster_status import ClusterView, MemberView, client_of
from kvorum.ops.errors import OperationError
from kvorum.proto.rpc_pb2 import CORRUPT, HashKVResponse, StatusResponse
from kvorum.proto.versions import Version

HASH_KV_SINCE = Version(3, 3)
"""Without it a backup cannot be verified."""


def names_as_corrupt(status: StatusResponse, member_id: int) -> bool:
    """Whether a status lists a CORRUPT alarm for a member. Unlike Alarm, it needs no quorum."""
    return any(f"memberID:{member_id} alarm:CORRUPT" in error for error in status.errors)


def is_corrupt(view: ClusterView) -> bool:
    """Whether CORRUPT is raised for any member."""
    errors = (error for one in view.members if one.status for error in one.status.errors)
    return any(one.alarm == CORRUPT for one in view.alarms) or "CORRUPT" in "".join(errors)


def choose_members(view: ClusterView) -> list[MemberView]:
    """Return the members that may be a source, best first.

    The best is the most advanced follower that no alarm names. Without a quorum any member will
    do: a backup is wanted then more than ever.

    Raises:
        OperationError: there is none.
    """
    view.require_version("kvorum backup", HASH_KV_SINCE, "use `etcdctl snapshot save`")
    statuses = [one.status for one in view.members if one.status is not None]
    if not statuses:
        raise OperationError("no member answers; check --endpoints")
    corrupt = {one.memberID for one in view.alarms if one.alarm == CORRUPT}
    corrupt |= {one.id for one in view.members for at in statuses if names_as_corrupt(at, one.id)}
    alarmed = {one.memberID for one in view.alarms}

    def worth(member: MemberView) -> tuple[bool, bool, bool, int]:
        return (
            member in view.healthy,
            member.id not in alarmed,
            member.id != view.leader_id,
            member.applied_index,
        )

    usable = [one for one in view.members if one.status is not None and one.id not in corrupt]
    if not usable:
        raise OperationError(
            "CORRUPT is raised for every member that answers, so nothing was backed up;"
            " `etcdctl snapshot save` copies a member as it is"
        )
    return sorted(usable, key=worth, reverse=True)


async def member_hash(member: Client, revision: int, compacted: int) -> HashKVResponse | None:
    """Return a member's hash at a revision; None if that was compacted.

    `compacted` is the compaction revision of the copy that the hash is for. At the revision of a
    compaction itself a member refuses to answer, or reports the hash from before it, of rows that
    the copy lacks. But if nothing was written since, that is the present.
    """
    with suppress(CompactedError):
        told = await member.maintenance.hash_kv(revision=revision, timeout_s=None)
        if told.compact_revision >= compacted:
            return told
    told = await member.maintenance.hash_kv(timeout_s=None)
    return told if told.header.revision == revision else None


async def hash_of(
    client: Client, member: MemberView, revision: int, compacted: int
) -> HashKVResponse | None:
    """As `member_hash`, of a member that may lag; None also if it does not answer."""
    async with client_of(client, member) as one:
        with suppress(WireError):  # without a quorum it may have the revision all the same
            await one.kv.get(b"\0", count_only=True)
        with suppress(WireError):
            return await member_hash(one, revision, compacted)
    return None


async def matches(
    told: HashKVResponse | None, database: Path, changes: Path | None, revision: int
) -> bool | None:
    """Whether a copy, continued by changes, has a member's hash. None: that cannot be told."""
    if told is None:
        return None

    def compare() -> bool | None:
        with open_input(database) as base, Continued(base, changes, revision) as copy:
            if hash_at(copy, revision, told.compact_revision) == told.hash:
                return True
            # With no key alive, the hash is that of what a compaction has not removed yet.
            return None if told.compact_revision > 0 and not has_keys(copy, revision) else False

    return await asyncio.to_thread(compare)
