"""Large reads as generators, so that the event loop can serve others between steps.

    steps = long_range(store, request)
    while True:
        grown_bytes = next(steps)  # a step of about a millisecond
        ...                        # StopIteration.value is the response

A read sees one revision, the requested one or the current one at its start, and pins it against
compaction (`mvcc.pins`). If a leader's snapshot replaces the store (`Store.reloads`), restart it.

It holds the response in memory, plus a row key and a sort key for each filtered or sorted key.
Sort keys come from the index, or for an older revision or a sort by value from the values, which
are read again once the selection is known. A `streamed` read also keeps the row keys of its
response (`mvcc.response_body`). gRPC sends the size first, so beyond `READ_AHEAD_BYTES` such a read
only locates the values, which are copied as the client takes them. Those that it cannot locate, it
keeps up to `HELD_BYTES_MAX`, and beyond that reads twice.
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from kvorum.errors import CompactedError, WireError
from kvorum.mvcc.compares import holds_for_none, predicate
from kvorum.mvcc.record import first_known, is_alive
from kvorum.mvcc.record_sort import fields_of, select_records
from kvorum.mvcc.requests import (
    SORT_BY_KEY,
    SORT_DESCEND,
    Selection,
    check_range_in,
    encoded_kvs,
    encoded_kvs_size,
    matches,
    parse_all,
    range_bound,
    range_tail,
    response_head,
    revision_header,
    selection,
    selects_by_index,
    sort_key,
    txn_head,
)
from kvorum.mvcc.response_body import Chunks, Rows
from kvorum.mvcc.revision import PUT_ROW_BYTES, first_row
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import INLINE_STEPS_MAX, INLINE_WORK_MAX, OPERATION_WORK, value_work
from kvorum.proto.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest
from kvorum.runtime.clock import monotonic_s, read_deadline_s

Steps = Generator[int, None, Chunks]
"""A read in steps. Each yields the growth of its memory in bytes; the last returns the response."""
_Candidates = Iterator[tuple[list[tuple[Any, bytes]], int]]
"""For each step, the sort key and row key of what may be returned, and how many keys matched."""

STEP_KEYS: Final = 512
"""Keys scanned per step: 0.2 to 1 ms."""
STEP_RECORDS: Final = 1024
"""Keys that are filtered and sorted by the index per step."""
STEP_BYTES: Final = 256 * 1024
"""Bytes of values read per step, exceeded by at most one value. They stay in the CPU cache."""
READ_AHEAD_BYTES: Final = 4 * 1024 * 1024
"""A response up to this size is whole when it is sent, and so delays no compaction."""
HELD_BYTES_MAX: Final = 64 * 1024 * 1024
"""What a streamed read keeps in memory."""
RUN_BYTES: Final = 1024 * 1024
RUN_KEYS: Final = 16 * STEP_KEYS
"""Keys, or bytes of them, that are sorted at once. Sorted runs are merged in steps."""
SORTED_KEY_BYTES: Final = 150
"""The memory of a key that waits to be sorted."""


class _Kept:
    """The bytes of encoded values that all ranges of one streamed read hold in memory."""

    def __init__(self) -> None:
        self.size = 0


def long_range(store: Store, request: RangeRequest, *, streamed: bool = False) -> Steps:
    """Return the steps of a range. If it is `streamed`, its values can be dropped and read again.

    Raises:
        FutureRevisionError, CompactedError
    """
    revision = request.revision if request.revision > 0 else store.revision
    store.check_readable(revision, store.revision)
    kept = _Kept() if streamed else None
    return _pinned(store, revision, begin_range(store, request, revision, kept))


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
    work_max, end_s = store.work + INLINE_WORK_MAX, read_deadline_s(INLINE_STEPS_MAX)
    try:
        while store.work <= work_max and monotonic_s() < end_s:
            next(steps)
    except StopIteration as end:
        return b"".join(end.value.parts)
    steps.close()
    return None


def long_txn(store: Store, request: TxnRequest, *, streamed: bool = False) -> Steps:
    """Return the steps of a read-only transaction. See `long_range`."""
    kept = _Kept() if streamed else None
    # Start both branches now: a compaction may come before the compares are decided.
    success = _begin_branch(store, request.success, kept)
    failure = _begin_branch(store, request.failure, kept)
    steps = _txn_steps(store, request.compare, store.revision, success, failure)
    # Pin the oldest revision that a range of either branch can read.
    named = (operation.request_range.revision for operation in (*request.success, *request.failure))
    readable = (revision for revision in named if revision >= max(store.compact_revision, 1))
    return _pinned(store, min(store.revision, min(readable, default=store.revision)), steps)


def _begin_branch(
    store: Store, branch: Iterable[RequestOp], kept: _Kept | None
) -> list[Steps] | type[WireError]:
    """Start a branch's ranges, or return the error to raise if the branch is taken."""
    ranges = []
    for operation in branch:
        range_request = operation.request_range
        try:
            check_range_in(store, range_request)
        except WireError as error:
            return type(error)  # an instance would be in a cycle with its traceback's frames
        revision = range_request.revision if range_request.revision > 0 else store.revision
        ranges.append(begin_range(store, range_request, revision, kept))
    return ranges


