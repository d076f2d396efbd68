"""Streaming reads of the MVCC history: paginated ranges, events between revisions, and diffs."""

import asyncio
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import batched
from time import monotonic

from kvorum.client import Client
from kvorum.errors import (
    CompactedError,
    ConfigError,
    NoSpaceError,
    PermissionDeniedError,
    RequestTooLargeError,
    TooManyOpsError,
    WireError,
)
from kvorum.ops.keys.pager import PAGE_KEYS, Pager, Range, Shape, is_in_range
from kvorum.ops.operation.errors import OperationError, ProgressCallback, RefusedError
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.ops.status.implementation import STOCK, implementation_of
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.rpc_pb2 import RangeRequest, RequestOp
from kvorum.proto.versions import parse_version

WINDOW_KEYS = 10_000
SMALL_DATABASE_BYTES = 100_000_000
"""The memory that a read may add to a member."""
PROBE_S_MAX = 1.0
REPORT_INTERVAL_S = 5.0
PROGRESS_S = 0.5
"""The interval between watch progress requests."""
SILENCE_S_MAX = 60.0
"""The timeout for a watch that delivers nothing."""
FIRST_REVISION = 1
"""The revision of a store that has never been written to."""

KeyAt = tuple[bytes, int]
"""A key and a revision."""

read_progress: ContextVar[ProgressCallback | None] = ContextVar("read_progress", default=None)
"""Where long reads report. A command sets it once, for the reads at any depth of its work."""


async def read(
    client: Client, keys: Range, revision: int = 0, *, keys_only: bool = False
) -> AsyncGenerator[KeyValue]:
    """Yield the keys of a range in order, page by page.

    With revision 0, each page is read at the then current revision.

    Raises:
        CompactedError: the revision has been compacted, possibly since the last page.
    """
    get = partial(client.kv.get, revision=revision, keys_only=keys_only)
    may_grow = await may_grow_pages(client, keys_only=keys_only)
    source = f" from {client.endpoints[0]}" if len(client.endpoints) == 1 else ""
    count, total, reported_s = 0, 0, monotonic()
    async for page in Pager(get, keys, Shape(WINDOW_KEYS)).pages(may_grow=may_grow):
        count += len(page.kvs)
        total = max(total or page.count, count)  # the first window is the whole range
        if (report := read_progress.get()) and monotonic() - reported_s >= REPORT_INTERVAL_S:
            report(f"  read {count} of {total} keys{source}")
            reported_s = monotonic()
        for kv in page.kvs:
            yield kv


async def read_current(client: Client, keys: Iterable[bytes]) -> dict[bytes, KeyValue]:
    """Return those of any number of keys that exist, and that this user may read."""
    found: dict[bytes, KeyValue] = {}
    for some in batched(keys, PAGE_KEYS, strict=False):
        kvs = await read_at(client, [(key, 0) for key in some])
        found |= {kv.key: kv for kv in kvs.values() if kv}
    return found


async def read_at(client: Client, wanted: Sequence[KeyAt]) -> dict[KeyAt, KeyValue | None]:
    """Return some keys, each at its own revision, without those that this user may not read."""
    gets = [RangeRequest(key=key, revision=revision) for key, revision in wanted]
    middle = len(wanted) // 2
    try:
        if len(gets) == 1:
            responses = [await client.kv.range(gets[0])]
        else:
            txn = client.kv.txn().then(*(RequestOp(request_range=get) for get in gets))
            responses = [one.response_range for one in (await txn.commit()).responses]
    except WireError as error:
        is_denied = isinstance(error, PermissionDeniedError)
        if is_denied and not middle:
            return {}
        # A full member of etcd 3.5.1 or older refuses even a transaction that only reads.
        if not (middle and (is_denied or is_too_large(error) or isinstance(error, NoSpaceError))):
            raise
        return await read_at(client, wanted[:middle]) | await read_at(client, wanted[middle:])
    found = (next(iter(response.kvs), None) for response in responses)
    return dict(zip(wanted, found, strict=True))


