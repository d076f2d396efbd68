"""etcd's requests on a store: each function applies one and returns its encoded response.

The response comes without its header (field 1), which the caller puts in front of it:
`ResponseHeader` with the store's revision as it is after the call. Stored values go into a
response as they are.

What needs no look at the data has been refused before (`checks`), but nothing here relies on it:
whatever can stand in the log has an answer.

Source: docs/facts/client.md, "Reading keys" and "Changing keys"; order of checks, quirks and
sub-headers as stock 3.5.1 and 3.4.23 answer (`tests/interop/test_stock_hash.py` compares the
bytes).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from kvorum.errors import (
    AnswerTooLargeError,
    CompactedError,
    FutureRevisionError,
    KeyNotFoundError,
    LeaseNotFoundError,
)
from kvorum.mvcc.checks import SINGLE_KEYS_MAX
from kvorum.mvcc.compaction import Compaction
from kvorum.mvcc.keyvalue import parse, value_of, without_value
from kvorum.mvcc.record import is_alive
from kvorum.mvcc.revision import PUT_ROW_BYTES
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import INLINE_WORK_MAX, value_work
from kvorum.mvcc.write import WriteTxn
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest
from kvorum.proto.wire import varint
from kvorum.storage.buckets import KEY

SORT_NONE, SORT_ASCEND, SORT_DESCEND = 0, 1, 2
SORT_BY_KEY, SORT_BY_VERSION, SORT_BY_CREATE, SORT_BY_MOD, SORT_BY_VALUE = range(5)

_MORE: Final = b"\x18\x01"
_SUCCEEDED: Final = b"\x10\x01"
_RESPONSES: Final = b"\x1a"

KEYS_AT_ONCE_MAX: Final = 1000
"""Keys that a range may look at in one go: 2 to 3 ms. `long_reads` reads more, in steps."""
BYTES_AT_ONCE_MAX: Final = 8 * 1024 * 1024
"""As `KEYS_AT_ONCE_MAX`, of values."""

WRITE_ANSWER_BYTES_MAX: Final = 128 * 1024 * 1024
"""Of the answer to a write, which is put together in one go: 0.1 to 0.3 s, and three times its size
in memory."""


class _FieldPrefixes(dict[int, bytes]):
    """Tag and length in front of a message of some size, made when first needed.

    A look-up takes 30 ns, `tag + varint(size)` 150; a list of 10,000 keys asks for 10,000.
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
    """A request's `range_end` as `end` of the index: None: one key; b"": no end."""
    if not range_end:
        return None
    return b"" if range_end == b"\0" else range_end


# Range.


def apply_range(store: Store, request: RangeRequest, head: bytes = b"") -> bytes:
    """Read keys; at the newest revision, or an older one that is not compacted.

    Args:
        store: where.
        request: what.
        head: what the answer starts with (its header): a long one is put together only once.

    Raises:
        FutureRevisionError, CompactedError
    """
    return range_at(store, request, store.revision, head)


def range_briefly(store: Store, request: RangeRequest, head: bytes) -> bytes | None:
    """As `apply_range`, but None where that would hold up everybody else for long."""
    return _range(store, request, store.revision, head, briefly=True)


def range_at(store: Store, request: RangeRequest, newest: int, head: bytes = b"") -> bytes:
    """As `apply_range`, where `newest` is the newest revision: a write transaction sees its own."""
    answer = _range(store, request, newest, head, briefly=False)
    assert answer is not None
    return answer