def _pinned(store: Store, revision: int, steps: Steps) -> Steps:
    """Run `steps` with a pin of `revision`. Raises CompactedError if that is revoked."""
    pin = store.pins.add(revision)
    try:
        while not pin.is_revoked:
            yield next(steps)
    except StopIteration as end:
        chunks: Chunks = end.value
        return chunks._replace(revision=revision)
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
    succeeded = yield from all_hold_at(store, compares, revision)
    ranges = success if succeeded else failure
    if not isinstance(ranges, list):
        raise ranges
    parts, keys, range_head = [txn_head(succeeded)], 0, revision_header(revision)
    rows: dict[int, Rows] = {}
    for steps in ranges:
        chunks = yield from steps
        parts += (response_head(b"\x0a", len(range_head) + chunks.size), range_head)
        rows |= {len(parts) + at: part_rows for at, part_rows in chunks.rows.items()}
        parts += chunks.parts
        keys += chunks.keys
        store.work += OPERATION_WORK
        yield 0
    store.counters.txns += len(ranges) > 1
    store.counters.ranges += len(ranges)
    return Chunks(parts, keys, rows)


def all_hold_at(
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
    rows = scan_rows(store, compare.key, range_bound(compare.range_end), revision, keys_max=0)
    for _, values in scan_values(store, rows):
        if not all(map(holds_for, parse_all(values).kvs)):
            return False
        has_keys = has_keys or bool(values)
        yield 0
    return has_keys or holds_for_none(compare)


def begin_range(
    store: Store,
    request: RangeRequest,
    revision: int,
    kept: _Kept | None = None,
    *,
    as_older: bool = False,
) -> Steps:
    """Return the steps of a range. The caller keeps `revision` from being compacted.

    With `as_older`, it loads the values that it would need if `revision` were not the current one.
    """
    current = store.is_current(revision) and not as_older
    counting = begin_count(store, request.key, range_bound(request.range_end), revision)
    return _range_steps(store, request, revision, counting, kept, current=current)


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
    kept: _Kept | None,
    *,
    current: bool,
) -> Steps:
    """Count, select and encode. If `revision` is `current`, the index can filter and sort."""
    count = yield from counting
    if request.count_only or not count:
        return Chunks([range_tail(count, more=False)], keys=0)
    selected = selection(request, count)
    end = range_bound(request.range_end)
    rows = scan_rows(store, request.key, end, revision, selected.fetch_max or count)
    matching = count
    if selected.filtered or selected.reorders:
        if selected.target == SORT_BY_KEY and not selected.filtered:
            choosing = _reversed(store, rows, selected.limit)
        elif current and selects_by_index(request, selected):
            records = _scan_records(
                store, request.key, end or b"", revision, selected.fetch_max or count
            )
            choosing = _chosen(store, _by_index(records, request, selected), selected)
        else:
            choosing = _chosen(store, _by_values(store, rows, request, selected), selected)
        chosen, matching = yield from choosing
        rows = (chosen[at : at + STEP_KEYS] for at in range(0, len(chosen), STEP_KEYS))
    chunks = yield from _encode(store, rows, kept, keys_only=request.keys_only)
    chunks.parts.append(range_tail(count, more=0 < selected.limit < matching))
    return chunks


