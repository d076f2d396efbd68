"""Browsing a keyspace of any size: what a user may read, one level of the tree, and search."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from math import inf
from time import monotonic

from kvorum.client import Client
from kvorum.errors import FutureRevisionError, PermissionDeniedError
from kvorum.ops.keys.pager import Get, Pager, Range, Shape, Turn, end_order, is_in_range
from kvorum.ops.keys.reader import may_grow_pages
from kvorum.ops.keys.sizes import key_prefix
from kvorum.ops.keys.throttle import WINDOW_COST_KEYS, Throttle
from kvorum.ops.status.implementation import STOCK, implementation_of
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end
from kvorum.proto.rpc_pb2 import RangeResponse

SEPARATOR = b"/"
WINDOW_KEYS = 4_000
"""Stock etcd walks over this many in about a millisecond."""
PROBE_KEYS = 32
"""The page size of a listing. All but the first may be under one prefix, and then are wasted."""
LISTINGS_MAX = 2
"""At once: a tree and a table. Stock etcd loads their pages' values, up to 100 MB in all."""
STOCK_PAUSE, KVORUM_PAUSE = 3, 1
"""The pause after a page, as a multiple of the member's work on it."""
PAUSE_S_MAX = 0.01
SURVEY_BYTES = range(ord("0"), ord("z") + 2)
SURVEY_OPS = PROBE_KEYS // 2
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

    It remembers only where keys are dense (`pager.Shape`): every result is read from the cluster.
    It sends no transaction. Before 3.5.7, stock etcd rejects even a read-only one under NOSPACE,
    and may panic if one is cancelled.
    """

    def __init__(self, client: Client) -> None:
        self._client, self._shape = client, Shape(WINDOW_KEYS)
        self._scan_lock = asyncio.Lock()
        self._survey_lock = asyncio.Lock()
        self._listings = asyncio.Semaphore(LISTINGS_MAX)
        self._round_trip_s = inf
        self.throttle = Throttle()

    async def children(self, prefix: bytes, ranges: Sequence[Range]) -> AsyncGenerator[Child]:
        """Yield the children of a prefix within `ranges` in order, skipping the keys under each."""
        start, get = b"", self._getter(keys_only=True)
        for keys in ranges:
            pager = await self._pager(get, keys, lambda: self._listings)
            pager.skip_to(start)
            while page := await pager.next_page(PROBE_KEYS):
                for kv in page.kvs:
                    if kv.key >= start:
                        below = prefix_below(prefix, kv.key)
                        child = Child(kv.key, False) if below == prefix else Child(below, True)
                        start = child.end
                        yield child
                pager.skip_to(start)

    async def fetch(self, keys: Sequence[bytes]) -> list[KeyValue]:
        """Return those of a few keys that exist, in one round trip."""
        assert len(keys) <= PROBE_KEYS
        async with self._listings:
            responses = await asyncio.gather(*map(self._client.kv.get, keys))
        return [kv for response in responses for kv in response.kvs]

    async def count(self, ranges: Sequence[Range], *, throttled: bool = False) -> int:
        get, turn = await self._paced(
            keys_only=True, throttled=throttled, keys_min=WINDOW_COST_KEYS
        )
        return sum(
            [await (await self._pager(get, keys, turn)).count(PROBE_KEYS) for keys in ranges]
        )

    async def scan(
        self,
        ranges: Sequence[Range],
        *,
        revision: int = 0,
        keys_only: bool = False,
        throttled: bool = False,
    ) -> AsyncGenerator[KeyValue]:
        """Yield the keys of `ranges` in order. With revision 0, each page is current when read."""
        may_grow = await may_grow_pages(self._client, keys_only=keys_only)
        get, turn = await self._paced(keys_only=keys_only, throttled=throttled, revision=revision)
        for keys in ranges:
            async for page in (await self._pager(get, keys, turn)).pages(may_grow=may_grow):
                for kv in page.kvs:
                    yield kv

    def _getter(self, *, keys_only: bool, revision: int = 0) -> Get:
        """Return a `get` that is never older than its first call, with only that through Raft."""
        read = partial(self._client.kv.get, keys_only=keys_only, revision=revision)
        first_revision = 0

        async def get(key: bytes, end: bytes, limit: int) -> RangeResponse:
            nonlocal first_revision
            if first_revision:
                with suppress(FutureRevisionError):  # from a member that lags
                    page = await read(key, end, limit=limit, serializable=True)
                    if page.header.revision >= first_revision:
                        return page
            page = await read(key, end, limit=limit)
            first_revision = first_revision or page.header.revision
            return page

        return get

    async def _paced(
        self, *, keys_only: bool, throttled: bool, keys_min: int = 0, revision: int = 0
    ) -> tuple[Get, Turn]:
        """Return a scan's `get`, and its lock per page: several scans cost no more than one."""
        pause = STOCK_PAUSE if await implementation_of(self._client) == STOCK else KVORUM_PAUSE
        read, delay_s = self._getter(keys_only=keys_only, revision=revision), 0.0

        async def get(key: bytes, end: bytes, limit: int) -> RangeResponse:
            nonlocal delay_s
            begun_s = monotonic()
            page = await read(key, end, limit)
            took_s = monotonic() - begun_s
            self._round_trip_s = min(self._round_trip_s, took_s)
            if page.kvs:
                await asyncio.sleep(min(pause * (took_s - self._round_trip_s), PAUSE_S_MAX))
            if throttled:
                keys = max(len(page.kvs), keys_min) if page.kvs else 0
                delay_s = self.throttle.delay_s(monotonic(), page.header.revision, keys)
            return page

        @asynccontextmanager
        async def turn() -> AsyncIterator[None]:
            if delay_s:
                await asyncio.sleep(delay_s)
            async with self._scan_lock:
                yield

        return get, turn

    async def _pager(self, get: Get, keys: Range, turn: Turn) -> Pager:
        async with self._survey_lock:  # a scan and its count begin together
            if not self._shape.locate(keys[0])[0]:  # its density is not known yet
                await self._survey(keys)
        return Pager(get, keys, self._shape, turn)

    async def _survey(self, keys: Range) -> None:
        """Learn the shape of a prefix in slices, one for each digit or letter that may follow it.

        Stock etcd takes the lock of its index anew for each, and loads one value more than its
        limit.
        """
        if keys == (EVERYTHING_AFTER, EVERYTHING_AFTER):
            stems = [SEPARATOR, b""]
        elif keys[1] == prefix_end(keys[0]) and len(keys[0]) <= SURVEY_PREFIX_BYTES_MAX:
            stems = [keys[0]]
        else:
            return
        cuts = [stem + bytes([byte]) for stem in stems for byte in SURVEY_BYTES]
        slices = list(pairwise([keys[0], *cuts, keys[1]]))
        first = partial(self._client.kv.get, limit=1, keys_only=True, serializable=True)
        for at in range(0, len(slices), SURVEY_OPS):
            some = slices[at : at + SURVEY_OPS]
            async with self._listings:
                pages = await asyncio.gather(*(first(*one) for one in some))
            for one, page in zip(some, pages, strict=True):
                self._shape.learn(*one, page)
