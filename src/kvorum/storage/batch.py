"""A batch of uncommitted changes, with one dict per bucket."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from kvorum.storage.buckets import TABLES

# The new value of each key; None if it was deleted.
Rows = dict[bytes, bytes | None]


class Batch:
    """The changes of one backend transaction.

    A delete is kept as None, to hide the committed row. So a batch's key set only grows, which
    `keys_between` relies on.
    """

    __slots__ = ("_sorted_keys", "rows")

    def __init__(self) -> None:
        self.rows: list[Rows] = [{} for _ in TABLES]
        self._sorted_keys: list[list[bytes]] = [[] for _ in TABLES]

    def __len__(self) -> int:
        """Return the number of changed rows."""
        return sum(map(len, self.rows))

    def keys_between(self, index: int, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """Return the first `limit` changed keys of bucket `index` in `[start, stop)`, sorted.

        Cost: O(log n) if no key was added since the last call, else one sort of nearly sorted keys
        (0.2 ms for 10,000).
        """
        rows = self.rows[index]
        if not rows:
            return []
        keys = self._sorted_keys[index]
        if len(keys) != len(rows):
            keys = self._sorted_keys[index] = sorted(rows)
        low = bisect_left(keys, start)
        high = len(keys) if stop is None else bisect_left(keys, stop, low)
        return keys[low : min(high, low + limit)]


EMPTY: Final = Batch()
