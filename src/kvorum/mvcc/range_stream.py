"""RangeStream (etcd 3.7): a range in chunks of bounded size, all at one revision.

    for chunk in RangeChunks(store, request, bytes_target):
        ...  # between two chunks the store may change, and be compacted

The concatenated chunks are the RangeResponse at that revision; only the last has the header, `more`
and the count. One chunk is in memory at a time. It ends at `bytes_target` or after `KEYS_MAX` keys,
which keeps event loop pauses short. While deleted keys are skipped, an empty chunk that is not the
last marks a yield point and is not sent.

A sort target without an order sorts a Range in ascending order, and stock lets it pass here. Its
chunks are then sorted one by one, and lose keys. We answer as Range does if that is a small read,
and otherwise reject it like any other order.

Source: etcd 3.7 (documentation of RangeStream, and what its server sends).
"""

from collections.abc import Generator, Iterator
from typing import Final

from kvorum.errors import Code, StatusError
from kvorum.mvcc.checks import check_range
from kvorum.mvcc.keyvalue import key_of
from kvorum.mvcc.long_reads import begin_count, scan_rows
from kvorum.mvcc.requests import (
    SORT_ASCEND,
    SORT_BY_KEY,
    SORT_NONE,
    encoded_kvs,
    is_filtered,
    range_bound,
    range_inline,
    range_tail,
)
from kvorum.mvcc.store import Store
from kvorum.mvcc.version_compat import V3_6, Rules
from kvorum.mvcc.work import INLINE_WORK_MAX
from kvorum.proto.rpc_pb2 import RangeRequest

KEYS_FIRST: Final = 10
"""Keys in the first chunk, which is small for low latency."""
KEYS_MAX: Final = 2048
"""The most keys in a chunk."""
_NO_SORTING: Final = "RangeStream does not support custom sort orders"


def check_range_stream(request: RangeRequest, rules: Rules = V3_6) -> None:
    """Reject a range that cannot be streamed, with etcd's texts.

    Raises:
        EmptyKeyError, InvalidSortOptionError
        StatusError: Unimplemented, for sorting and filters.
    """
    check_range(request, rules)
    by_key = request.sort_target == SORT_BY_KEY and request.sort_order == SORT_ASCEND
    if request.sort_order != SORT_NONE and not by_key:
        raise StatusError(Code.UNIMPLEMENTED, _NO_SORTING)
    if is_filtered(request):
        raise StatusError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


class RangeChunks:
    """Iterates over one range as encoded RangeResponses. The caller adds the last one's header.

    Attributes:
        newest: the current revision at the start, for the header.
        is_last: whether the chunk just returned is the last.
    """

    def __init__(self, store: Store, request: RangeRequest, bytes_target: int) -> None:
        """Start at the requested revision, or else the current one.

        Raises:
            FutureRevisionError, CompactedError
            StatusError: Unimplemented, for a range that is too large to sort.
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
        self._sorted: bytes | None = None
        if request.sort_target == SORT_BY_KEY or request.count_only:
            store.counters.ranges += 1
        else:
            self._sorted = range_inline(store, request, head=b"")  # None if it is too large
            if self._sorted is None:
                raise StatusError(Code.UNIMPLEMENTED, _NO_SORTING)

    def __iter__(self) -> Iterator[bytes]:
        """Yield the chunks, without a header. Call it once.

        Raises:
            CompactedError: the revision has been compacted meanwhile.
        """
        steps = self._read()  # as an attribute, it would be a reference cycle
        while not self.is_last:
            yield self._next_chunk(steps)

    def _next_chunk(self, steps: Iterator[bytes | None]) -> bytes:
        store = self._store
        store.check_readable(self._revision, self._revision)
        work_max = store.work + INLINE_WORK_MAX
        while store.work <= work_max:
            if (chunk := next(steps)) is not None:
                return chunk
        return b""

    def _read(self) -> Iterator[bytes | None]:
        """Yield each chunk, and None after each step in between."""
        if self._sorted is not None:
            self.is_last = True
            yield self._sorted
            return
        counting = begin_count(self._store, self._next, self._end, self._revision)
        try:
            while True:
                next(counting)
                yield None
        except StopIteration as end:
            count: int = end.value
        left = total = 0 if self._count_only else min(self._limit or count, count)
        chunk = b""
        while left:
            if chunk:
                yield chunk
            values = yield from self._next_values(min(self._keys_max, left))
            left -= len(values)
            self._next = key_of(values[-1]) + b"\0"
            self._adapt(sum(map(len, values)))
            chunk = b"".join(encoded_kvs(values, keys_only=self._keys_only))
        self.is_last = True
        yield chunk + range_tail(count, more=0 < total < count)

    def _next_values(self, keys_max: int) -> Generator[None, None, list[bytes]]:
        rows: list[bytes] = []
        for batch in scan_rows(self._store, self._next, self._end, self._revision, keys_max):
            rows += batch
            yield None
        return self._store.first_values(rows, self._bytes_target)

    def _adapt(self, size: int) -> None:
        """Adapt the number of keys per chunk to the byte target."""
        if size >= self._bytes_target:
            self._keys_max = max(self._keys_max // 2, 1)
        elif 2 * size < self._bytes_target:
            self._keys_max = min(self._keys_max * 2, KEYS_MAX)
