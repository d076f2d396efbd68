"""Browsing a keyspace of any size: what a user may read, one level of the tree, and search."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from time import monotonic

from kvorum.client import Client, op_get
from kvorum.errors import FutureRevisionError, PermissionDeniedError, TooManyOpsError
from kvorum.ops.implementation import STOCK, implementation_of
from kvorum.ops.keys.pager import Get, Pager, Range, Shape, end_order, is_in_range
from kvorum.ops.keys.reader import may_grow_pages
from kvorum.ops.keys.sizes import key_prefix
from kvorum.ops.keys.throttle import WINDOW_COST_KEYS, Throttle
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end
from kvorum.proto.rpc_pb2 import RangeResponse

SEPARATOR = b"/"
WINDOW_KEYS = 4_000
"""Stock etcd walks over this many in about a millisecond."""
PROBE_KEYS = 32
"""The page size of a listing. All but the first may be under one prefix, and then are wasted."""
STOCK_PAUSE, KVORUM_PAUSE = 3, 1
"""The pause after a page, as a multiple of the member's work on it."""
PAUSE_S_MAX = 0.01
SURVEY_BYTES = range(ord("0"), ord("z") + 2)
SURVEY_OPS = 16
SURVEY_PREFIX_BYTES_MAX = 1000
REVISION_MAX = 2**63 - 1


async def readable_ranges(client: Client, user: str, keys: Range) -> list[Range]:
    """Return the parts of a range that the client's user may read, disjoint and in order.

    Raises:
        PermissionDeniedError: there are none.
    """
    if not user:
        return [keys]
    try:
        # Permissions are checked before the revision, so this reads nothing.
        with suppress(FutureRevisionError):
            await client.kv.get(*keys, revision=REVISION_MAX, count_only=True)
    except PermissionDeniedError:
        granted = [
            (permission.key, permission.range_end)
            for role in (await client.auth.user_get(user)).roles
            for permission in (await client.auth.role_get(role)).perm
            if permission.permType != Permission.WRITE
        ]
        if ranges := intersect(granted, keys):
            return ranges
        raise
    return [keys]


def intersect(ranges: Iterable[Range], keys: Range) -> list[Range]:
    """Return the parts of `ranges` within `keys`, disjoint and in order."""
    merged: list[Range] = []
    for first, end in sorted((first, end or first + b"\0") for first, end in ranges):
        part = max(first, keys[0]), min(end, keys[1] or keys[0] + b"\0", key=end_order)
        if not is_in_range(part[0], part):
            continue
        if merged and end_order(merged[-1][1]) >= (False, part[0]):
            merged[-1] = merged[-1][0], max(merged[-1][1], part[1], key=end_order)
        else:
            merged.append(part)
    return merged


def prefix_below(prefix: bytes, key: bytes, depth: int = 1) -> bytes:
    """Return a key's prefix with at most `depth` more components than `prefix`."""
    return prefix + key_prefix(key[len(prefix) :], SEPARATOR, depth)


@dataclass(frozen=True, slots=True)
class Child:
    """A key or a longer prefix, directly under a prefix."""

    path: bytes
    is_prefix: bool

    @property
    def end(self) -> bytes:
        """The first key that is neither this one nor under it."""
        return prefix_end(self.path) if self.is_prefix else self.path + b"\0"


