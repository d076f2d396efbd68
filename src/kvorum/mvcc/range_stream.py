"""A range in pieces (RangeStream of etcd 3.7): each of bounded size, all of one revision.

    for piece in RangePieces(store, request, bytes_target):
        ...  # between two pieces the store may change, and be compacted

Put one behind the other, the pieces are the RangeResponse that a range at that revision gives; the
last one alone has the header, `more` and the count. What is held at a time is one piece, however
many keys there are: it ends at `bytes_target`, or after `KEYS_MAX` keys, which keeps the pauses
short in which the member serves nobody else. While deleted keys are passed over, an empty piece
that is not the last one marks such a pause; it is not sent.

Source: etcd 3.7 (documentation of RangeStream, and what its server sends).
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final

from kvorum.errors import Code, StatusError
from kvorum.mvcc.checks import check_range
from kvorum.mvcc.keyvalue import key_of, without_value
from kvorum.mvcc.long_reads import begin_count, scan_rows
from kvorum.mvcc.requests import (
    SORT_ASCEND,
    SORT_BY_KEY,
    SORT_NONE,
    is_filtered,
    range_bound,
    range_tail,
)
from kvorum.mvcc.store import Store
from kvorum.mvcc.version_compat import V3_6, Rules
from kvorum.mvcc.work import INLINE_WORK_MAX
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.proto.wire import delimited

KEYS_FIRST: Final = 10
"""Of the first piece: what is small is there at once."""
KEYS_MAX: Final = 2048
"""Of any piece."""

_KVS: Final = b"\x12"


def check_range_stream(request: RangeRequest, rules: Rules = V3_6) -> None:
    """Refuse what cannot be read in pieces; the texts are etcd's.

    Raises:
        EmptyKeyError, InvalidSortOptionError
        StatusError: Unimplemented: the keys would have to be sorted or filtered.
    """
    check_range(request, rules)
    by_key = request.sort_target == SORT_BY_KEY and request.sort_order == SORT_ASCEND
    if request.sort_order != SORT_NONE and not by_key:
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if is_filtered(request):
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


class RangePieces:
    """The pieces of one range, as encoded RangeResponses; the last is to get a header.

    Attributes:
        newest: the newest revision when the reading began: that of the header.
        is_last: whether the piece that came last is the last one.
    """

    def __init__(self, store: Store, request: RangeRequest, bytes_target: int) -> None:
        """Begin at the revision asked for, else the newest.

        Raises:
            FutureRevisionError, CompactedError: there is no such revision (any more).
        """
        self._store = store
        self._bytes_target = bytes_target
        self._next: bytes = request.key
        self._end = range_bound(request.range_end)
        self._keys_only = request.keys_only
        self._count_only = request.count_only
        self._limit = max(request.limit, 0)
        self._keys_max = KEYS_FIRST
        self.newest = store.revision
        self._revision = request.revision if request.revision > 0 else self.newest
        self.is_last = False
        store.check_readable(self._revision, self.newest)
        store.counters.ranges += 1
        self._steps = self._read()

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        """The next piece, without a header.

        Raises:
            CompactedError: the revision has been compacted meanwhile.
        """
        if self.is_last:
            raise StopIteration
        store = self._store
        store.check_readable(self._revision, self._revision)
        work_max = store.work + INLINE_WORK_MAX
        while store.work <= work_max:
            if (piece := next(self._steps)) is not None:
                return piece
        return b""

    def _read(self) -> Iterator[bytes | None]:
        """Yield each piece, and None after each step in between."""
        counting = begin_count(self._store, self._next, self._end, self._revision)
        try:
            while True:
                next(counting)
                yield None
        except StopIteration as end:
            count: int = end.value
        left = wanted = 0 if self._count_only else min(self._limit or count, count)
        piece = b""
        while left:
            if piece:
                yield piece
            values = yield from self._next_values(min(self._keys_max, left))
            left -= len(values)
            self._next = key_of(values[-1]) + b"\0"
            self._adapt(sum(map(len, values)))
            if self._keys_only:
                values = [without_value(stored) for stored in values]
            piece = b"".join([delimited(_KVS, stored) for stored in values])
        self.is_last = True
        yield piece + range_tail(count, more=0 < wanted < count)

    def _next_values(self, keys_max: int) -> Generator[None, None, list[bytes]]:
        rows: list[bytes] = []
        for some in scan_rows(self._store, self._next, self._end, self._revision, keys_max):
            rows += some
            yield None
        return self._store.first_values(rows, self._bytes_target)

    def _adapt(self, size: int) -> None:
        """Ask for more keys next time while there is room, for less when there is not."""
        if size >= self._bytes_target:
            self._keys_max = max(self._keys_max // 2, 1)
        elif 2 * size < self._bytes_target:
            self._keys_max = min(self._keys_max * 2, KEYS_MAX)
