"""Large reads as generators, so that the event loop can serve others between steps.

    steps = long_range(store, request)
    while True:
        grown_bytes = next(steps)  # a step of about a millisecond
        ...                        # StopIteration.value is the response

A read sees one revision, the requested one or the current one at its start, and pins it against
compaction (`mvcc.pins`). If a leader's snapshot replaces the store (`Store.reloads`), restart it.

It holds the response in memory, plus a row key and a sort key for each filtered or sorted key.
Their values are read again once the selection is known. So are those of a `streamed` range beyond
`HELD_BYTES_MAX`: gRPC sends a message's length first, so they are read once for their size, and
again as the client takes them.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from math import inf
from operator import itemgetter
from typing import Any, Final, NamedTuple

from kvorum.errors import CompactedError, StoppedError, WireError
from kvorum.mvcc.compares import holds_for_none, predicate
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.pins import Pin
from kvorum.mvcc.requests import (
    SORT_BY_KEY,
    SORT_DESCEND,
    Selection,
    check_range_in,
    encoded_kvs,
    matches,
    range_bound,
    range_tail,
    response_head,
    revision_header,
    selection,
    sort_key,
    txn_head,
)
from kvorum.mvcc.revision import PUT_ROW_BYTES
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import INLINE_WORK_MAX, OPERATION_WORK
from kvorum.proto.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest


class Unread:
    """The end of a range's response, as row keys. They are pinned from `open` to `close`."""

    def __init__(self, store: Store, revision: int) -> None:
        self._store = store
        self._steps: list[bytes] = []
        self.revision = revision
        self.size = 0
        """Its encoded size."""
        self.held_bytes = 0
        self._pin: Pin | None = None

    def open(self) -> None:
        self._pin = self._store.pins.add(self.revision)

    def close(self) -> None:
        if self._pin is not None:
            self._pin.release()

    def add(self, rows: Sequence[bytes], size: int) -> None:
        self._steps.append(b"".join(rows))
        self.size += size
        self.held_bytes += len(self._steps[-1])

    def __iter__(self) -> Iterator[bytes]:
        """Read and encode it, a step at a time.

        Raises:
            CompactedError: a compaction has revoked the pin.
            CorruptionError: a row is missing, as it may be after a leader's snapshot.
            StoppedError: the member has stopped.
        """
        for step in self._steps:
            if self._store.backend.is_closed:
                raise StoppedError
            if self._pin is not None and self._pin.is_revoked:
                raise CompactedError
            rows = [step[at : at + PUT_ROW_BYTES] for at in range(0, len(step), PUT_ROW_BYTES)]
            yield b"".join(encoded_kvs(self._store.values(rows), keys_only=False))


class Chunks(NamedTuple):
    """A response without its header, in parts, and the number of keys in it."""

    parts: list[bytes]
    keys: int
    unread: Unread | None = None
    """What belongs before the last part."""


Steps = Generator[int, None, Chunks]
"""A read in steps. Each yields the growth of its memory in bytes; the last returns the response."""

STEP_KEYS: Final = 512
"""Keys scanned per step: 0.2 to 1 ms."""
STEP_BYTES: Final = 256 * 1024
"""Bytes of values read per step, exceeded by at most one value. They stay in the CPU cache."""
HELD_BYTES_MAX: Final = 64 * 1024 * 1024
"""What a streamed range keeps in memory. A page of 10,000 Pods fits, and is read only once."""
RUN_BYTES: Final = 1024 * 1024
RUN_KEYS: Final = 16 * STEP_KEYS
"""Keys, or bytes of them, that are sorted at once. Sorted runs are merged in steps."""
SORTED_KEY_BYTES: Final = 150
"""The memory of a key that waits to be sorted."""


def long_range(store: Store, request: RangeRequest, *, streamed: bool = False) -> Steps:
    """Return the steps of a range. Only if it is `streamed` may the result have `unread` rows.

    Raises:
        FutureRevisionError, CompactedError
    """
    revision = request.revision if request.revision > 0 else store.revision
    store.check_readable(revision, store.revision)
    return _pinned(store, revision, begin_range(store, request, revision, streamed=streamed))


def range_keys(store: Store, request: RangeRequest) -> int:
    """Return how many keys a range visits, according to the index."""
    count = store.index.count(request.key, range_bound(request.range_end))
    return selection(request, count).fetch_max or count


def range_within(store: Store, request: RangeRequest, newest: int, max_bytes: int) -> bytes | None:
    """Run a range without yielding, as a writing transaction must.

    `newest` is the current revision, which is the transaction's own once it has written. Returns
    None if the response would exceed `max_bytes`.
    """
    store.counters.ranges += 1
    steps = begin_range(store, request, request.revision if request.revision > 0 else newest)
    try:
        while max_bytes >= 0:
            max_bytes -= next(steps)
    except StopIteration as end:
        return b"".join(end.value.parts)
    return None