def _range(
    store: Store, request: RangeRequest, newest: int, head: bytes, *, briefly: bool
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
            return head + _KVS[len(stored)] + stored + b"\x20\x01"
    return _range_many(store, request, revision if 0 < revision < newest else 0, head, briefly)


def is_filtered(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


class Selection(NamedTuple):
    """Which keys of a range go into the answer, and in which order."""

    limit: int
    """Of the answer; 0: none."""
    fetch_max: int
    """Keys to look at, in their order; 0: all."""
    filtered: bool
    target: int
    order: int

    @property
    def reorders(self) -> bool:
        """Whether the answer's order is not that of the keys."""
        return self.order == SORT_DESCEND or (
            self.order == SORT_ASCEND and self.target != SORT_BY_KEY
        )


def selection(request: RangeRequest, count: int) -> Selection:
    """What a request selects from a range of `count` keys."""
    # One that nothing reaches is none. It may be as high as 2^63 - 1, and one more is no int64.
    limit = request.limit if 0 < request.limit < count else 0
    filtered, order, target = is_filtered(request), int(request.sort_order), request.sort_target
    if target != SORT_BY_KEY and order == SORT_NONE:
        # Stock sorts what the limit left (one key more than asked for), for such a request alone.
        fetch_max, order = limit + 1 if limit and not filtered else 0, SORT_ASCEND
    elif filtered or (order != SORT_NONE and (target, order) != (SORT_BY_KEY, SORT_ASCEND)):
        fetch_max = 0
    else:
        fetch_max = limit
    return Selection(limit, fetch_max, filtered, target, order)


def _range_many(
    store: Store, request: RangeRequest, revision: int, head: bytes, briefly: bool
) -> bytes | None:
    """The answer to a range. `revision` is 0 for the newest. See `range_briefly`."""
    start, end = request.key, range_bound(request.range_end)
    index = store.index
    if revision:
        count, nets = index.count_terms(start, end, revision)
        work_max = store.work + INLINE_WORK_MAX
        for net, work in nets:
            count -= net
            store.work += work
            if briefly and store.work > work_max:
                return None
    else:
        count = index.count(start, end)
    if request.count_only:
        return head + range_tail(count, more=False)
    selected = selection(request, count)
    limit, fetch_max, filtered, target, order = selected
    if briefly and (fetch_max or count) > KEYS_AT_ONCE_MAX:
        return None
    rows: list[bytes] | None
    if not revision:
        rows = index.newest_rows(start, end, fetch_max)
    elif briefly and end is not None:
        rows = _rows_briefly(store, start, end, revision, fetch_max)
    else:
        rows = index.rows_at(start, end, revision, fetch_max)
    if rows is None:
        return None
    values = _values_within(store, rows, BYTES_AT_ONCE_MAX) if briefly else store.values(rows)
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


def _rows_briefly(
    store: Store, start: bytes, end: bytes, revision: int, fetch_max: int
) -> list[bytes] | None:
    """As `KeyIndex.rows_at`; None: too many keys have died between those that were alive."""
    found: list[bytes] = []
    for looks in (fetch_max or KEYS_AT_ONCE_MAX, KEYS_AT_ONCE_MAX):
        rows, next_start = store.rows_from(start, end, revision, looks)
        found += rows
        if next_start is None or 0 < fetch_max <= len(found):
            return found[: fetch_max or None]
        start = next_start
    return None


def encoded_kvs(values: list[bytes], *, keys_only: bool) -> Iterable[bytes]:
    """Stored values as the field `kvs` of a response, in pieces."""
    if keys_only:
        values = [without_value(stored) for stored in values]
    pieces = [b""] * (2 * len(values))
    pieces[::2] = map(_KVS.__getitem__, map(len, values))
    pieces[1::2] = values
    return pieces


def range_tail(count: int, *, more: bool) -> bytes:
    """The fields `more` and `count` of a response."""
    return (_MORE if more else b"") + (b"\x20" + varint(count) if count else b"")


def matches(kv: KeyValue, request: RangeRequest) -> bool:
    """Whether a key is between the bounds of the request; a bound of 0 is none."""
    mod, create = kv.mod_revision, kv.create_revision
    return (
        (not request.max_mod_revision or mod <= request.max_mod_revision)
        and (not request.min_mod_revision or mod >= request.min_mod_revision)
        and (not request.max_create_revision or create <= request.max_create_revision)
        and (not request.min_create_revision or create >= request.min_create_revision)
    )


def _sort(values: list[bytes], target: int, descending: bool) -> None:
    """Sort stored values. Of equal ones stock's order is not defined; here it is that of keys."""
    if target == SORT_BY_KEY:
        values.reverse()  # they came in order
        return
    values.sort(key=lambda stored: sort_key(parse(stored), target), reverse=descending)


def sort_key(kv: KeyValue, target: int) -> Any:
    """What a key is sorted by: a number, or its value."""
    if target == SORT_BY_VERSION:
        return kv.version
    if target == SORT_BY_CREATE:
        return kv.create_revision
    if target == SORT_BY_MOD:
        return kv.mod_revision
    if target == SORT_BY_VALUE:
        return kv.value
    return 0  # a target outside of the enum sorts by nothing


def get_alone(store: Store, key: bytes, head: bytes) -> bytes:
    """As `apply_range`, of a request that names one key and nothing else. Hot."""
    store.counters.ranges += 1
    record = store.index.record(key)
    if record is None or not is_alive(record):
        return head
    row = record[:PUT_ROW_BYTES]
    stored = store.backend.get(KEY, row) or store.value(row)
    return b"".join((head, _KVS[len(stored)], stored, b"\x20\x01"))


# Put.


def apply_put(store: Store, request: PutRequest, *, awaited: bool = True) -> bytes:
    """Put one key. Unless the answer is `awaited`, nothing is read for it.

    Raises:
        LeaseNotFoundError: the lease does not exist.
        KeyNotFoundError: ignore_value or ignore_lease of a key that is not there.
    """
    lease = request.lease
    if lease and not store.lessor.exists(lease):
        raise LeaseNotFoundError
    if (request.ignore_value or request.ignore_lease) and not store.index.count(request.key, None):
        raise KeyNotFoundError
    txn = store.begin()
    body = put_in(store, txn, request, awaited)
    txn.end()
    return body


def put_in(store: Store, txn: WriteTxn, request: PutRequest, awaited: bool) -> bytes:
    """Put a key in an open transaction; everything has been checked."""
    key, value, lease = request.key, request.value, request.lease
    body = b""
    ignore_value, wants_previous = request.ignore_value, awaited and request.prev_kv
    if ignore_value or wants_previous:
        rows = store.index.newest_rows(key, None)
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
    """Delete the keys of a range. Unless the answer is `awaited`, nothing is read for it.

    Raises:
        AnswerTooLargeError: they have been deleted.
    """
    txn = store.begin()
    body = delete_range_in(store, txn, request, WRITE_ANSWER_BYTES_MAX if awaited else None)
    txn.end()
    if body is None:
        raise AnswerTooLargeError
    return body


def delete_range_in(
    store: Store, txn: WriteTxn, request: DeleteRangeRequest, room: int | None
) -> bytes | None:
    """Delete the keys of a range in an open transaction.

    The answer may have `room` bytes; None: nobody wants it. None in its place: it would have more.
    """
    start, end = request.key, range_bound(request.range_end)
    previous: list[bytes] | None = []
    if room is not None and request.prev_kv:
        previous = _values_within(store, store.index.newest_rows(start, end), room)
    deleted = txn.delete_range(start, end)
    if previous is None:
        return None
    if not deleted:
        return b""
    parts = [b"\x10", varint(deleted)]
    for stored in previous:
        parts += (_PREV_KVS[len(stored)], stored)
    return b"".join(parts)


def _values_within(store: Store, rows: list[bytes], room: int) -> list[bytes] | None:
    """The values in some rows; None: they have more than `room` bytes."""
    if len(rows) <= SINGLE_KEYS_MAX:  # few enough to be read before their size is known
        few = store.values(rows)
        size = sum(map(len, few))
        store.work += value_work(len(few), size)
        return few if size <= room else None
    values: list[bytes] = []
    while len(values) < len(rows):
        some = store.first_values(rows[len(values) :], room + 1)
        room -= sum(map(len, some))
        if room < 0:
            return None
        values += some
    return values


# Compact.


def apply_compaction(store: Store, request: CompactionRequest) -> Compaction:
    """Give up the history before a revision. The body of the response is empty.

    Whether the answer waits for the rows to be removed (`physical`) is the caller's to see to, by
    `Compaction.done` and `on_done`.

    Raises:
        CompactedError, FutureRevisionError
    """
    return store.compact(request.revision)


# Parts of a transaction.


def check_range_in(store: Store, request: RangeRequest) -> None:
    """Refuse a range within a transaction that cannot be read.

    Raises:
        FutureRevisionError, CompactedError
    """
    # Other than for a range by itself, a revision below 0 is looked at like any other.
    if request.revision > store.revision:
        raise FutureRevisionError
    if request.revision and request.revision < store.compact_revision:
        raise CompactedError


def txn_head(succeeded: bool) -> bytes:
    """What a transaction's response starts with, behind its header."""
    return _SUCCEEDED if succeeded else b""


def response_head(tag: bytes, size: int) -> bytes:
    """What stands in front of the response of one operation, which has `size` bytes."""
    length = varint(size)
    return _RESPONSES + varint(len(tag) + len(length) + size) + tag + length


def revision_header(revision: int) -> bytes:
    """The header of a response inside a transaction's: a revision and nothing else."""
    field = b"\x18" + varint(revision)
    return b"\x0a" + varint(len(field)) + field
