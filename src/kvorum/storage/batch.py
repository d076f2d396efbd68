"""A batch of uncommitted changes, with one dict per bucket."""

from bisect import bisect_left
from collections.abc import Callable
from itertools import islice
from typing import Final

from kvorum.storage.buckets import BUCKETS

# The new value of each key; None if it was deleted.
Rows = dict[bytes, bytes | None]


class Batch:
    """The changes of one backend transaction.

    A delete is kept as None, to hide the committed row. So a batch's key set only grows, which
    `sorted_keys` relies on.
    """

    __slots__ = ("_sorted_keys", "lost", "preludes", "rows", "stamp")

    def __init__(self) -> None:
        self.rows: list[Rows] = [{} for _ in BUCKETS]
        self._sorted_keys: list[list[bytes]] = [[] for _ in BUCKETS]
        self.lost: set[bytes] = set()
        """Rows of the bucket `key` that the file lacks; see `Backend.mark_lost`."""
        self.stamp: bytes | None = None
        """The file's new stamp, if it changes."""
        self.preludes: list[Callable[[], None]] = []
        """What the committer must do before it writes the batch."""

    def __len__(self) -> int:
        """Return the number of changes."""
        return sum(map(len, self.rows)) + len(self.preludes) + (self.stamp is not None)

    def keys_between(self, index: int, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        """Return the first `limit` changed keys of bucket `index` in `[start, stop)`, sorted."""
        keys = self.sorted_keys(index)
        low = bisect_left(keys, start)
        high = len(keys) if stop is None else bisect_left(keys, stop, low)
        return keys[low : min(high, low + limit)]

    def sorted_keys(self, index: int) -> list[bytes]:
        """Return the changed keys of bucket `index`.

        It sorts only the keys added since the last call and the old ones among them. So new
        revisions, and the old ones that a compaction step deletes, cost no pass over the rest.
        """
        rows, keys = self.rows[index], self._sorted_keys[index]
        if len(keys) != len(rows):
            added = sorted(islice(reversed(rows), len(rows) - len(keys)))
            inner_count = bisect_left(added, keys[-1]) if keys else 0  # the others are appended
            if inner_count:
                low, high = bisect_left(keys, added[0]), bisect_left(keys, added[inner_count - 1])
                keys[low:high] = sorted(keys[low:high] + added[:inner_count])
            keys += added[inner_count:]
        return keys


EMPTY: Final = Batch()