def txn_inline(store: Store, request: TxnRequest) -> bytes | None:
    """Return the response of a read-only transaction, or None if it takes too much work."""
    steps = long_txn(store, request)
    work_max = store.work + INLINE_WORK_MAX
    try:
        while store.work <= work_max:
            next(steps)
    except StopIteration as end:
        return b"".join(end.value.parts)
    steps.close()
    return None


def long_txn(store: Store, request: TxnRequest) -> Steps:
    """Return the steps of a read-only transaction."""
    # Start both branches now: a compaction may come before the compares are decided.
    success, failure = _begin_branch(store, request.success), _begin_branch(store, request.failure)
    steps = _txn_steps(store, request.compare, store.revision, success, failure)
    named = (operation.request_range.revision for operation in (*request.success, *request.failure))
    readable = (revision for revision in named if revision >= max(store.compact_revision, 1))
    return _pinned(store, min(store.revision, min(readable, default=store.revision)), steps)


def _begin_branch(store: Store, branch: Iterable[RequestOp]) -> list[Steps] | type[WireError]:
    """Start a branch's ranges, or return the error to raise if the branch is taken."""
    ranges = []
    for operation in branch:
        range_request = operation.request_range
        try:
            check_range_in(store, range_request)
        except WireError as error:
            return type(error)  # an instance would be in a cycle with its traceback's frames
        revision = range_request.revision if range_request.revision > 0 else store.revision
        ranges.append(begin_range(store, range_request, revision))
    return ranges


def _pinned(store: Store, revision: int, steps: Steps) -> Steps:
    """Run `steps` with a pin of `revision`. Raises CompactedError if that is revoked."""
    pin = store.pins.add(revision)
    try:
        while not pin.is_revoked:
            yield next(steps)
    except StopIteration as end:
        chunks: Chunks = end.value
        return chunks
    finally:
        pin.release()
        steps.close()
    raise CompactedError


def _txn_steps(
    store: Store,
    compares: Iterable[Compare],
    revision: int,
    success: list[Steps] | type[WireError],
    failure: list[Steps] | type[WireError],
) -> Steps:
    succeeded = yield from _all_hold(store, compares, revision)
    ranges = success if succeeded else failure
    if not isinstance(ranges, list):
        raise ranges
    parts, keys, range_head = [txn_head(succeeded)], 0, revision_header(revision)
    for steps in ranges:
        chunks = yield from steps
        size = len(range_head) + sum(map(len, chunks.parts))
        parts += (response_head(b"\x0a", size), range_head, *chunks.parts)
        keys += chunks.keys
        store.work += OPERATION_WORK
        yield 0
    store.counters.txns += len(ranges) > 1
    store.counters.ranges += len(ranges)
    return Chunks(parts, keys)


def _all_hold(
    store: Store, compares: Iterable[Compare], revision: int
) -> Generator[int, None, bool]:
    """Evaluate compares at a revision, in steps."""
    held = set()
    for compare in compares:
        store.work += OPERATION_WORK
        name = compare.SerializeToString()
        if name not in held:
            if not (yield from _holds(store, compare, revision)):
                return False
            held.add(name)
    return True


def _holds(store: Store, compare: Compare, revision: int) -> Generator[int, None, bool]:
    holds_for, has_keys = predicate(compare), False
    rows = scan_rows(store, compare.key, range_bound(compare.range_end), revision, 0)
    for _, values in scan_values(store, rows):
        if not all(map(holds_for, map(parse, values))):
            return False
        has_keys = has_keys or bool(values)
        yield 0
    return has_keys or holds_for_none(compare)


def begin_range(
    store: Store, request: RangeRequest, revision: int, *, streamed: bool = False
) -> Steps:
    """Return the steps of a range. The caller keeps `revision` from being compacted."""
    counting = begin_count(store, request.key, range_bound(request.range_end), revision)
    room = HELD_BYTES_MAX if streamed and not request.keys_only else inf
    return _range_steps(store, request, revision, counting, room)


def begin_count(
    store: Store, start: bytes, end: bytes | None, revision: int
) -> Generator[int, None, int]:
    """Return the steps that count the keys of a range at `revision`."""
    # The terms are taken now: a later compaction lets the index forget them.
    count, nets = store.index.count_terms(start, end, revision)

    def steps(count: int) -> Generator[int, None, int]:
        for net, work in nets:
            count -= net
            store.work += work
            yield 0
        return count

    return steps(count)