def _encode(
    store: Store, lists: Iterable[Sequence[bytes]], kept: _Kept | None, *, keys_only: bool
) -> Steps:
    """Encode rows as the field `kvs`, a part in each step.

    `kept` is None unless the read is streamed. Then a part may stay empty, to be read from its
    `sources` entry when the client takes it.
    """
    parts: list[bytes] = []
    sources: dict[int, Rows] = {}
    keys = 0
    for row_keys in lists:
        if not row_keys:
            yield 0  # skipping deleted keys is a step too
        left = row_keys
        while left:
            may_locate = kept is not None and kept.size >= READ_AHEAD_BYTES and not keys_only
            part, rows = b"", _locate(store, left) if may_locate else None
            if rows is None:
                may_keep = kept is None or kept.size < HELD_BYTES_MAX
                part, rows = _read(store, left, keys_only=keys_only, may_keep=may_keep)
            if kept is not None:
                kept.size += len(part)
                sources[len(parts)] = rows
            parts.append(part)
            count = len(rows.row_keys) // PUT_ROW_BYTES
            keys, left = keys + count, left[count:]
            yield len(part) + (0 if kept is None else rows.held_bytes)
    return Chunks(parts, keys, sources)


def _locate(store: Store, row_keys: Sequence[bytes]) -> Rows | None:
    """Find where the first rows' values are in the file. None means that they have to be read."""
    if store.is_damaged:  # an error in the middle of a response cannot name its cause
        return None
    places, sizes = store.backend.locator.locate(row_keys, STEP_BYTES)
    if not sizes:
        return None
    store.work += value_work(len(sizes), 0)
    return Rows(b"".join(row_keys[: len(sizes)]), encoded_kvs_size(sizes), False, places)


def _read(
    store: Store, row_keys: Sequence[bytes], *, keys_only: bool, may_keep: bool
) -> tuple[bytes, Rows]:
    """Read one step's rows. Returns their encoding (b"" unless `may_keep`), and their `Rows`."""
    values = store.first_values(row_keys, STEP_BYTES)
    fields = encoded_kvs(values, keys_only=keys_only)
    part = b"".join(fields) if may_keep else b""
    size = len(part) or sum(map(len, fields))
    return part, Rows(b"".join(row_keys[: len(values)]), size, keys_only)


def scan_rows(
    store: Store, start: bytes, end: bytes | None, revision: int, keys_max: int
) -> Iterator[Sequence[bytes]]:
    """Yield the row keys of a range at a revision, in key order, a list for each step.

    It stops after `keys_max` rows; 0: at the end of the range.
    """
    if end is None:
        yield store.index.rows_at(start, None, revision)  # the single key `start`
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


def _scan_records(
    store: Store, start: bytes, end: bytes, revision: int, keys_max: int
) -> Iterator[list[bytes]]:
    """Yield the records of a range's first `keys_max` keys at a revision, a list for each step."""
    index = store.index
    next_start: bytes | None = start
    while next_start is not None and keys_max > 0:
        if store.is_current(revision):
            keys = index.live_keys(next_start, end, min(keys_max, STEP_RECORDS))
            next_start = keys[-1] + b"\0" if keys else None
            store.work += len(keys)
            records = index.records_of(keys)
        else:
            keys, next_start = index.known_keys(next_start, end, STEP_RECORDS)
            store.work += len(keys)
            records = yield from _records_at(store, keys, revision)
        yield records[:keys_max]
        keys_max -= len(records)


