"""Range, Put, DeleteRange and Compact on a store. Each function returns an encoded response.

The response lacks its header (field 1), which the caller prepends with the store's revision after
the call. Stored values are copied into it as they are.

Requests were validated before the proposal (`checks`), but nothing here relies on that: every
possible Raft entry has a result.

Source: docs/facts/client.md, "Reading keys" and "Changing keys"; order of checks, quirks and
sub-headers as in stock 3.5.1 and 3.4.23 (`tests/interop/test_stock_hash.py` compares the bytes).
"""

import math
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from kvorum.errors import (
    AnswerTooLargeError,
    CompactedError,
    CorruptionError,
    FutureRevisionError,
    KeyNotFoundError,
    LeaseNotFoundError,
)
from kvorum.mvcc.checks import SINGLE_KEYS_MAX
from kvorum.mvcc.compaction import Compaction
from kvorum.mvcc.keyvalue import parse, value_of, without_value
from kvorum.mvcc.record import is_alive
from kvorum.mvcc.record_sort import select_records
from kvorum.mvcc.revision import PUT_ROW_BYTES
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import INLINE_STEPS_MAX, INLINE_WORK_MAX, value_work
from kvorum.mvcc.write import WriteTxn
from kvorum.proto.alarms import damage_status
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
)
from kvorum.proto.wire import varint
from kvorum.runtime.clock import monotonic_s, read_deadline_s
from kvorum.storage.buckets import KEY

SORT_NONE, SORT_ASCEND, SORT_DESCEND = 0, 1, 2
SORT_BY_KEY, SORT_BY_VERSION, SORT_BY_CREATE, SORT_BY_MOD, SORT_BY_VALUE = range(5)

_MORE: Final = b"\x18\x01"
_SUCCEEDED: Final = b"\x10\x01"
_RESPONSES: Final = b"\x1a"

KEYS_AT_ONCE_MAX: Final = 1000
"""The most keys that a range reads inline: 2 to 3 ms. `long_reads` handles more."""
BYTES_AT_ONCE_MAX: Final = 8 * 1024 * 1024
"""The most bytes of values that a range reads inline."""

WRITE_RESPONSE_BYTES_MAX: Final = 128 * 1024 * 1024
"""The largest response to a write.

It is built at once, in 0.1 to 0.3 s and with three times its size in memory.
"""


class _FieldPrefixes(dict[int, bytes]):
    """A cache of a field's tag and length, by message size.

    A lookup takes 30 ns and `tag + varint(size)` 150, once per key of a response.
    """

    def __init__(self, tag: bytes, kept_max: int = 0x4000) -> None:
        super().__init__()
        self._tag, self._kept_max = tag, kept_max

    def __missing__(self, size: int) -> bytes:
        prefix = self._tag + varint(size)
        if size < self._kept_max:
            self[size] = prefix
        return prefix


_KVS: Final = _FieldPrefixes(b"\x12")  # RangeResponse.kvs and PutResponse.prev_kv are both field 2
_PREV_KVS: Final = _FieldPrefixes(b"\x1a")  # DeleteRangeResponse.prev_kvs


def range_bound(range_end: bytes) -> bytes | None:
    """Convert a `range_end` to the index's `end`: None for one key, b"" for unbounded."""
    if not range_end:
        return None
    return b"" if range_end == b"\0" else range_end


# Range.


def range_inline(store: Store, request: RangeRequest, head: bytes) -> bytes | None:
    """Return `head` and a range's response, or None if reading it would block the event loop."""
    return _range(store, request, store.revision, head, inline=True)


def range_at(store: Store, request: RangeRequest, newest: int, head: bytes = b"") -> bytes:
    """Read a range with `newest` as the current revision, so that a txn sees its own writes.

    `head` is the response header, passed in so that a large response is joined only once.

    Raises:
        FutureRevisionError, CompactedError
    """
    response = _range(store, request, newest, head, inline=False)
    assert response is not None
    return response


def _range(
    store: Store, request: RangeRequest, newest: int, head: bytes, *, inline: bool
) -> bytes | None:
    store.counters.ranges += 1
    key, end, revision = request.key, request.range_end, request.revision
    if revision > 0:
        store.check_readable(revision, newest)
    if not end and (revision <= 0 or revision == newest):
        record = store.index.record(key)
        if record is None or not is_alive(record):
            return head
        if not (request.count_only or is_filtered(request)):
            stored = store.value(record[:PUT_ROW_BYTES])
            if request.keys_only:
                stored = without_value(stored)
            return b"".join((head, _KVS[len(stored)], stored, b"\x20\x01"))  # count = 1
    return _range_many(store, request, revision if 0 < revision < newest else 0, head, inline)


