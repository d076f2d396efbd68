"""Retains the Raft log for followers that catch up from a snapshot.

Such a follower needs every entry after its snapshot, or it must be sent another. But its state must
not decide the leader's memory, so each transfer's hold on the log is bounded. It ends:

- at once if the transfer fails;
- `RELEASE_DELAY_S` after it succeeds;
- when the log has grown by more than the database's size, since a new snapshot is then smaller.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Final

from kvorum.raft import NO_LIMIT, MemoryStorage
from kvorum.raft.sizes import payload_bytes
from kvorum.runtime.clock import monotonic_s

RELEASE_DELAY_S: Final = 30.0
"""The time to catch up after a snapshot. Source: etcd (releaseDelayAfterSnapshot)."""
GROWTH_BYTES_MIN: Final = 64 * 1024 * 1024
"""The growth that is allowed however small the database is."""
ENTRY_MEMORY_BYTES: Final = 200
"""What an entry takes in memory besides its data."""


@dataclass(slots=True, eq=False)
class _Hold:
    index: int
    """The entries after it are needed."""
    counted_index: int
    """The last entry that `room_bytes` accounts for."""
    room_bytes: int
    release_s: float = inf


class LogRetention:
    """Tracks how far the Raft log may be compacted while snapshots are sent.

    Args:
        storage: the in-memory Raft log.
        database_bytes: returns the size of a snapshot.
    """

    def __init__(
        self,
        storage: MemoryStorage,
        database_bytes: Callable[[], int],
        clock: Callable[[], float] = monotonic_s,
    ) -> None:
        self._storage = storage
        self._database_bytes = database_bytes
        self._clock = clock
        self._holds: set[_Hold] = set()

    @contextmanager
    def transfer(self, index: int) -> Iterator[None]:
        """Retain the entries after `index` for a transfer, which failed if the block raises."""
        room_bytes = max(GROWTH_BYTES_MIN, self._database_bytes())
        hold = _Hold(index, self._storage.last_index(), room_bytes)
        self._holds.add(hold)
        try:
            yield
        except BaseException:
            self._holds.discard(hold)
            raise
        hold.release_s = self._clock() + RELEASE_DELAY_S

    def limit(self, index: int) -> int:
        """Return how far the log may be compacted, at most `index`. Call it periodically."""
        self._holds = {hold for hold in self._holds if self._renew(hold)}
        return min([index, *(hold.index for hold in self._holds)])

    def _renew(self, hold: _Hold) -> bool:
        """Charge the entries appended since the last call. Returns whether the hold lasts."""
        first, last = self._storage.first_index(), self._storage.last_index()
        if last > hold.counted_index:
            entries = self._storage.entries(max(first, hold.counted_index + 1), last + 1, NO_LIMIT)
            hold.room_bytes -= payload_bytes(entries) + ENTRY_MEMORY_BYTES * len(entries)
        hold.counted_index = last
        return hold.room_bytes >= 0 and self._clock() < hold.release_s
