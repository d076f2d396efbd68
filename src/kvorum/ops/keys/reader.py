"""Reads keys as they are at a revision, and what happened to them since. Nothing is held whole."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from time import monotonic

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.cluster_status import look
from kvorum.ops.errors import OperationError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER

PAGE_KEYS_FIRST = 50
PAGE_KEYS_MAX = 5_000
PAGE_BYTES = 1024 * 1024
"""About so much is asked for at once. Values may be large, which is known only afterwards."""
PROGRESS_S = 0.5
"""How often a member is asked whether it has told everything."""
SILENCE_S_MAX = 60.0
"""A member that tells nothing for so long will not."""
FIRST_REVISION = 1
"""Of a store that nobody has written to."""

_VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)")

Range = tuple[bytes, bytes]
"""A key and the `range_end` that goes with it; see `kvorum.proto.ranges`."""


async def read(
    client: Client, keys: Range, revision: int = 0, *, keys_only: bool = False
) -> AsyncGenerator[KeyValue, None]:
    """The keys of a range in their order.

    Args:
        client: of the cluster.
        keys: which ones.
        revision: as they were then. 0: as they are, each page by itself.
        keys_only: leave the values out.

    Raises:
        CompactedError: the revision is gone, perhaps since the last page.
    """
    key, end = keys
    count = PAGE_KEYS_FIRST
    while True:
        page = await client.kv.get(key, end, revision=revision, limit=count, keys_only=keys_only)
        for one in page.kvs:
            yield one
        if not page.more:
            return
        key = page.kvs[-1].key + b"\0"
        size = max(1, page.ByteSize() // len(page.kvs))
        count = max(1, min(PAGE_BYTES // size, 4 * count, PAGE_KEYS_MAX))


async def oldest_revision(client: Client, keys: Range) -> int:
    """The first revision that the cluster still has."""
    key = keys[0]
    if await _has_revision(client, key, FIRST_REVISION):
        return FIRST_REVISION
    # A watch would tell the number, but stock 3.2 does not cancel one whose revision is compacted.
    compacted, kept = FIRST_REVISION, (await client.kv.get(key, count_only=True)).header.revision
    while kept - compacted > 1:
        middle = (compacted + kept) // 2
        if await _has_revision(client, key, middle):
            kept = middle
        else:
            compacted = middle
    return kept


async def _has_revision(client: Client, key: bytes, revision: int) -> bool:
    try:
        await client.kv.get(key, revision=revision, count_only=True)
    except CompactedError:
        return False
    return True


async def changes(
    client: Client, keys: Range, since: int, until: int, *, ends_there: bool = False
) -> AsyncGenerator[Event, None]:
    """What happened to a range after the revision `since`, up to `until`, in order.

    Args:
        client: of the cluster.
        keys: the range.
        since: where to begin, not included.
        until: where to end, included.
        ends_there: it is known that one of these keys was changed in the revision `until`.

    Raises:
        CompactedError: the members no longer know.
        OperationError: they say nothing more.
    """
    if since >= until:
        return
    # A change of `until` itself may be of another key, so the member must say that it has told all.
    # Older members say so too early; a watch of everything is sure to see that change.
    progress = not ends_there and await _tells_progress(client)
    watched = keys if progress or ends_there else (EVERYTHING_AFTER, EVERYTHING_AFTER)
    heard_s = monotonic()
    async with client.watch(*watched, start_revision=since + 1) as watcher:
        await watcher.wait_created()
        while True:
            try:
                response = await asyncio.wait_for(anext(watcher), PROGRESS_S)
            except TimeoutError:
                if monotonic() - heard_s > SILENCE_S_MAX:
                    raise OperationError(f"no member tells what changed up to {until}") from None
                if progress:
                    watcher.request_progress()
                continue
            for event in response.events:
                if event.kv.mod_revision > until:
                    return
                if is_in(event.kv.key, keys):
                    yield event
            heard_s = monotonic()
            reached = (
                response.events[-1].kv.mod_revision
                if response.events
                else response.header.revision
                if progress
                else 0
            )
            if reached >= until:
                return


def is_in(key: bytes, keys: Range) -> bool:
    first, end = keys
    if not end:
        return key == first
    return key >= first and (end == EVERYTHING_AFTER or key < end)


async def _tells_progress(client: Client) -> bool:
    """Whether every member answers a progress request once its watches have caught up.

    Before 3.4.25 and 3.5.8 the answer comes too early. Until 3.4.31 and 3.5.13, a request that
    arrives while a watch is behind is deferred to its next event, and later requests are ignored.

    Source: etcd's changelog; server/etcdserver/api/v3rpc/watch.go of 3.5.12 and 3.5.13.
    """
    versions = [one.status.version for one in (await look(client)).members if one.status]
    return all(map(_is_punctual, versions))


def _is_punctual(version: str) -> bool:
    found = _VERSION.match(version)
    if found is None:
        return False
    major, minor, patch = map(int, found.groups())
    first_patch = {4: 31, 5: 13}.get(minor, 0)
    return (major, minor) >= (3, 4) and patch >= first_patch


@dataclass(frozen=True, slots=True)
class Difference:
    """A key that is not the same at two revisions. None: it did not exist."""

    key: bytes
    before: KeyValue | None
    after: KeyValue | None


async def differences(
    client: Client, keys: Range, before: int, after: int
) -> AsyncGenerator[Difference, None]:
    """The keys whose value or lease differ between two revisions, in their order."""
    old, new = read(client, keys, before), read(client, keys, after)
    left, right = await anext(old, None), await anext(new, None)
    while left is not None or right is not None:
        if right is None or (left is not None and left.key < right.key):
            assert left is not None
            yield Difference(left.key, left, None)
            left = await anext(old, None)
        elif left is None or right.key < left.key:
            yield Difference(right.key, None, right)
            right = await anext(new, None)
        else:
            if (left.value, left.lease) != (right.value, right.lease):
                yield Difference(left.key, left, right)
            left, right = await anext(old, None), await anext(new, None)