def is_too_large(error: WireError) -> bool:
    """Return whether etcd, or gRPC before it, has rejected a request for its size."""
    is_etcds = isinstance(error, (TooManyOpsError, RequestTooLargeError))
    return is_etcds or "message larger than max" in error.message


async def may_grow_pages(client: Client, *, keys_only: bool) -> bool:
    """Return whether a small page shows that a larger one is cheap for any of the endpoints.

    Stock etcd loads the values even for `keys_only`, and the page then hides their size.
    """
    if not keys_only:
        return True
    with suppress(WireError):  # Status may need the root role
        status = await client.maintenance.status()
        if (status.dbSizeInUse or status.dbSize) < SMALL_DATABASE_BYTES:
            return True
    return not await may_be_stock(client)


async def may_be_stock(client: Client) -> bool:
    """Return whether one of the endpoints is stock etcd, or does not tell in time."""
    probes = (implementation_of(client, endpoint) for endpoint in client.endpoints)
    try:
        async with asyncio.timeout(PROBE_S_MAX):
            return STOCK in await asyncio.gather(*probes)
    except TimeoutError:
        return True


async def read_versions(client: Client, key: bytes, until: int) -> AsyncGenerator[KeyValue]:
    """Yield a key's values from the revision `until` back to its creation or a compaction."""
    with suppress(CompactedError):
        while until and (kvs := (await client.kv.get(key, revision=until)).kvs):
            yield kvs[0]
            until = kvs[0].mod_revision - 1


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
) -> AsyncGenerator[Event]:
    """Yield the events of a range in the revisions `(since, until]`, in order.

    Pass `ends_there` if one of the keys is known to have changed in the revision `until`. On
    stock etcd this can be costly: see `replay_cost`. The events have no `prev_kv`, because one
    response would then hold all values of a deleted prefix.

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
                async with asyncio.timeout(PROGRESS_S):
                    response = await anext(watcher)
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


async def _supports_progress(client: Client) -> bool:
    """Return whether every member answers a progress request only once its watches are synced.

    Before 3.4.25 and 3.5.8 the response comes too early. Until 3.4.31 and 3.5.13, a request that
    arrives while a watch is unsynced is deferred to its next event, and later requests are ignored.

    Source: etcd's changelog; server/etcdserver/api/v3rpc/watch.go of 3.5.12 and 3.5.13.
    """
    try:
        members = (await fetch_cluster_status(client)).members
    except RefusedError:  # a proxy hides their versions
        return False
    return all(_has_reliable_progress(member.status.version) for member in members if member.status)


def _has_reliable_progress(version: str) -> bool:
    try:
        major, minor, patch = parse_version(version)
    except ConfigError:
        return False
    first_patch = {4: 31, 5: 13}.get(minor, 0)
    return (major, minor) >= (3, 4) and patch >= first_patch


@dataclass(frozen=True, slots=True)
class Difference:
    """A key that differs between two revisions; None where it did not exist."""

    key: bytes
    before: KeyValue | None
    after: KeyValue | None


async def compare_reads(
    old: AsyncGenerator[KeyValue], new: AsyncGenerator[KeyValue]
) -> AsyncGenerator[Difference]:
    """Yield the keys whose value or lease differs between two results of `read`."""
    left, right = await anext(old, None), await anext(new, None)
    while left is not None or right is not None:
        if right is None or (left is not None and left.key < right.key):
            assert left is not None
            yield Difference(left.key, before=left, after=None)
            left = await anext(old, None)
        elif left is None or right.key < left.key:
            yield Difference(right.key, before=None, after=right)
            right = await anext(new, None)
        else:
            if (left.value, left.lease) != (right.value, right.lease):
                yield Difference(left.key, left, right)
            left, right = await anext(old, None), await anext(new, None)
