"""Whether the members of a cluster hold the same data."""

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
from kvorum.ops.cluster_status import MemberView, client_of
from kvorum.ops.keys.reader import read
from kvorum.proto.ranges import EVERYTHING_AFTER

ATTEMPTS: Final = 4
PAUSE_S: Final = 0.5
"""Before the second attempt; it grows with each."""


@dataclass(frozen=True, slots=True)
class Hashes:
    """A hash of the keys of each member, all at one revision."""

    by_member: dict[int, int] = field(default_factory=dict)
    problem: str = ""
    """Why there are none that could be compared."""
    method: str = "HashKV"

    @property
    def differ(self) -> bool:
        return len(set(self.by_member.values())) > 1


async def compare_members(client: Client, members: Iterable[MemberView], s_max: float) -> Hashes:
    """Hash every voting member at the newest revision that all of them have.

    Hashes that differ are asked for again: a member may not be done with a compaction, or there may
    have been one between the answers.
    """
    asked = [one for one in members if not one.is_learner]
    found = Hashes(problem="the members were compacted while they were asked")
    for attempt in range(ATTEMPTS):
        await asyncio.sleep(attempt * PAUSE_S)
        try:
            found = await _hashes(client, asked, s_max) or found
        except CompactedError:
            continue
        except WireError as error:
            return Hashes(problem=describe(error))
        if not (found.problem or found.differ):
            break
    return found


async def _hashes(client: Client, members: Sequence[MemberView], s_max: float) -> Hashes | None:
    call = client.maintenance
    statuses = [await call.status(one.endpoint) for one in members]
    revision = min((one.header.revision for one in statuses), default=0)
    try:
        answers = await asyncio.gather(
            *(call.hash_kv(one.endpoint, revision=revision, timeout_s=s_max) for one in members)
        )
    except WireError as error:
        # 3.2 has no HashKV; until 3.5.16 there is none at the compaction revision.
        if not isinstance(error, CompactedError) and status_of(error) != Code.UNIMPLEMENTED:
            raise
        return await _range_hashes(client, members)
    if len({one.compact_revision for one in answers}) > 1:
        return None
    return Hashes({one.id: answer.hash for one, answer in zip(members, answers, strict=True)})


async def _range_hashes(client: Client, members: Sequence[MemberView]) -> Hashes:
    # The revisions of linearizable reads never decrease, unless the members have diverged.
    revisions = [await _revision(client, one) for one in (*members, *members)]
    if any(later < earlier for earlier, later in pairwise(revisions)):
        last = revisions[len(members) :]
        return Hashes({one.id: at for one, at in zip(members, last, strict=True)}, method="Range")
    hashes = {one.id: await _range_hash(client, one, revisions[-1]) for one in members}
    return Hashes(hashes, method="Range")


async def _revision(client: Client, member: MemberView) -> int:
    async with client_of(client, member) as alone:
        return (await alone.kv.get(b"\0", count_only=True)).header.revision


async def _range_hash(client: Client, member: MemberView, revision: int) -> int:
    value = 0
    async with (
        client_of(client, member) as alone,
        aclosing(read(alone, (b"\0", EVERYTHING_AFTER), revision)) as keys,
    ):
        async for one in keys:
            value = zlib.crc32(one.SerializeToString(), value)
    return value
