"""The cache of Range responses that serves serializable reads.

A write through this proxy invalidates the entries that it overlaps, and also reads in flight, whose
responses may predate it. Writes that bypass the proxy are not seen, so entries expire after
`AGE_S_MAX`. Stock keeps them indefinitely.
"""

from collections import OrderedDict
from typing import Final, NamedTuple

from kvorum.mvcc.watch.intervals import IntervalMap
from kvorum.runtime.clock import monotonic_s

AGE_S_MAX: Final = 1.0
ENTRIES_MAX: Final = 2048
"""The oldest entries are evicted first. Source: etcd server/proxy/grpcproxy/cache."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""The total size of the cached requests, keys and responses."""
_LAST_PLACE: Final = b"\xff" * 8
"""A place is a key in `_requests_by_range`, capped at this, which gives every range an end."""


class PendingRead:
    """The key range of a forwarded read whose response is to be cached."""

    __slots__ = ("_end", "_start")

    def __init__(self, key: bytes, range_end: bytes) -> None:
        self._start, self._end = interval(key, range_end)

    @property
    def size_bytes(self) -> int:
        return len(self._start) + len(self._end or b"")

    @property
    def places(self) -> tuple[bytes, bytes]:
        """An interval of the index that covers the range."""
        first, last = _places(self._start, self._end)
        return first, last + b"\0"

    def overlaps(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the range overlaps `[start, end)`."""
        return (end is None or self._start < end) and (self._end is None or start < self._end)


class _Entry(NamedTuple):
    request: bytes
    read: PendingRead
    response: bytes
    until_s: float
    size_bytes: int


class RangeCache:
    """Encoded responses by encoded request, with hit and miss counters."""

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        self._requests_by_range: IntervalMap[bytes] = IntervalMap()
        self._in_flight: set[PendingRead] = set()
        """Reads in flight that no write has invalidated."""
        self._size_bytes = 0
        self.hits = 0
        self.misses = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, request: bytes) -> bytes | None:
        """Return the cached response, or None if it is missing or expired."""
        self._evict()
        entry = self._entries.get(request)
        if entry is None:
            self.misses += 1
            return None
        self.hits += 1
        return entry.response

    def begin_read(self, key: bytes, range_end: bytes) -> PendingRead:
        """Register a read in flight. Always call `end_read` afterwards."""
        read = PendingRead(key, range_end)
        self._in_flight.add(read)
        return read

    def end_read(self, read: PendingRead) -> None:
        self._in_flight.discard(read)

    def add(self, request: bytes, read: PendingRead, response: bytes) -> None:
        """Cache a response, unless a write invalidated its range while it was in flight."""
        size_bytes = len(request) + read.size_bytes + len(response)
        if read not in self._in_flight or size_bytes > BYTES_MAX:
            return
        self._remove(request)
        until_s = monotonic_s() + AGE_S_MAX
        self._entries[request] = _Entry(request, read, response, until_s, size_bytes)
        self._requests_by_range.add(*read.places, request)
        self._size_bytes += size_bytes
        self._evict()

    def _evict(self) -> None:
        """Drop the oldest entries while they have expired or a limit is exceeded."""
        now_s = monotonic_s()
        while self._entries:
            request, entry = next(iter(self._entries.items()))
            is_full = len(self._entries) > ENTRIES_MAX or self._size_bytes > BYTES_MAX
            if not is_full and entry.until_s > now_s:
                return
            self._remove(request)

    def forget(self, key: bytes, range_end: bytes = b"") -> None:
        """Invalidate everything that overlaps the range."""
        if not (self._entries or self._in_flight):
            return
        start, end = interval(key, range_end)
        self._in_flight -= {read for read in self._in_flight if read.overlaps(start, end)}
        nearby: list[bytes] = []
        self._requests_by_range.stab(*_places(start, end), nearby)  # appends those in that span
        for request in nearby:
            if self._entries[request].read.overlaps(start, end):
                self._remove(request)

    def clear(self) -> None:
        self._entries.clear()
        self._requests_by_range = IntervalMap()
        self._in_flight.clear()
        self._size_bytes = 0

    def _remove(self, request: bytes) -> None:
        entry = self._entries.pop(request, None)
        if entry is not None:
            self._size_bytes -= entry.size_bytes
            self._requests_by_range.remove(*entry.read.places, entry.request)  # by identity


def _places(start: bytes, end: bytes | None) -> tuple[bytes, bytes]:
    """Return the first and the last place in the index that `[start, end)` can touch."""
    last = _LAST_PLACE if end is None else max(start, end)
    return min(start, _LAST_PLACE), min(last, _LAST_PLACE)


def interval(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Convert a request's key range to `[start, end)`; None is unbounded."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else range_end
