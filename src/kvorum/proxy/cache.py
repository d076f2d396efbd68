"""Answers to ranges, for clients that want them quickly rather than newest (`serializable`).

An answer is forgotten when a write goes through this proxy that touches its keys, also one that was
on its way then: it may be from before the write. Writes that go elsewhere are not seen here, so an
answer is given for `AGE_S_MAX` at most. Stock gives it for ever.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple

from kvorum.clock import monotonic_s

AGE_S_MAX: Final = 1.0
ENTRIES_MAX: Final = 2048
"""The oldest go first. Source: etcd server/proxy/grpcproxy/cache."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""Of requests, their keys and responses together."""


class Asked:
    """The keys of one range that was passed on, whose answer is to be kept."""

    __slots__ = ("_end", "_start")

    def __init__(self, key: bytes, range_end: bytes) -> None:
        self._start, self._end = interval(key, range_end)

    @property
    def size_bytes(self) -> int:
        return len(self._start) + len(self._end or b"")

    def meets(self, start: bytes, end: bytes | None) -> bool:
        """Whether it has keys of `[start, end)`."""
        return (end is None or self._start < end) and (self._end is None or start < self._end)


class _Entry(NamedTuple):
    asked: Asked
    response: bytes
    until_s: float
    size_bytes: int


class RangeCache:
    """Responses by request, both as bytes. The metrics read the counts."""

    def __init__(self) -> None:
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        self._under_way: set[Asked] = set()
        """Whose answers may be kept when they come."""
        self._size_bytes = 0
        self.hits = 0
        self.misses = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, request: bytes) -> bytes | None:
        """The answer, if there is a fresh one."""
        self._evict()
        entry = self._entries.get(request)
        if entry is None:
            self.misses += 1
            return None
        self.hits += 1
        return entry.response

    def ask(self, key: bytes, range_end: bytes) -> Asked:
        """A range is passed on now. Tell `over` when that is over, whatever came of it."""
        asked = Asked(key, range_end)
        self._under_way.add(asked)
        return asked

    def over(self, asked: Asked) -> None:
        self._under_way.discard(asked)

    def add(self, request: bytes, asked: Asked, response: bytes) -> None:
        """Keep an answer that came just now, if no write has touched its keys meanwhile."""
        size_bytes = len(request) + asked.size_bytes + len(response)
        if asked not in self._under_way or size_bytes > BYTES_MAX:
            return
        self._remove(request)
        self._entries[request] = _Entry(asked, response, monotonic_s() + AGE_S_MAX, size_bytes)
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
        """What was kept of these keys is out of date. Cost: 75 ns for each entry."""
        if not (self._entries or self._under_way):
            return
        start, end = interval(key, range_end)
        self._under_way -= {asked for asked in self._under_way if asked.meets(start, end)}
        stale = [
            request for request, entry in self._entries.items() if entry.asked.meets(start, end)
        ]
        for request in stale:
            self._remove(request)

    def clear(self) -> None:
        self._entries.clear()
        self._under_way.clear()
        self._size_bytes = 0

    def _remove(self, request: bytes) -> None:
        entry = self._entries.pop(request, None)
        if entry is not None:
            self._size_bytes -= entry.size_bytes


def interval(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """The keys of a request as `[start, end)`."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else range_end
