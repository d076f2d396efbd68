"""The proposals that wait to enter the Raft core: a member's own, and those forwarded to it.

A proposal leaves the queue only if its caller still waits. Otherwise a write that timed out long
ago could overwrite a later one.

A leader's own decisions, such as the revoke of an expired lease, leave first. The leader made them
from its state and its log, without seeing this queue. A request that got ahead could invalidate
one: a client might revoke the lease and grant its ID again, and the expiry would end the new lease.

Accepting a write costs a member far less than applying it costs all members. Under overload the
followers would swamp the leader, whose loop iterations would then last seconds, too long for lease
renewals. So a member admits a window of its own proposals at a time, and holds the rest back,
where they can still be dropped. A leader opens the next window in the next iteration. A follower
does so when its log has grown, which shows that the leader has had an iteration too. That takes at
most a round trip, and no fsync, so a slow disk does not shrink the group commit.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from kvorum.errors import NotLeaderError, TooManyRequestsError
from kvorum.server.replication.pending import PendingTable

WINDOW_MAX: Final = 1024
REOPEN_TICKS: Final = 5
"""A window also opens this often. The last one may be lost, and a long link has room for more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProposalLimits:
    """Limits of the proposal queue. Proposals beyond them are rejected."""

    count_max: int = 50_000
    size_bytes_max: int = 256 * 1024 * 1024


class ProposalQueue:
    """The data of entries, in order of arrival, but those that are bound to a term first.

    Args:
        pending: the waiters of this member's own proposals.
    """

    def __init__(self, pending: PendingTable) -> None:
        self.limits = ProposalLimits()
        self.batch: list[bytes] = []
        """The proposals that `take` may give to the core."""
        self.backlog: deque[bytes] = deque()
        """The proposals that wait for a window, oldest first."""
        self._window = WINDOW_MAX
        """What is left of it. 0 while there is a backlog."""
        self._window_index = 0
        """The log's last index when it was opened."""
        self._ticks = 0
        self._pending = pending
        self._size_bytes = 0
        self._leader_terms: dict[bytes, int] = {}
        """Proposals that only this member may append, and the term in which it may."""
        self._forwarded: dict[bytes, tuple[int, float]] = {}
        """Proposals of followers, each with the term and the deadline that end its wait."""

    def add(self, data: bytes) -> None:
        """Queue a proposal of this member.

        Raises:
            TooManyRequestsError: the queue is full.
        """
        self._reserve(data)
        if self._window:
            self._window -= 1
            self.batch.append(data)
            return
        backlog, limits = self.backlog, self.limits
        # Holding proposals back must not get others rejected, so it uses only half of the limits.
        if len(backlog) * 2 >= limits.count_max:
            self.batch.append(backlog.popleft())
        while backlog and self._size_bytes * 2 > limits.size_bytes_max:
            self.batch.append(backlog.popleft())
        backlog.append(data)

    def add_bound(self, data: bytes, term: int) -> None:
        """Like `add`, for a proposal that fails unless this member leads `term` when it leaves."""
        self._reserve(data)
        self.batch.append(data)
        self._leader_terms[data] = term

    def _reserve(self, data: bytes) -> None:
        limits = self.limits
        if (
            len(self.batch) + len(self.backlog) >= limits.count_max
            or self._size_bytes + len(data) > limits.size_bytes_max
        ):
            raise TooManyRequestsError
        self._size_bytes += len(data)

    def open_window(self, last_index: int, is_leader: bool) -> bool:
        """Admit the next proposals, if it is time. Returns whether the backlog had any."""
        has_own = len(self.batch) > len(self._forwarded)  # forwarded ones may never run out
        if has_own or not (is_leader or last_index != self._window_index):
            return False
        self._window, self._window_index = WINDOW_MAX, last_index
        while self.backlog and self._window:
            data = self.backlog.popleft()
            if self._pending.awaited(data) is None:
                self._size_bytes -= len(data)
            else:
                self._window -= 1
                self.batch.append(data)
        return self._window < WINDOW_MAX

    def add_forwarded(self, data: bytes, term: int, deadline_s: float) -> None:
        """Queue a follower's proposal. The follower fails it at `deadline_s`, or after `term`."""
        try:
            self._reserve(data)
        except TooManyRequestsError:
            return  # Raft has no response to a proposal, so the follower times out
        self.batch.append(data)
        self._forwarded[data] = (term, deadline_s)

    def take(
        self, term: int, is_leader: bool, now_s: float, room_count: int, room_bytes: int
    ) -> list[bytes]:
        """Remove proposals for the core, and return those that are still awaited.

        The last one may exceed `room_bytes`, or a large one would never leave.
        """
        if room_count <= 0 or room_bytes <= 0:
            return []
        led_term = term if is_leader else -1
        if self._leader_terms:
            terms = self._leader_terms
            self.batch = [*terms, *(data for data in self.batch if data not in terms)]
            for data, bound_term in terms.items():
                if bound_term != led_term:
                    self._pending.fail(data, NotLeaderError())
        awaited: list[bytes] = []
        taken_count = 0
        for data in self.batch:
            taken_count += 1
            wait_ends = self._forwarded.get(data)
            if wait_ends is None:
                is_awaited = self._pending.mark_sent(data, term)
            else:
                forwarded_term, deadline_s = wait_ends
                is_awaited = forwarded_term == led_term and now_s < deadline_s
            if is_awaited:
                awaited.append(data)
                room_bytes -= len(data)
                if room_bytes <= 0 or len(awaited) == room_count:
                    break
        self._remove_first(taken_count)
        return awaited

    def tick(self, now_s: float) -> None:
        self._drop_abandoned(now_s)
        self._ticks += 1
        if self._ticks % REOPEN_TICKS == 0:
            self._window_index = -1  # `open_window` then sees a log that has grown

    def _drop_abandoned(self, now_s: float) -> None:
        """Free the oldest proposals once they have timed out, so that they reject no new one."""
        while self.backlog and self._pending.awaited(self.backlog[0]) is None:
            self._size_bytes -= len(self.backlog.popleft())
        dropped_count = 0
        for data in self.batch:
            wait_ends = self._forwarded.get(data)
            if self._pending.has(data) or (wait_ends is not None and now_s < wait_ends[1]):
                break
            dropped_count += 1
        self._remove_first(dropped_count)

    def _remove_first(self, count: int) -> None:
        if count == len(self.batch) and not self.backlog:
            self.batch, self._size_bytes, self._leader_terms, self._forwarded = [], 0, {}, {}
            return
        for data in self.batch[:count]:
            self._size_bytes -= len(data)
            self._leader_terms.pop(data, None)
            self._forwarded.pop(data, None)
        del self.batch[:count]
