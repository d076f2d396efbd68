"""A heap of leases by due time, with lazy deletion.

An entry is current only while its lease has the same due time. So a renewal costs nothing here: the
entry surfaces at the old time and is pushed again. Renewals are far more frequent than that.
"""

from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final, final

lazy from kvorum.lease.lease import Lease

_STALE_MIN: Final = 1_000  # fewer stale entries are not worth removing


@final
class LeaseQueue:
    """A heap of (due time, lease ID)."""

    __slots__ = ("_entries", "_is_current")

    def __init__(self, is_current: Callable[[float, int], bool]) -> None:
        """`is_current` takes an entry's due time and lease ID, and is False if it is stale."""
        self._entries: list[tuple[float, int]] = []
        self._is_current = is_current

    def __len__(self) -> int:
        """Return the number of entries, stale ones included."""
        return len(self._entries)

    def push(self, due: float, lease_id: int) -> None:
        heappush(self._entries, (due, lease_id))

    def is_due(self, now: float) -> bool:
        entries = self._entries
        return bool(entries) and entries[0][0] <= now

    def pop(self) -> int | None:
        """Pop the first entry. Returns its lease ID, or None if it is stale."""
        due, lease_id = heappop(self._entries)
        return lease_id if self._is_current(due, lease_id) else None

    def replace(self, entries: Iterable[tuple[float, int]]) -> None:
        self._entries = list(entries)
        heapify(self._entries)

    def trim(self, lease_count: int) -> None:
        """Drop stale entries once they are the majority.

        Otherwise leases with long TTLs that are revoked early would use memory until their TTL
        ends.
        """
        if len(self._entries) > 2 * lease_count + _STALE_MIN:
            self.replace([entry for entry in self._entries if self._is_current(*entry)])


def spread_expiries(leases: Iterable[Lease], per_s_max: int) -> None:
    """Delay expiries to at most `per_s_max` a second, preserving their order."""
    gap_s = 1 / per_s_max
    earliest = -inf
    for lease in sorted(leases, key=lambda lease: lease.expiry):
        lease.expiry = max(lease.expiry, earliest)
        earliest = lease.expiry + gap_s
