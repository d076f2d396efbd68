"""Batches linearizable reads into ReadIndex requests, and retries those.

One round is in flight at a time. A read that arrives meanwhile needs a later index, so it shares
the next round.
"""

from collections.abc import Callable
from typing import Final, Protocol

from kvorum.raft import RawNode
from kvorum.runtime.clock import monotonic_s

READ_RETRY_S: Final = 0.5
"""The retry interval of ReadIndex requests. Source: etcd (readIndexRetryTime)."""


class IndexWaiter(Protocol):
    """A read that waits for its read index."""

    def on_read_index(self, index: int) -> None: ...
    def is_done(self) -> bool:
        """Return whether the read has completed or was cancelled."""
        ...


class _Round:
    """Reads that share a read index. The response to any of their requests serves them."""

    __slots__ = ("contexts", "requested_s", "waiters")

    def __init__(self, waiters: list[IndexWaiter]) -> None:
        self.waiters = waiters
        self.contexts: list[bytes] = []
        self.requested_s = 0.0


class ReadRounds:
    """The reads that have no read index yet. `Node` drives it.

    Attributes:
        queued: the reads of the next round.
        count: the rounds that have been started.
    """

    def __init__(self, raw: RawNode, next_id: Callable[[], int]) -> None:
        self._raw = raw
        self._next_id = next_id
        self._round: _Round | None = None
        self.queued: list[IndexWaiter] = []
        self.count = 0

    def start(self) -> None:
        """Start a round for the queued reads, unless one is in flight."""
        if self.queued and self._round is None:
            self._round = read_round = _Round(self.queued)
            self.queued = []
            self.count += 1
            self._request(read_round)

    def on_response(self, context: bytes, index: int) -> None:
        read_round = self._round
        if read_round is not None and context in read_round.contexts:
            self._round = None
            for waiter in read_round.waiters:
                waiter.on_read_index(index)

    def on_leader_change(self) -> None:
        """Retry at the next tick: the old leader may be gone."""
        if self._round is not None:
            self._round.requested_s = -READ_RETRY_S

    def tick(self) -> None:
        """Retry a request whose message or response may have been lost."""
        read_round = self._round
        if read_round is None:
            return
        if all(waiter.is_done() for waiter in read_round.waiters):
            self._round = None  # all gave up, so the queued reads are next
        elif monotonic_s() - read_round.requested_s >= READ_RETRY_S:
            self._request(read_round)

    def clear(self) -> None:
        self.queued.clear()
        self._round = None

    def _request(self, read_round: _Round) -> None:
        # A stock leader keys the reads of all members by context, so each attempt needs its own.
        context = self._next_id().to_bytes(8, "big")
        read_round.contexts.append(context)
        read_round.requested_s = monotonic_s()
        self._raw.read_index(context)
