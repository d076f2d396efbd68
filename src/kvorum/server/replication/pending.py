"""A member's pending proposals: each waits until its entry is applied.

They are keyed by the entry's bytes. These contain a unique request ID, and the core returns the
same object, so a lookup costs one hash.
"""

from collections.abc import Callable

from kvorum.errors import (
    DeadlineError,
    NoLeaderError,
    RequestTimeoutError,
    TimeoutLeaderFailError,
    WireError,
)
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.proposal import ApplyMethod, Proposal


def _default_timeout(_deadline_s: float) -> WireError:
    return RequestTimeoutError()


class PendingTable:
    """Pending proposals, keyed by their entry's bytes, oldest first."""

    __slots__ = ("_by_data", "failed", "pop")

    def __init__(self) -> None:
        self._by_data: dict[bytes, Proposal] = {}
        self.failed = 0
        """Proposals that were dropped or timed out, except at shutdown."""
        self.pop = self._by_data.pop

    def __len__(self) -> int:
        return len(self._by_data)

    def has(self, data: bytes) -> bool:
        return data in self._by_data

    def add(self, data: bytes, proposal: Proposal) -> None:
        self._by_data[data] = proposal

    def fail(self, data: bytes, error: WireError) -> None:
        pending = self._by_data.pop(data, None)
        if pending is not None:
            pending.fail(error)

    def expire(
        self, now_s: float, error_of: Callable[[float], WireError] = _default_timeout
    ) -> None:
        """Time out proposals past their deadline. Their entries may still be applied.

        Args:
            now_s: the monotonic time.
            error_of: returns the error for a deadline.
        """
        expired = []
        for data, pending in self._by_data.items():
            if pending.deadline_s > now_s:
                break
            expired.append((data, pending.deadline_s))
        self.failed += len(expired)
        for data, deadline_s in expired:
            self.fail(data, error_of(deadline_s))

    def drop(self, batch: list[bytes]) -> None:
        """Fail the proposals that the Raft core dropped."""
        for data in batch:
            self.failed += data in self._by_data  # a forwarded one counts on its follower
            self.fail(data, NoLeaderError())

    def awaited(self, data: bytes) -> Proposal | None:
        """Return the proposal of unsent `data`. If nobody waits for it, forget it instead."""
        pending = self._by_data.get(data)
        if pending is None:
            return None
        if pending.caller_deadline_s < monotonic_s():  # under overload, the sweep comes late
            pending.fail(DeadlineError())
        if pending.is_done:
            del self._by_data[data]
            return None
        return pending

    def mark_sent(self, data: bytes, term: int) -> bool:
        """Record that the Raft core gets `data` in `term`. Returns False if nobody waits for it."""
        pending = self.awaited(data)
        if pending is None:
            return False
        pending.term = term
        return True

    def fail_before(self, term: int) -> None:
        """Fail the proposals of earlier terms, once an entry of `term` has been applied.

        They were overwritten, or lost on their way to the old leader. They are not proposed again:
        the old leader may still forward one to the new.
        """
        lost = [data for data, pending in self._by_data.items() if 0 < pending.term < term]
        self.failed += len(lost)
        for data in lost:
            self.fail(data, TimeoutLeaderFailError())

    def fail_all(self, error: WireError) -> None:
        for data in list(self._by_data):
            self.fail(data, error)

    def change_methods(self, change: Callable[[ApplyMethod], ApplyMethod]) -> None:
        for pending in self._by_data.values():
            pending.method = change(pending.method)
