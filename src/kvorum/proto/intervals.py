"""Sets of half-open key intervals, for a transaction's deletes and a user's permissions.

Adjacent intervals are merged, so a query is one bisection however many deletes a request has.

Invariant: the starts ascend, and each interval is non-empty and ends before the next one starts.
The last one may be unbounded.
"""

from bisect import bisect_left, bisect_right


class IntervalSet:
    """A set of intervals. An `end` is exclusive; None is unbounded."""

    __slots__ = ("_ends", "_starts", "_tail")

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        # The start of the unbounded interval, if any. It overlaps no other.
        self._tail: bytes | None = None

    def add(self, start: bytes, end: bytes | None) -> None:
        """Add `[start, end)`. An inverted interval is empty."""
        if end is not None and end <= start:
            return
        # `[low, high)` are the intervals that overlap or touch the new one.
        low = bisect_left(self._ends, start)
        high = len(self._starts) if end is None else bisect_right(self._starts, end)
        if low < high:
            start = min(start, self._starts[low])
            if end is not None:
                end = max(end, self._ends[high - 1])
        del self._starts[low:high], self._ends[low:high]
        if self._tail is not None and (end is None or self._tail <= end):
            start, end = min(start, self._tail), None
        if end is None:
            self._tail = start
            return
        self._starts.insert(low, start)
        self._ends.insert(low, end)

    def add_all(self, other: IntervalSet) -> None:
        for start, end in zip(other._starts, other._ends, strict=True):
            self.add(start, end)
        if other._tail is not None:
            self.add(other._tail, None)

    def remove(self, key: bytes) -> None:
        if key not in self:
            return
        behind = key + b"\0"
        if self._tail is not None and key >= self._tail:
            start: bytes = self._tail
            self._tail = behind
            if start < key:
                self.add(start, key)
            return
        place = bisect_right(self._starts, key) - 1
        start, end = self._starts[place], self._ends[place]
        del self._starts[place], self._ends[place]
        self.add(start, key)
        self.add(behind, end)

    def __contains__(self, key: bytes) -> bool:
        if self._tail is not None and key >= self._tail:
            return True
        place = bisect_right(self._starts, key) - 1
        return place >= 0 and key < self._ends[place]

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the set contains all of the non-empty interval `[start, end)`."""
        if self._tail is not None and start >= self._tail:
            return True
        place = bisect_right(self._starts, start) - 1
        return place >= 0 and end is not None and start < end <= self._ends[place]

    def __bool__(self) -> bool:
        return bool(self._starts) or self._tail is not None
