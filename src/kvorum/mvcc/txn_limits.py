"""Limits the reads of a writing transaction, by a dry run before it is proposed.

Apply cannot yield, and must not reject an entry by one member's limit. Yet a few bytes can name
every key, or a large value, thousands of times. So the proposing member first runs every compare
and range of both branches, in steps, and rejects the transaction if that takes too much work.

If the response may be too large, it then measures that of the branch which would run now, and
rejects the transaction instead of deleting what it could not return.
"""

from bisect import bisect_left
from collections.abc import Generator, Sequence
from itertools import accumulate, chain
from typing import Final

from kvorum.errors import ReadTooLargeError, TooManyKeysError
from kvorum.mvcc.checks import SINGLE_KEYS_MAX, Lookup
from kvorum.mvcc.compares import BY_VALUE
from kvorum.mvcc.long_reads import all_hold_at, begin_range, scan_rows, scan_values
from kvorum.mvcc.requests import WRITE_RESPONSE_BYTES_MAX, range_bound, selection, selects_by_index
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import (
    BYTES_PER_WORK,
    INLINE_STEPS_MAX,
    INLINE_WORK_MAX,
    OPERATION_WORK,
    value_work,
)
from kvorum.proto.rpc_pb2 import Compare, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest
from kvorum.runtime.clock import monotonic_s, read_deadline_s

WRITE_KEYS_MAX: Final = 1_000_000
"""Work (see `mvcc.work`) that the reads of a writing transaction may take: 0.5 to 1 s."""

_Steps = Generator[int]
"""Each step yields the work that apply would do beyond what the step did."""


class DryRun:
    """Adds up the work of `lookups`, the compares and ranges of `request`, in bounded steps."""

    def __init__(self, store: Store, request: TxnRequest, lookups: Sequence[Lookup]) -> None:
        self._store = store
        self._request = request
        self._lookups = lookups
        self._restart()

    def step(self) -> bool:
        """Take one step. Return whether the transaction has passed.

        Raises:
            TooManyKeysError, ReadTooLargeError: it has failed.
        """
        store = self._store
        if self._reloads != store.reloads or self._pin.is_revoked:  # its rows may be gone
            self.close()
            self._restart()
        work_before, end_s = store.work, read_deadline_s(INLINE_STEPS_MAX)
        self._step_began = work_before
        for predicted in self._steps:
            self.work += predicted
            if store.work - work_before >= INLINE_WORK_MAX or monotonic_s() >= end_s:
                passed = False
                break
        else:
            passed = True
        self.work += store.work - work_before
        if passed or self.work > WRITE_KEYS_MAX:
            self.close()
        if self.work > WRITE_KEYS_MAX:
            raise TooManyKeysError
        return passed

    def close(self) -> None:
        """Abandon the dry run, which unblocks compactions."""
        self._steps.close()
        self._pin.release()

    def _restart(self) -> None:
        store = self._store
        self._reloads = store.reloads  # it changes when a leader's snapshot replaces the store
        self._steps = self._run()
        self._pin = store.pins.add(store.compact_revision)
        self.work = self._step_began = 0  # the latter is `store.work` when this step began

    def _run(self) -> _Steps:
        """Measure the work of the reads, and then the size of the response."""
        store = self._store
        yield from _measure(store, self._request, self._lookups)
        # `step` has yet to add the work of the current step to `self.work`.
        read_work, counted = self.work + store.work - self._step_began, store.work
        for size_bytes in _sizes_if_large(store, self._request, self._lookups, read_work):
            if size_bytes > WRITE_RESPONSE_BYTES_MAX:
                self._pin.release()
                raise ReadTooLargeError
            yield counted - store.work  # negative: these reads do not count towards the limit
            counted = store.work
        yield counted - store.work