def _records_at(
    store: Store, keys: list[bytes], revision: int
) -> Generator[list[bytes], None, list[bytes]]:
    """Return the records that `keys` had at a revision, if they existed. Yields empty steps.

    The index has only a key's newest numbers, so a key that has changed since needs its value.
    """
    index, bound = store.index, first_row(revision + 1)
    records: list[bytes] = []
    changed: dict[bytes, int] = {}
    for key, record in zip(keys, index.records_of(keys), strict=True):
        if record < bound:
            if is_alive(record):
                records.append(record)
        elif (row := index.row_at(key, revision)) is not None:
            changed[row] = len(records)
            records.append(row)
    for rows, values in scan_values(store, [list(changed)] if changed else []):
        for row, kv in zip(rows, parse_all(values).kvs, strict=True):
            records[changed[row]] = first_known(row, kv.create_revision, kv.version)
        yield []
    return records


def _by_index(
    lists: Iterable[list[bytes]], request: RangeRequest, selected: Selection
) -> _Candidates:
    """Filter lists of index records, and take the sort keys from them without reading values."""
    for step, records in enumerate(lists):
        best, matching = select_records(records, request, selected.limit)
        # Steps ascend by key, and a stable sort keeps the order within each.
        by_key = selected.target == SORT_BY_KEY
        keys = (
            [step] * len(best) if by_key else map(int.from_bytes, fields_of(best, selected.target))
        )
        rows = [record[:PUT_ROW_BYTES] for record in best]
        yield list(zip(keys, rows, strict=True)), matching


def _by_values(
    store: Store, lists: Iterable[Sequence[bytes]], request: RangeRequest, selected: Selection
) -> _Candidates:
    target = selected.target
    for rows, values in scan_values(store, lists):
        pairs = [
            (kv.key if target == SORT_BY_KEY else sort_key(kv, target), row)
            for row, kv in zip(rows, parse_all(values).kvs, strict=True)
            if not selected.filtered or matches(kv, request)
        ]
        yield pairs, len(pairs)


def _reversed(
    store: Store, lists: Iterable[Sequence[bytes]], limit: int
) -> Generator[int, None, tuple[list[bytes], int]]:
    """Like `_chosen`, for descending key order without a filter, which needs no sort keys."""
    chosen: list[bytes] = []
    for rows in lists:
        chosen += rows
        store.work += len(rows)
        yield 0
    chosen.reverse()
    return chosen[: limit or None], len(chosen)


def _chosen(
    store: Store, candidates: _Candidates, selected: Selection
) -> Generator[int, None, tuple[list[bytes], int]]:
    """Sort and limit. Returns the row keys, and the number of matching keys."""
    limit, descending = selected.limit, selected.order == SORT_DESCEND
    chosen: list[bytes] = []
    runs: list[list[tuple[Any, bytes]]] = []
    run: list[tuple[Any, bytes]] = []
    matching = held_bytes = run_bytes = 0
    for pairs, matched in candidates:
        run += pairs
        matching += matched
        grown_bytes = _size(pairs)
        run_bytes += grown_bytes
        held_bytes += grown_bytes
        yield grown_bytes
        if len(run) >= RUN_KEYS or run_bytes >= RUN_BYTES:
            runs.append(_sorted(run, limit, descending=descending))
            freed_bytes = run_bytes - _size(runs[-1]) if limit else 0
            run, run_bytes = [], 0
            held_bytes -= freed_bytes
            yield -freed_bytes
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
    yield -held_bytes
    return chosen, matching


def _size(run: list[tuple[Any, bytes]]) -> int:
    """Estimate the memory of a run, whose sort keys are all numbers or all bytes."""
    has_bytes = run and isinstance(run[0][0], bytes)
    return SORTED_KEY_BYTES * len(run) + (sum([len(key) for key, _ in run]) if has_bytes else 0)


def _sorted(
    run: list[tuple[Any, bytes]], limit: int, *, descending: bool
) -> list[tuple[Any, bytes]]:
    run.sort(key=itemgetter(0), reverse=descending)
    return run[: limit or None]