def is_filtered(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


class Selection(NamedTuple):
    """Which keys of a range go into the response, and in which order."""

    limit: int
    """The most keys in the response; 0 is unlimited."""
    fetch_max: int
    """The keys to scan, in key order; 0 is all."""
    filtered: bool
    target: int
    order: int

    @property
    def reorders(self) -> bool:
        """Whether the response is not in ascending key order."""
        return self.order == SORT_DESCEND or (
            self.order == SORT_ASCEND and self.target != SORT_BY_KEY
        )


def selection(request: RangeRequest, count: int) -> Selection:
    """Return what a request selects from a range of `count` keys."""
    # Ignore a limit that is never reached: it may be 2^63 - 1, which overflows when incremented.
    limit = request.limit if 0 < request.limit < count else 0
    filtered, order, target = is_filtered(request), int(request.sort_order), request.sort_target
    if target != SORT_BY_KEY and order == SORT_NONE:
        # A target without an order ascends, but stock sorts only the first limit + 1 keys.
        fetch_max, order = limit + 1 if limit and not filtered else 0, SORT_ASCEND
    elif filtered or (order != SORT_NONE and (target, order) != (SORT_BY_KEY, SORT_ASCEND)):
        fetch_max = 0
    else:
        fetch_max = limit
    return Selection(limit, fetch_max, filtered, target, order)


def selects_by_index(request: RangeRequest, selected: Selection) -> bool:
    """Return whether a range filters or sorts by what the index has of the current revision."""
    return (
        (selected.filtered or selected.reorders)
        and SORT_BY_KEY <= selected.target < SORT_BY_VALUE
        and SORT_NONE <= selected.order <= SORT_DESCEND
        # The row of `restore --bump-revision` has the empty key, and lacks its record's numbers.
        and bool(request.key and request.range_end)
    )


def _range_many(
    store: Store, request: RangeRequest, revision: int, head: bytes, inline: bool
) -> bytes | None:
    """Read a range at `revision` (0: the current one). None if it is too large for `inline`."""
    start, end = request.key, range_bound(request.range_end)
    index = store.index
    if revision:
        count, nets = index.count_terms(start, end, revision)  # the current count, and its changes
        work_max = store.work + INLINE_WORK_MAX
        for net, work in nets:
            count -= net
            store.work += work
            if inline and store.work > work_max:
                return None
    else:
        count = index.count(start, end)
    if request.count_only:
        return head + range_tail(count, more=False)
    selected = selection(request, count)
    if not revision and selects_by_index(request, selected):
        return _range_by_index(store, request, selected, count, head, inline=inline)
    limit, fetch_max, filtered, target, order = selected
    if inline and (fetch_max or count) > KEYS_AT_ONCE_MAX:
        return None
    rows: list[bytes] | None
    if not revision:
        rows = index.newest_rows(start, end, fetch_max)
    elif inline and end is not None:
        rows = _rows_inline(store, start, end, revision, fetch_max)
    else:
        rows = index.rows_at(start, end, revision, fetch_max)
    if rows is None:
        return None
    values = _values_inline(store, rows) if inline else store.values(rows)
    if values is None:
        return None
    matching = count
    if filtered:
        values = [stored for stored in values if matches(parse(stored), request)]
        matching = len(values)
    if selected.reorders:
        _sort(values, target, order == SORT_DESCEND)
    if limit:
        del values[limit:]
    tail = range_tail(count, more=0 < limit < matching)
    return b"".join((head, *encoded_kvs(values, keys_only=request.keys_only), tail))


def _range_by_index(
    store: Store,
    request: RangeRequest,
    selected: Selection,
    count: int,
    head: bytes,
    *,
    inline: bool,
) -> bytes | None:
    """Read a filtered or sorted range of `count` keys, and load only the values that it returns."""
    index, limit, visited = store.index, selected.limit, selected.fetch_max or count
    if inline and visited > (INLINE_WORK_MAX if 0 < limit < KEYS_AT_ONCE_MAX else KEYS_AT_ONCE_MAX):
        return None
    store.work += visited
    keys = index.live_keys(request.key, range_bound(request.range_end), selected.fetch_max)
    records, matching = select_records(index.records_of(keys), request, limit)
    rows = [record[:PUT_ROW_BYTES] for record in records]
    values = _values_inline(store, rows) if inline else store.values(rows)
    if values is None:
        return None
    tail = range_tail(count, more=0 < limit < matching)
    return b"".join((head, *encoded_kvs(values, keys_only=request.keys_only), tail))


def _rows_inline(
    store: Store, start: bytes, end: bytes, revision: int, fetch_max: int
) -> list[bytes] | None:
    """Return a range's rows at a revision, or None if too many deleted keys are in the way."""
    result: list[bytes] = []
    # The second scan makes up for the keys of the first that did not exist then.
    for limit in (fetch_max or KEYS_AT_ONCE_MAX, KEYS_AT_ONCE_MAX):
        rows, next_start = store.rows_from(start, end, revision, limit)
        result += rows
        if next_start is None or 0 < fetch_max <= len(result):
            return result[: fetch_max or None]
        start = next_start
    return None


def encoded_kvs(values: list[bytes], *, keys_only: bool) -> list[bytes]:
    """Encode stored values as the field `kvs` of a response, in parts."""
    if keys_only:
        response = parse_all(values)
        for kv in response.kvs[:]:
            kv.ClearField("value")
        return [response.SerializeToString()]
    chunks = [b""] * (2 * len(values))
    chunks[::2] = map(_KVS.__getitem__, map(len, values))
    chunks[1::2] = values
    return chunks


def encoded_kvs_size(sizes: list[int]) -> int:
    """Return the size of the field `kvs` with whole values of these sizes."""
    return sum([size + len(_KVS[size]) for size in sizes])


def parse_all(values: list[bytes]) -> RangeResponse:
    """Parse stored values into `kvs`. One message takes half the time of one for each.

    Raises:
        CorruptionError: one is not a KeyValue.
    """
    try:
        return RangeResponse.FromString(b"".join(encoded_kvs(values, keys_only=False)))
    except DecodeError:
        return RangeResponse(kvs=map(parse, values))  # its error shows the row


def range_tail(count: int, *, more: bool) -> bytes:
    """Encode the fields `more` and `count` of a response."""
    return (_MORE if more else b"") + (b"\x20" + varint(count) if count else b"")


def matches(kv: KeyValue, request: RangeRequest) -> bool:
    """Return whether a key passes the request's revision filters; 0 is no bound."""
    mod, create = kv.mod_revision, kv.create_revision
    return (
        (not request.max_mod_revision or mod <= request.max_mod_revision)
        and (not request.min_mod_revision or mod >= request.min_mod_revision)
        and (not request.max_create_revision or create <= request.max_create_revision)
        and (not request.min_create_revision or create >= request.min_create_revision)
    )


def _sort(values: list[bytes], target: int, descending: bool) -> None:
    """Sort stored values. Ties, whose order stock leaves undefined, stay in key order."""
    if target == SORT_BY_KEY:
        values.reverse()  # they are in ascending key order
        return
    values.sort(key=lambda stored: sort_key(parse(stored), target), reverse=descending)


def sort_key(kv: KeyValue, target: int) -> Any:
    """Return a key's sort field: a number, or its value."""
    if target == SORT_BY_VERSION:
        return kv.version
    if target == SORT_BY_CREATE:
        return kv.create_revision
    if target == SORT_BY_MOD:
        return kv.mod_revision
    if target == SORT_BY_VALUE:
        return kv.value
    return 0  # an unknown target does not reorder


def get_fast(store: Store, key: bytes, head: bytes) -> bytes:
    """Read one key at the current revision (fast path)."""
    store.counters.ranges += 1
    record = store.index.record(key)
    if record is None or not is_alive(record):
        return head
    row = record[:PUT_ROW_BYTES]
    stored = store.backend.get(KEY, row) or store.value(row)  # which reports a missing row
    return b"".join((head, _KVS[len(stored)], stored, b"\x20\x01"))  # count = 1


# Put.


def apply_put(store: Store, request: PutRequest, *, awaited: bool = True) -> bytes:
    """Put one key. The response is only built if it is `awaited` by a client of this member.

    Raises:
        LeaseNotFoundError: the lease does not exist.
        KeyNotFoundError: ignore_value or ignore_lease for a missing key.
        StatusError: the previous value is damaged. The key was put.
    """
    lease = request.lease
    if lease and not store.lessor.exists(lease):
        raise LeaseNotFoundError
    if (request.ignore_value or request.ignore_lease) and not store.index.count(request.key, None):
        raise KeyNotFoundError
    txn = store.begin()
    try:
        body = put_in(store, txn, request, awaited)
    except CorruptionError:
        put_in(store, txn, request, awaited=False)  # raises again if the write needs that value
        txn.end()
        raise damage_status() from None
    txn.end()
    return body


def put_in(store: Store, txn: WriteTxn, request: PutRequest, awaited: bool) -> bytes:
    """Apply a validated put in `txn`. Returns the encoded `prev_kv` if it is awaited, else b""."""
    key, value, lease = request.key, request.value, request.lease
    body = b""
    ignore_value, wants_previous = request.ignore_value, awaited and request.prev_kv
    if ignore_value or wants_previous:
        rows = store.index.newest_rows(key, end=None)
        previous = store.value(rows[0]) if rows else b""
        if ignore_value:
            value = value_of(previous)
        if wants_previous and rows:
            body = _KVS[len(previous)] + previous
    if request.ignore_lease:
        lease = store.leases.get(key, 0)
    txn.put(key, value, lease)
    return body


# DeleteRange.


def apply_delete_range(store: Store, request: DeleteRangeRequest, *, awaited: bool = True) -> bytes:
    """Delete a range. The response is only built if it is `awaited`.

    Raises:
        AnswerTooLargeError: the response is too large. The keys were deleted.
        StatusError: a previous value is damaged. The keys were deleted.
    """
    revision, txn = store.revision, store.begin()
    try:
        body = delete_range_in(store, txn, request, WRITE_RESPONSE_BYTES_MAX if awaited else None)
    except CorruptionError:
        delete_range_in(store, txn, request, max_bytes=None)  # the read failed, before any delete
        txn.end()
        raise damage_status() from None
    txn.end()
    if body is None:
        raise AnswerTooLargeError.after(revision)
    return body


def delete_range_in(
    store: Store, txn: WriteTxn, request: DeleteRangeRequest, max_bytes: int | None
) -> bytes | None:
    """Delete a range in an open transaction.

    `max_bytes` limits the response in bytes; None means that it is not needed. Returns None if the
    response would exceed it.
    """
    start, end = request.key, range_bound(request.range_end)
    previous: list[bytes] | None = []
    if max_bytes is not None and request.prev_kv:
        previous = _values_within(store, store.index.newest_rows(start, end), max_bytes)
    deleted = txn.delete_range(start, end)
    if previous is None:
        return None
    if not deleted:
        return b""
    parts = [b"\x10", varint(deleted)]
    for stored in previous:
        parts += (_PREV_KVS[len(stored)], stored)
    return b"".join(parts)


def _values_inline(store: Store, rows: list[bytes]) -> list[bytes] | None:
    return _values_within(store, rows, BYTES_AT_ONCE_MAX, read_deadline_s(INLINE_STEPS_MAX))


def _values_within(
    store: Store, rows: list[bytes], max_bytes: int, end_s: float = math.inf
) -> list[bytes] | None:
    """Return the values of `rows`, or None if they exceed `max_bytes` or take until `end_s`."""
    if len(rows) <= SINGLE_KEYS_MAX:  # few enough to read before their size is known
        few = store.values(rows)
        size = sum(map(len, few))
        store.work += value_work(len(few), size)
        return few if size <= max_bytes else None
    values: list[bytes] = []
    while len(values) < len(rows):
        if values and monotonic_s() >= end_s:
            return None
        batch = store.first_values(rows[len(values) :], max_bytes + 1)
        max_bytes -= sum(map(len, batch))
        if max_bytes < 0:
            return None
        values += batch
    return values


# Compact.


def apply_compaction(store: Store, request: CompactionRequest) -> Compaction:
    """Compact the history before a revision. The response body is empty.

    For a `physical` compaction the caller waits, through `Compaction.done` and `on_done`.

    Raises:
        CompactedError, FutureRevisionError
    """
    return store.compact(request.revision)


# Parts of a transaction.


def check_range_in(store: Store, request: RangeRequest) -> None:
    """Reject a transaction's range whose revision is unreadable.

    Raises:
        FutureRevisionError, CompactedError
    """
    # Unlike in a standalone range, a negative revision is checked too.
    if request.revision > store.revision:
        raise FutureRevisionError
    if request.revision and request.revision < store.compact_revision:
        raise CompactedError


def txn_head(succeeded: bool) -> bytes:
    """Return the start of a transaction's response, after its header."""
    return _SUCCEEDED if succeeded else b""


def response_head(tag: bytes, size: int) -> bytes:
    """Return the tags and lengths before an operation's response of `size` bytes."""
    length = varint(size)
    return _RESPONSES + varint(len(tag) + len(length) + size) + tag + length


def revision_header(revision: int) -> bytes:
    """Encode the header of an operation's response, which has only a revision."""
    field = b"\x18" + varint(revision)
    return b"\x0a" + varint(len(field)) + field