def _measure(store: Store, request: TxnRequest, lookups: Sequence[Lookup]) -> _Steps:
    seen = set()
    ranges = []
    for lookup in lookups:
        if isinstance(lookup, DeleteRangeRequest):
            continue  # only the size of its response is limited
        store.work += OPERATION_WORK
        if isinstance(lookup, RangeRequest):
            ranges.append(lookup)
            yield from _measure_range(store, lookup, SINGLE_KEYS_MAX // len(lookups))
        elif not lookup.range_end:
            yield from _measure_compare(store, lookup)
        elif (name := lookup.SerializeToString()) not in seen:
            seen.add(name)  # apply evaluates equal range compares once
            yield from _measure_compare(store, lookup)
        yield 0
    if ranges:
        yield from _measure_own_puts(store, request, ranges)


def _sizes_if_large(
    store: Store, request: TxnRequest, lookups: Sequence[Lookup], read_work: int
) -> Generator[int]:
    """Yield `_response_sizes`, unless both branches together read far less than the limit."""
    read_bytes, small_bytes = read_work * BYTES_PER_WORK, WRITE_RESPONSE_BYTES_MAX // 2
    rows = chain.from_iterable(
        scan_rows(store, lookup.key, range_bound(lookup.range_end), store.revision, keys_max=0)
        for lookup in lookups
        if isinstance(lookup, DeleteRangeRequest)
    )
    for _, values in scan_values(store, rows):
        if (read_bytes := read_bytes + sum(map(len, values))) >= small_bytes:
            break
        yield 0
    if read_bytes >= small_bytes:
        yield from _response_sizes(store, request)


def _response_sizes(store: Store, request: TxnRequest) -> Generator[int]:
    """Read what the transaction would return now. Each step yields the bytes so far."""
    revision, total_bytes = store.revision, 0
    deleted: list[DeleteRangeRequest] = []
    operations = yield from _branch(store, request, revision)
    while operations:
        operation = operations.pop()
        kind, deletion = operation.WhichOneof("request"), operation.request_delete_range
        read = operation.request_range if kind == "request_range" else None
        if kind == "request_txn":
            operations += yield from _branch(store, operation.request_txn, revision)
        elif deletion.prev_kv:
            read = RangeRequest(key=deletion.key, range_end=deletion.range_end)
        elif operation.request_put.prev_kv:
            read = RangeRequest(key=operation.request_put.key)
        store.work += 1 + len(deleted)
        if read is not None and read.revision > 0:
            is_returned = store.compact_revision <= read.revision <= revision  # or apply fails
        else:  # what the transaction has deleted by then is not returned
            is_returned = read is not None and not any(_overlap(read, prior) for prior in deleted)
        if read is not None and is_returned:
            at = read.revision if read.revision > 0 else revision
            for grown_bytes in begin_range(store, read, at):
                total_bytes += grown_bytes
                yield total_bytes
        if kind == "request_delete_range":
            deleted.append(deletion)
        yield total_bytes


def _branch(store: Store, txn: TxnRequest, revision: int) -> Generator[int, None, list[RequestOp]]:
    """Return the operations that would run at `revision`, the last one first."""
    succeeded = yield from all_hold_at(store, txn.compare, revision)
    return (txn.success if succeeded else txn.failure)[::-1]


def _overlap(read: RangeRequest, deletion: DeleteRangeRequest) -> bool:
    start = max(read.key, deletion.key)
    ends = (range_bound(one.range_end or one.key + b"\0") for one in (read, deletion))
    return all(not end or start < end for end in ends)  # an empty end is unbounded


def _measure_compare(store: Store, compare: Compare) -> _Steps:
    """Visit the whole range: a key that ends the compare early now may change before apply."""
    key, end = compare.key, range_bound(compare.range_end)
    if compare.target != BY_VALUE:
        yield store.index.count(key, end)  # apply visits exactly these index keys
        return
    for _ in scan_values(store, scan_rows(store, key, end, store.revision, keys_max=0)):
        yield 0


def _measure_range(store: Store, request: RangeRequest, unsized_max: int) -> _Steps:
    """Read a range as apply would, unless the index tells its work.

    With a limit up to `unsized_max`, its share of `SINGLE_KEYS_MAX`, value sizes need not count.
    """
    if 0 < request.revision < store.compact_revision:
        return  # apply rejects it unread
    revision = request.revision if 0 < request.revision < store.revision else store.revision
    end = range_bound(request.range_end)
    if request.revision <= 0 < request.limit <= unsized_max and not request.count_only:
        count = store.index.count(request.key, end)
        selected = selection(request, count)
        if selects_by_index(request, selected):
            # A lock asks for its owner in both branches. A scan would tell only that value's size.
            yield (selected.fetch_max or count) + value_work(selected.limit or count, 0)
            return
    if request.revision >= revision and end is not None and not request.count_only:
        yield store.index.count_dead(request.key, end)  # by apply, this is an older revision
    without_values = RangeRequest()
    without_values.CopyFrom(request)
    without_values.keys_only = True  # the same reads, without keeping the values
    held_bytes = 0
    for grown_bytes in begin_range(store, without_values, revision, as_older=request.revision > 0):
        held_bytes += grown_bytes
        if held_bytes > WRITE_RESPONSE_BYTES_MAX:
            return  # apply stops reading here too
        yield 0


def _measure_own_puts(store: Store, request: TxnRequest, ranges: list[RangeRequest]) -> _Steps:
    """Ranges also read what the transaction itself puts, which is not in the store yet."""
    put_work: dict[bytes, int] = {}
    nested = [request]
    for txn in nested:
        for operation in (*txn.success, *txn.failure):
            if operation.HasField("request_txn"):
                nested.append(operation.request_txn)
            elif operation.HasField("request_put"):
                put = operation.request_put
                work = value_work(1, len(put.key) + len(put.value))
                put_work[put.key] = max(work, put_work.get(put.key, 0))
        store.work += 1 + len(txn.success) + len(txn.failure)
        yield 0
    keys = sorted(put_work)
    yield 0
    sums = [0, *accumulate(map(put_work.__getitem__, keys))]
    for range_request in ranges:
        end = range_bound(range_request.range_end or range_request.key + b"\0")
        low, high = (
            bisect_left(keys, range_request.key),
            bisect_left(keys, end) if end else len(keys),
        )
        store.work += 1
        yield 0 if range_request.count_only else max(0, sums[high] - sums[low])
