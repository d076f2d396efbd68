"""The data consistency check: compares the members' revisions, hashes and auth revisions."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kvorum.client import Client
from kvorum.errors import Code, CompactedError, WireError, status_of
from kvorum.ops.cluster_status import ClusterView, MemberView, member_client
from kvorum.ops.connection_errors import is_auth_error, reason_of
from kvorum.ops.keys.reader import read
from kvorum.ops.member_reads import read_auth_revision, read_revision
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.versions import Version, parse_version

ATTEMPTS: Final = 4
PAUSE_S: Final = 0.5
"""The delay before the second attempt; it grows with each further one."""
READ_S_MAX: Final = 10.0
AUTH_STATUS_SINCE: Final = Version(3, 5)
HASH_KV_SINCE: Final = Version(3, 3)
HASH_KV: Final = "HashKV"
RANGE: Final = "Range"


@dataclass(frozen=True, slots=True)
class Hashes:
    """Each member's hash of the keyspace at one revision, or the first value that differs."""

    by_member: dict[int, int] = field(default_factory=dict)
    problem: str = ""
    """Why the members could not be compared; empty if they could."""
    method: str = HASH_KV
    """What `by_member` holds: a hash by `HASH_KV` or `RANGE`, or one of the revisions."""
    revision: int = 0
    compact_revision: int = 0
    """Known only with `HASH_KV`."""
    auth_revision: int = 0
    """0 if it is unknown."""

    @property
    def differ(self) -> bool:
        return len(set(self.by_member.values())) > 1


def has_auth_status(view: ClusterView) -> bool:
    """Return whether every member is known to be able to apply an AuthStatus entry."""
    return all(
        member.status is not None
        and parse_version(member.status.version).cluster >= AUTH_STATUS_SINCE
        and not member.status.downgradeInfo.targetVersion.startswith("3.4")
        for member in view.members
    )


async def compare_members(
    client: Client, members: Iterable[MemberView], s_max: float, *, auth: bool = False
) -> Hashes:
    """Compare the voting members at the revision of a linearizable read.

    A mismatch is retried: a member may still be compacting, or a compaction may have come between
    two responses. Pass `auth`, if `has_auth_status`, to compare the auth revisions too.
    """
    voters = [member for member in members if not member.is_learner]
    if not voters:
        return Hashes(problem="no voting member is healthy")
    hashes = Hashes()
    for attempt in range(ATTEMPTS):
        await asyncio.sleep(attempt * PAUSE_S)
        try:
            before, hashes = hashes, await _compare(client, voters, s_max, auth=auth)
        except WireError as error:
            hashes = Hashes(problem=reason_of(error))
            if is_auth_error(error) or status_of(error) == Code.DEADLINE_EXCEEDED:
                return hashes
        else:
            if not hashes.differ or (hashes == before and hashes.method != HASH_KV):
                return hashes
    if hashes.method == "compact revision":  # and not the same ones twice
        return Hashes(problem="a compaction ran during every attempt")
    return hashes


async def _compare(
    client: Client, members: Sequence[MemberView], s_max: float, *, auth: bool
) -> Hashes:
    revision, older = await _newest(members, partial(read_revision, client, timeout_s=READ_S_MAX))
    if older:
        return _mismatch(older, "revision")
    auth_revision = 0
    if auth:
        read_one = partial(read_auth_revision, client, timeout_s=READ_S_MAX)
        auth_revision, older = await _newest(members, read_one)
        if older:
            return _mismatch(older, "auth revision")
    # Also where Kvorum emulates that version: stock must be able to repeat the hash.
    versions = (parse_version(one.status.version).cluster for one in members if one.status)
    method = RANGE if any(version < HASH_KV_SINCE for version in versions) else HASH_KV
    try:
        pairs = await hash_members(client, members, revision, method, s_max)
    except WireError as error:
        # Until 3.5.16 there is no HashKV at the compaction revision.
        if not isinstance(error, CompactedError) and status_of(error) != Code.UNIMPLEMENTED:
            raise
        method = RANGE
        pairs = await hash_members(client, members, revision, method, s_max)
    compacted = {member_id: compact for member_id, (_, compact) in pairs.items()}
    if len(set(compacted.values())) > 1:
        return Hashes(compacted, method="compact revision")
    hashes = {member_id: value for member_id, (value, _) in pairs.items()}
    return Hashes(hashes, "", method, revision, compacted[members[0].id], auth_revision)


def _mismatch(values: dict[int, int], counter: str) -> Hashes:
    went_back = len(set(values.values())) == 1
    return Hashes(values, f"the {counter} went back during the check" * went_back, counter)


async def _newest(
    members: Sequence[MemberView], read_one: Callable[[str], Awaitable[int]]
) -> tuple[int, dict[int, int]]:
    """Return a counter's highest value; and all values, if a later read returns a lower one."""
    newest = max(await asyncio.gather(*(read_one(member.endpoint) for member in members)))
    later = await asyncio.gather(*(read_one(member.endpoint) for member in members))
    if min(later) >= newest:
        return newest, {}
    # Clamped, so that a write between two responses makes no further member differ.
    values = {member.id: min(at, newest) for member, at in zip(members, later, strict=True)}
    return newest, values


async def hash_members(
    client: Client, members: Sequence[MemberView], revision: int, method: str, s_max: float
) -> dict[int, tuple[int, int]]:
    """Return each member's hash at `revision`, and its compact revision (0 with `RANGE`)."""

    async def hash_one(member: MemberView) -> tuple[int, int]:
        if method == RANGE:
            return await _range_hash(client, member, revision), 0
        call = client.maintenance.hash_kv
        response = await call(member.endpoint, revision=revision, timeout_s=s_max)
        return response.hash, max(response.compact_revision, 0)

    results = await asyncio.gather(*map(hash_one, members))
    return {member.id: result for member, result in zip(members, results, strict=True)}


async def _range_hash(client: Client, member: MemberView, revision: int) -> int:
    value = 0
    async with (
        member_client(client, member) as single,
        aclosing(read(single, (b"\0", EVERYTHING_AFTER), revision)) as keys,
    ):
        async for key in keys:
            value = zlib.crc32(key.SerializeToString(), value)
    return value
