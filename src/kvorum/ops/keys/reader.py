"""Streaming reads of the MVCC history: paginated ranges, events between revisions, and diffs."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from functools import partial
from time import monotonic

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.cluster_status import fetch_cluster_status
from kvorum.ops.errors import OperationError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.rpc_pb2 import RangeResponse

PAGE_KEYS_FIRST = 50
PAGE_KEYS_MAX = 5_000
PAGE_BYTES = 1024 * 1024
"""The target size of a page. Value sizes are known only after the first page."""
WINDOW_KEYS = 10_000
"""A range with more keys is read in windows; see `Pager`."""
PROGRESS_S = 0.5
"""The interval between watch progress requests."""
SILENCE_S_MAX = 60.0
"""The timeout for a watch that delivers nothing."""
FIRST_REVISION = 1
"""The revision of a store that has never been written to."""

_VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)")

Range = tuple[bytes, bytes]
"""A key and its `range_end`; see `kvorum.proto.ranges`."""


class Pager:
    """Reads a range in pages.

    Whatever the limit, stock etcd counts all keys of a requested range, and blocks writes while it
    does. So in a large range each request covers only a window: with keys read as fractions in
    base 256, twice the distance that the previous request advanced, and more after empty windows.

    Attributes:
        count: the number of keys in the range, once a page has been requested.
    """

    def __init__(
        self, client: Client, keys: Range, revision: int = 0, *, keys_only: bool = False
    ) -> None:
        self._get = partial(client.kv.get, revision=revision, keys_only=keys_only)
        self._keys = keys
        self._next: bytes | None = keys[0]
        self._previous = b""
        self.count = 0

    def skip_to(self, key: bytes) -> None:
        """Omit the keys before `key` from later pages."""
        if self._next is not None:
            self._next = max(self._next, key)

    async def next_page(self, limit: int) -> RangeResponse | None:
        """Return the next page, which has at least one key; None after the last."""
        growth = 1
        while (key := self._next) is not None and is_in_range(key, self._keys):
            growth *= 2
            end = _extrapolate(self._previous, key, growth) if self.count > WINDOW_KEYS else b""
            is_last = not (end and is_in_range(end, self._keys))
            page = await self._get(key, self._keys[1] if is_last else end, limit=limit)
            self._next = page.kvs[-1].key + b"\0" if page.more else None if is_last else end
            self._previous = key
            if page.kvs:
                if not self.count:
                    self._previous, self.count = page.kvs[0].key, page.count
                return page
        return None


def _extrapolate(before: bytes, key: bytes, factor: int) -> bytes:
    """Return the key `factor` times as far after `key` as `before` is before it; empty if none."""
    size = max(len(before), len(key))
    first, second = (int.from_bytes(one.ljust(size, b"\0")) for one in (before, key))
    end = second + factor * max(1, second - first)
    return end.to_bytes(size) if end < 256**size else b""


async def read(
    client: Client, keys: Range, revision: int = 0, *, keys_only: bool = False
) -> AsyncGenerator[KeyValue, None]:
    """Yield the keys of a range in order, page by page.

    With revision 0, each page is read at the then current revision.

    Raises:
        CompactedError: the revision has been compacted, possibly since the last page.
    """
    pager, count = Pager(client, keys, revision, keys_only=keys_only), PAGE_KEYS_FIRST
    while page := await pager.next_page(count):
        for kv in page.kvs:
            yield kv
        size = max(1, page.ByteSize() // len(page.kvs))
        count = max(1, min(PAGE_BYTES // size, 4 * count, PAGE_KEYS_MAX))


async def oldest_revision(client: Client, keys: Range) -> int:
    """Return the oldest uncompacted revision."""
    key = keys[0]
    if await _has_revision(client, key, FIRST_REVISION):
        return FIRST_REVISION
    # A watch would report it, but stock 3.2 does not cancel a watch on a compacted revision.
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
    """Yield the events of a range in the revisions `(since, until]`, in order.

    Pass `ends_there` if one of the keys is known to have changed in the revision `until`.

    Raises:
        CompactedError: the revisions have been compacted.
        OperationError: the watch stalled.
    """
    if since >= until:
        return
    # Revision `until` may belong to another key, so a progress notification must mark the end.
    # Older members send it too early; a watch on all keys is sure to see that revision.
    progress = not ends_there and await _supports_progress(client)
    watched = keys if progress or ends_there else (EVERYTHING_AFTER, EVERYTHING_AFTER)
    heard_s = monotonic()
    async with client.watch(*watched, start_revision=since + 1) as watcher:
        await watcher.wait_created()
        while True:
            try:
                response = await asyncio.wait_for(anext(watcher), PROGRESS_S)
            except TimeoutError:
                if monotonic() - heard_s > SILENCE_S_MAX:
                    raise OperationError(
                        f"timed out waiting for the events up to revision {until}"
                    ) from None
                if progress:
                    watcher.request_progress()
                continue
            for event in response.events:
                if event.kv.mod_revision > until:
                    return
                if is_in_range(event.kv.key, keys):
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


def is_in_range(key: bytes, keys: Range) -> bool:
    first, end = keys
    if not end:
        return key == first
    return key >= first and (end == EVERYTHING_AFTER or key < end)


async def _supports_progress(client: Client) -> bool:
    """Return whether every member answers a progress request only once its watches are synced.

    Before 3.4.25 and 3.5.8 the response comes too early. Until 3.4.31 and 3.5.13, a request that
    arrives while a watch is unsynced is deferred to its next event, and later requests are ignored.

    Source: etcd's changelog; server/etcdserver/api/v3rpc/watch.go of 3.5.12 and 3.5.13.
    """
    versions = [
        member.status.version
        for member in (await fetch_cluster_status(client)).members
        if member.status
    ]
    return all(map(_has_reliable_progress, versions))


def _has_reliable_progress(version: str) -> bool:
    match = _VERSION.match(version)
    if match is None:
        return False
    major, minor, patch = map(int, match.groups())
    first_patch = {4: 31, 5: 13}.get(minor, 0)
    return (major, minor) >= (3, 4) and patch >= first_patch


@dataclass(frozen=True, slots=True)
class Difference:
    """A key that differs between two revisions; None where it did not exist."""

    key: bytes
    before: KeyValue | None
    after: KeyValue | None


async def differences(
    client: Client, keys: Range, before: int, after: int
) -> AsyncGenerator[Difference, None]:
    """Yield the keys whose value or lease differs between two revisions, in key order."""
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
