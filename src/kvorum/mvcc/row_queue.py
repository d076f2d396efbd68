"""A priority queue of row keys that takes no more memory than they took in the key index.

A compaction can drop millions of rows. As objects in a heap, each would take 64 bytes. So this is a
k-way merge: each batch is sorted into one string, a *run*, and the heap has one entry per run.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heappop, heappush, heapreplace

from kvorum.mvcc.record import OLDER_BYTES, as_older, row_of


class RowQueue:
    """Takes row keys in any order, and returns the lowest first."""

    __slots__ = ("_runs",)

    def __init__(self) -> None:
        self._runs: list[tuple[bytes, int, bytes]] = []
        """A heap of each run's lowest remaining row, the position after that, and the run."""

    @property
    def is_empty(self) -> bool:
        return not self._runs

    def add(self, rows: Iterable[bytes]) -> None:
        run = bytearray()
        for row in sorted(rows):
            run += as_older(row)
        if run:
            heappush(self._runs, (row_of(run, 0), 1, bytes(run)))

    def take(self, rows_max: int) -> list[bytes]:
        """Remove the lowest rows, and return them in order."""
        runs, rows = self._runs, list[bytes]()
        while runs and len(rows) < rows_max:
            row, position, run = runs[0]
            rows.append(row)
            if position * OLDER_BYTES < len(run):
                heapreplace(runs, (row_of(run, position), position + 1, run))
            else:
                heappop(runs)
        return rows
