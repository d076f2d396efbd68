"""Samples requests for a few seconds to find the hottest keys, prefixes and clients.

Kvorum members report these themselves. If the cluster has a stock etcd member, a watch is used
instead, which sees only writes and not their clients.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import Code, WireError, status_of
from kvorum.ops.keys.names import format_key
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import fetch_cluster_status, member_client
from kvorum.proto.insight_pb2 import BusiestResponse, Busy
from kvorum.proto.ranges import prefix_range
from kvorum.rules.load import load_of

NAMES_PER_MEMBER = 1_000
"""Requested per member: enough to include what is hot only in the sum over all members."""
NAMES_MAX = 100_000


@dataclass(frozen=True, slots=True)
class RequestCounts:
    """The request counts of one key, prefix or client."""

    name: bytes
    reads: int
    writes: int
    size_bytes: int
    """Of the requests and their responses."""

    def to_json(self) -> dict[str, str | int]:
        counts = {"reads": self.reads, "writes": self.writes, "bytes": self.size_bytes}
        return {"name": format_key(self.name), **counts}


@dataclass(frozen=True, slots=True)
class Busiest:
    """Estimated request counts, the highest load first."""

    keys: tuple[RequestCounts, ...]
    prefixes: tuple[RequestCounts, ...]
    clients: tuple[RequestCounts, ...]
    writes_only: bool
    """Some member is not Kvorum, so reads and clients are unknown."""


async def find_busiest(client: Client, prefix: bytes, seconds: float) -> Busiest:
    """Sample requests for `seconds`.

    Raises:
        RefusedError: no member is reachable.
        WireError: the user lacks permission.
    """
    members = [
        member
        for member in (await fetch_cluster_status(client)).members
        if member.status is not None
    ]
    if not members:
        raise RefusedError("no member is reachable", "see `kvorum doctor`")
    requests = (
        member_client(client, member).maintenance.busiest(seconds, prefix, limit=NAMES_PER_MEMBER)
        for member in members
    )
    results = await asyncio.gather(*requests, return_exceptions=True)
    responses: list[BusiestResponse] = []
    for result in results:
        if isinstance(result, WireError) and status_of(result) == Code.UNIMPLEMENTED:
            return await _watch_writes(client, prefix, seconds)
        if isinstance(result, BaseException):
            raise result
        responses.append(result)
    return Busiest(
        keys=_merge_counts(response.keys for response in responses),
        prefixes=_merge_counts(response.folders for response in responses),
        clients=_merge_counts(response.clients for response in responses),
        writes_only=False,
    )


async def _watch_writes(client: Client, prefix: bytes, seconds: float) -> Busiest:
    counts: defaultdict[bytes, list[int]] = defaultdict(lambda: [0, 0])  # writes, bytes
    async with client.watch(*prefix_range(prefix)) as watcher:
        await watcher.wait_created()
        try:
            async with asyncio.timeout(seconds):
                async for response in watcher:
                    for event in response.events:
                        if event.kv.key in counts or len(counts) < NAMES_MAX:
                            counts[event.kv.key][0] += 1
                            counts[event.kv.key][1] += len(event.kv.key) + len(event.kv.value)
        except TimeoutError:
            pass
    keys = [Busy(name=key, writes=n, size_bytes=size) for key, (n, size) in counts.items()]
    prefixes = [
        Busy(
            name=key.name[: key.name.rfind(b"/") + 1], writes=key.writes, size_bytes=key.size_bytes
        )
        for key in keys
    ]
    return Busiest(_merge_counts([keys]), _merge_counts([prefixes]), clients=(), writes_only=True)


def _merge_counts(results: Iterable[Sequence[Busy]]) -> tuple[RequestCounts, ...]:
    sums: defaultdict[bytes, list[int]] = defaultdict(lambda: [0, 0, 0])
    for result in results:
        for busy in result:
            counts = sums[busy.name]
            counts[0] += busy.reads
            counts[1] += busy.writes
            counts[2] += busy.size_bytes
    ranked = sorted(sums.items(), key=lambda item: (-load_of(*item[1]), item[0]))
    return tuple(RequestCounts(name, *counts) for name, counts in ranked)
