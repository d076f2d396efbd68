"""The proposals that a member holds back under overload (`proposal_queue`).

They leave in order of arrival, with one exception. Under lasting overload the oldest would always
leave just before its deadline, so every write would be applied and none answered in time. So a
proposal is *late*, and lets the others pass, once one has arrived `LATE_SHARE` of its timeout after
it. A burst by itself keeps its order, however long it waits.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.server.replication.pending import PendingTable

LATE_SHARE: Final = 0.25
"""The rest is for replication, and for the time in socket buffers, which the member cannot see."""


class ProposalBacklog:
    """The data of entries.

    Args:
        pending: their waiters.
    """

    def __init__(self, pending: PendingTable) -> None:
        self.count = 0
        self._pending = pending
        self._timely: deque[tuple[bytes, float]] = deque()
        """Each with its time of arrival."""
        self._late: deque[tuple[bytes, float]] = deque()

    def add(self, data: bytes) -> None:
        self._timely.append((data, monotonic_s()))
        self.count += 1

    def pop(self) -> bytes:
        """Remove the next proposal. Its caller may have gone."""
        timely = self._timely
        while timely and self._is_late(timely[0][0], timely[0][1], timely[-1][1]):
            self._late.append(timely.popleft())
        self.count -= 1
        return (timely or self._late).popleft()[0]

    def drop_abandoned(self) -> int:
        """Remove the oldest proposals whose callers have gone, and return their size in bytes."""
        size_bytes = 0
        for queue in (self._timely, self._late):
            while queue and self._pending.awaited(queue[0][0]) is None:
                size_bytes += len(queue.popleft()[0])
                self.count -= 1
        return size_bytes

    def _is_late(self, data: bytes, arrived_s: float, newest_s: float) -> bool:
        proposal = self._pending.awaited(data)
        if proposal is None:
            return False
        return newest_s - arrived_s > LATE_SHARE * (proposal.caller_deadline_s - arrived_s)
