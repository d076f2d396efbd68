"""A priority queue of row keys that takes no more memory than they took in the key index.

A compaction can drop millions of rows. As objects in a heap, each would take 64 bytes. So this is a
k-way merge: each batch is sorted into one string, a *run*, and the heap has one entry per run.
"""

from collections.abc import Iterable
from heapq import heappop, heappush, heapreplace
from io import BytesIO
from struct import Struct
from typing import Final

from kvorum.mvcc.record import OLDER_BYTES, PUT_PADDING

_ROW: Final = Struct(f"{OLDER_BYTES}s")
"""Pads the row key of a put with a zero byte, as a record does."""


class RowQueue:
    """Takes row keys in any order, and returns the lowest first."""

    __slots__ = ("_runs",)

    def __init__(self) -> None:
        self._runs: list[tuple[bytes, int, bytes]] = []
        """A heap of each run's lowest remaining row, the offset after that, and the run."""

    @property
    def is_empty(self) -> bool:
        return not self._runs

    def add(self, rows: Iterable[bytes]) -> None:
        buffer = BytesIO()  # `join` would hold all padded rows at once
        buffer.writelines(map(_ROW.pack, sorted(rows)))
        if run := buffer.getvalue():
            heappush(self._runs, (run[:OLDER_BYTES], OLDER_BYTES, run))

    def take(self, rows_max: int) -> list[bytes]:
        """Remove the lowest rows, and return them in order."""
        runs, rows = self._runs, list[bytes]()
        for _ in range(rows_max):
            if not runs:
                break
            row, offset, run = runs[0]
            rows.append(row.removesuffix(PUT_PADDING))
            if following := run[offset : offset + OLDER_BYTES]:
                heapreplace(runs, (following, offset + OLDER_BYTES, run))
            else:
                heappop(runs)
        return rows
