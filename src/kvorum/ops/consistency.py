"""The data consistency check: compares the members' hashes at one revision."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from kvorum.client import Client, describe
from kvorum.errors import Code, CompactedError, WireError, status_of
from kvorum.ops.cluster_status import MemberView, member_client
from kvorum.ops.keys.reader import read
from kvorum.proto.ranges import EVERYTHING_AFTER

ATTEMPTS: Final = 4
PAUSE_S: Final = 0.5
"""The delay before the second attempt; it grows with each further one."""


@dataclass(frozen=True, slots=True)
class Hashes:
    """Each member's hash of the keyspace, all at the same revision."""

    by_member: dict[int, int] = field(default_factory=dict)
    problem: str = ""
    """Why the hashes could not be compared; empty if they could."""
    method: str = "HashKV"

    @property
    def differ(self) -> bool:
        return len(set(self.by_member.values())) > 1


async def compare_members(client: Client, members: Iterable[MemberView], s_max: float) -> Hashes:
    """Hash every voting member at the latest revision that all of them have.

    A mismatch is retried: a member may still be compacting, or a compaction may have come between
    two responses.
    """
    voters = [member for member in members if not member.is_learner]
    hashes = Hashes(problem="a compaction ran during every attempt")
    for attempt in range(ATTEMPTS):
        await asyncio.sleep(attempt * PAUSE_S)
        try:
            hashes = await _hashes(client, voters, s_max) or hashes
        except CompactedError:
            continue
        except WireError as error:
            return Hashes(problem=describe(error))
        if not (hashes.problem or hashes.differ):
            break
    return hashes


async def _hashes(client: Client, members: Sequence[MemberView], s_max: float) -> Hashes | None:
    call = client.maintenance
    statuses = [await call.status(member.endpoint) for member in members]
    revision = min((status.header.revision for status in statuses), default=0)
    try:
        responses = await asyncio.gather(
            *(
                call.hash_kv(member.endpoint, revision=revision, timeout_s=s_max)
                for member in members
            )
        )
    except WireError as error:
        # 3.2 has no HashKV; until 3.5.16 there is none at the compaction revision.
        if not isinstance(error, CompactedError) and status_of(error) != Code.UNIMPLEMENTED:
            raise
        return await _range_hashes(client, members)
    if len({response.compact_revision for response in responses}) > 1:
        return None
    return Hashes(
        {member.id: response.hash for member, response in zip(members, responses, strict=True)}
    )


async def _range_hashes(client: Client, members: Sequence[MemberView]) -> Hashes:
    # The revisions of linearizable reads never decrease, unless the members have diverged.
    revisions = [await _revision(client, member) for member in (*members, *members)]
    if any(later < earlier for earlier, later in pairwise(revisions)):
        last = revisions[len(members) :]
        return Hashes(
            {member.id: at for member, at in zip(members, last, strict=True)}, method="Range"
        )
    hashes = {member.id: await _range_hash(client, member, revisions[-1]) for member in members}
    return Hashes(hashes, method="Range")


async def _revision(client: Client, member: MemberView) -> int:
    async with member_client(client, member) as single:
        return (await single.kv.get(b"\0", count_only=True)).header.revision


async def _range_hash(client: Client, member: MemberView, revision: int) -> int:
    value = 0
    async with (
        member_client(client, member) as single,
        aclosing(read(single, (b"\0", EVERYTHING_AFTER), revision)) as keys,
    ):
        async for key in keys:
            value = zlib.crc32(key.SerializeToString(), value)
    return value