class Browser:
    """Reads for a person, so that the cluster's other clients hardly notice.

    It remembers where keys are dense, but never the keys: every result is read from the cluster.
    """

    def __init__(self, client: Client) -> None:
        self._client, self._shape = client, Shape(WINDOW_KEYS)
        self._scan_lock = asyncio.Lock()
        self._round_trip_s = PAUSE_S_MAX
        self.throttle = Throttle()

    async def children(self, prefix: bytes, ranges: Sequence[Range]) -> AsyncGenerator[Child, None]:
        """Yield the children of a prefix within `ranges` in order, skipping the keys under each."""
        start, get = b"", self._getter(keys_only=True)
        for keys in ranges:
            pager = await self._pager(get, keys)
            pager.skip_to(start)
            while page := await pager.next_page(PROBE_KEYS):
                for kv in page.kvs:
                    if kv.key >= start:
                        below = prefix_below(prefix, kv.key)
                        child = Child(kv.key, False) if below == prefix else Child(below, True)
                        start = child.end
                        yield child
                pager.skip_to(start)

    async def count(self, ranges: Sequence[Range], *, throttled: bool = False) -> int:
        get: Get = partial(self._paced, await self._pause(), self._getter(keys_only=True))
        get = self._throttled(get, WINDOW_COST_KEYS) if throttled else get
        return sum([await (await self._pager(get, keys)).count(PROBE_KEYS) for keys in ranges])

    async def scan(
        self, ranges: Sequence[Range], *, keys_only: bool = False, throttled: bool = False
    ) -> AsyncGenerator[KeyValue, None]:
        """Yield the keys of `ranges` in order, each page at the then current revision."""
        pause = await self._pause()
        may_grow = await may_grow_pages(self._client, keys_only=keys_only)
        get: Get = partial(self._paced, pause, self._getter(keys_only=keys_only))
        get = self._throttled(get) if throttled else get
        for keys in ranges:
            async for page in (await self._pager(get, keys)).pages(may_grow=may_grow):
                for kv in page.kvs:
                    yield kv

    def _getter(self, *, keys_only: bool) -> Get:
        """Return a `get` that is never older than its first call, with only that through Raft."""
        revision = 0

        async def get(key: bytes, end: bytes, limit: int) -> RangeResponse:
            nonlocal revision
            read = partial(self._client.kv.get, key, end, limit=limit, keys_only=keys_only)
            if revision and (page := await read(serializable=True)).header.revision >= revision:
                return page
            page = await read()
            revision = revision or page.header.revision
            return page

        return get

    def _throttled(self, get: Get, keys_min: int = 0) -> Get:
        delay_s = 0.0

        async def throttled(key: bytes, end: bytes, limit: int) -> RangeResponse:
            nonlocal delay_s
            if delay_s:
                await asyncio.sleep(delay_s)
            page = await get(key, end, limit)
            keys = max(len(page.kvs), keys_min) if page.kvs else 0
            delay_s = self.throttle.delay_s(monotonic(), page.header.revision, keys)
            return page

        return throttled

    async def _pause(self) -> int:
        return STOCK_PAUSE if await implementation_of(self._client) == STOCK else KVORUM_PAUSE

    async def _paced(
        self, pause: int, get: Get, key: bytes, end: bytes, limit: int
    ) -> RangeResponse:
        """All scans take turns, so several cost the cluster no more than one."""
        async with self._scan_lock:
            begun_s = monotonic()
            page = await get(key, end, limit)
            took_s = monotonic() - begun_s
            self._round_trip_s = min(self._round_trip_s, took_s)
            if page.kvs:
                await asyncio.sleep(min(pause * (took_s - self._round_trip_s), PAUSE_S_MAX))
            return page

    async def _pager(self, get: Get, keys: Range) -> Pager:
        if not self._shape.locate(keys[0])[0]:
            await self._survey(keys)
        return Pager(get, keys, self._shape)

    async def _survey(self, keys: Range) -> None:
        """Learn the shape of a prefix in slices, one for each digit or letter that may follow it.

        Stock etcd takes the lock of its index anew for each range of a transaction.
        """
        if keys == (EVERYTHING_AFTER, EVERYTHING_AFTER):
            stems = [SEPARATOR, b""]
        elif keys[1] == prefix_end(keys[0]) and len(keys[0]) <= SURVEY_PREFIX_BYTES_MAX:
            stems = [keys[0]]
        else:
            return
        cuts = [stem + bytes([byte]) for stem in stems for byte in SURVEY_BYTES]
        slices = list(pairwise([keys[0], *cuts, keys[1]]))
        with suppress(TooManyOpsError):
            for at in range(0, len(slices), SURVEY_OPS):
                some = slices[at : at + SURVEY_OPS]
                gets = [op_get(*one, limit=PROBE_KEYS, keys_only=True) for one in some]
                done = await self._client.kv.txn().then(*gets).commit()
                for one, response in zip(some, done.responses, strict=True):
                    self._shape.learn(*one, response.response_range)