def _range_steps(
    store: Store,
    request: RangeRequest,
    revision: int,
    counting: Generator[int, None, int],
    room_bytes: float,
) -> Steps:
    count = yield from counting
    if request.count_only or not count:
        return Chunks([range_tail(count, more=False)], 0)
    selected = selection(request, count)
    end = range_bound(request.range_end)
    rows = scan_rows(store, request.key, end, revision, selected.fetch_max or count)
    matching = count
    if selected.filtered or selected.reorders:
        chosen, matching = yield from _chosen(store, rows, request, selected)
        rows = (chosen[at : at + STEP_KEYS] for at in range(0, len(chosen), STEP_KEYS))
    parts, keys, unread = [], 0, Unread(store, revision)
    for step_rows, values in scan_values(store, rows):
        keys += len(values)
        fields = encoded_kvs(values, keys_only=request.keys_only)
        if not values:
            yield 0
        elif room_bytes > 0:
            parts.append(b"".join(fields))
            room_bytes -= len(parts[-1])
            yield len(parts[-1])
        else:
            unread.add(step_rows, sum(map(len, fields)))
            yield PUT_ROW_BYTES * len(values)
    parts.append(range_tail(count, more=0 < selected.limit < matching))
    return Chunks(parts, keys, unread if unread.size else None)


def scan_rows(
    store: Store, start: bytes, end: bytes | None, revision: int, keys_max: int
) -> Iterator[Sequence[bytes]]:
    """Yield the row keys of a range at a revision, in key order, a list for each step.

    It stops after `keys_max` rows; 0: at the end of the range.
    """
    if end is None:
        yield store.index.rows_at(start, None, revision)
        return
    next_start: bytes | None = start
    rows_count, count = 0, min(keys_max or STEP_KEYS, STEP_KEYS)
    while next_start is not None:
        rows, next_start = store.rows_from(next_start, end, revision, count)
        rows_count += len(rows)
        if 0 < keys_max <= rows_count:
            yield rows[: len(rows) - (rows_count - keys_max)]
            return
        yield rows
        count = min(2 * count, STEP_KEYS)


def scan_values(
    store: Store, lists: Iterable[Sequence[bytes]]
) -> Iterator[tuple[Sequence[bytes], list[bytes]]]:
    """Yield lists of row keys with their stored values, split at `STEP_BYTES`."""
    for rows in lists:
        if not rows:
            yield rows, []  # skipping deleted keys is a step too
        left = rows
        while left:
            values = store.first_values(left, STEP_BYTES)
            yield left[: len(values)], values
            left = left[len(values) :]


def _chosen(
    store: Store, lists: Iterable[Sequence[bytes]], request: RangeRequest, selected: Selection
) -> Generator[int, None, tuple[list[bytes], int]]:
    """Filter, sort and limit. Returns the row keys, and the number of matching keys."""
    limit, target = selected.limit, selected.target
    descending = selected.order == SORT_DESCEND
    chosen: list[bytes] = []
    if target == SORT_BY_KEY and not selected.filtered:
        for rows in lists:
            chosen += rows
            store.work += len(rows)
            yield 0
        chosen.reverse()
        return chosen[: limit or None], len(chosen)
    runs: list[list[tuple[Any, bytes]]] = []
    run: list[tuple[Any, bytes]] = []
    matching = held = run_bytes = 0
    for rows, values in scan_values(store, lists):
        grown = 0
        for row, stored in zip(rows, values, strict=True):
            kv = parse(stored)
            if not selected.filtered or matches(kv, request):
                key = kv.key if target == SORT_BY_KEY else sort_key(kv, target)
                run.append((key, row))
                grown += _size(key)
        run_bytes += grown
        held += grown
        yield grown
        if len(run) >= RUN_KEYS or run_bytes >= RUN_BYTES:
            matching += len(run)
            runs.append(_sorted(run, limit, descending=descending))
            freed = run_bytes - sum(_size(key) for key, _ in runs[-1]) if limit else 0
            run, run_bytes = [], 0
            held -= freed
            yield -freed
    matching += len(run)
    runs.append(_sorted(run, limit, descending=descending))
    in_order = islice(merge(*runs, key=itemgetter(0), reverse=descending), limit or None)
    while rows := [row for _, row in islice(in_order, STEP_KEYS)]:
        chosen += rows
        store.work += len(rows)
        yield 0
    del in_order
    while runs:  # freeing a million sort keys at once would be a long step
        store.work += len(runs.pop()) // 16
        yield 0
    yield -held
    return chosen, matching


def _size(key: Any) -> int:
    """Estimate the memory of a sort key."""
    return SORTED_KEY_BYTES + (len(key) if isinstance(key, bytes) else 0)


def _sorted(
    run: list[tuple[Any, bytes]], limit: int, *, descending: bool
) -> list[tuple[Any, bytes]]:
    run.sort(key=itemgetter(0), reverse=descending)
    return run[: limit or None]
