"""Which keys, folders and clients are busiest, by looking on for some seconds.

Members of Kvorum tell it. Stock members cannot, so with one of them in the cluster only the writes
are seen: by a watch, which does not know who writes.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import Code, WireError, status_of
from kvorum.ops.cluster_status import client_of, look
from kvorum.ops.errors import RefusedError
from kvorum.proto.insight_pb2 import BusiestResponse, Busy
from kvorum.proto.ranges import prefix_range

NAMES_ASKED = 1_000
"""Of each member, so that what is busy on all of them together is among them."""
NAMES_MAX = 100_000


@dataclass(frozen=True, slots=True)
class Found:
    """Reads and writes of one name."""

    name: bytes
    reads: int
    writes: int


@dataclass(frozen=True, slots=True)
class Busiest:
    """The busiest first; estimates."""

    keys: tuple[Found, ...]
    folders: tuple[Found, ...]
    clients: tuple[Found, ...]
    writes_only: bool
    """Some member is none of Kvorum: reads and clients are not known."""


async def find_busiest(client: Client, prefix: bytes, seconds: float) -> Busiest:
    """Look on for some seconds.

    Raises:
        RefusedError: no member answers.
        WireError: this user may not ask.
    """
    members = [one for one in (await look(client)).members if one.status is not None]
    if not members:
        raise RefusedError("no member answers", "`kvorum doctor` tells why.")
    asked = (
        client_of(client, one).maintenance.busiest(seconds, prefix, limit=NAMES_ASKED)
        for one in members
    )
    answers = await asyncio.gather(*asked, return_exceptions=True)
    told: list[BusiestResponse] = []
    for answer in answers:
        if isinstance(answer, WireError) and status_of(answer) == Code.UNIMPLEMENTED:
            return await _writes(client, prefix, seconds)
        if isinstance(answer, BaseException):
            raise answer
        told.append(answer)
    return Busiest(
        keys=_together(one.keys for one in told),
        folders=_together(one.folders for one in told),
        clients=_together(one.clients for one in told),
        writes_only=False,
    )


async def _writes(client: Client, prefix: bytes, seconds: float) -> Busiest:
    """What a watch sees."""
    counts: defaultdict[bytes, int] = defaultdict(int)
    async with client.watch(*prefix_range(prefix)) as watcher:
        await watcher.wait_created()
        try:
            async with asyncio.timeout(seconds):
                async for response in watcher:
                    for event in response.events:
                        if event.kv.key in counts or len(counts) < NAMES_MAX:
                            counts[event.kv.key] += 1
        except TimeoutError:
            pass
    keys = [Busy(name=key, writes=count) for key, count in counts.items()]
    folders = [Busy(name=one.name[: one.name.rfind(b"/") + 1], writes=one.writes) for one in keys]
    return Busiest(_together([keys]), _together([folders]), (), writes_only=True)


def _together(answers: Iterable[Sequence[Busy]]) -> tuple[Found, ...]:
    sums: defaultdict[bytes, list[int]] = defaultdict(lambda: [0, 0])
    for answer in answers:
        for one in answer:
            counts = sums[one.name]
            counts[0] += one.reads
            counts[1] += one.writes
    found = [Found(name, reads, writes) for name, (reads, writes) in sums.items()]
    return tuple(sorted(found, key=lambda one: (-one.reads - one.writes, one.name)))
