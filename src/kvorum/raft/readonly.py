"""The leader's side of ReadIndex: reads that wait for a quorum to confirm leadership.

The leader records its commit index, sends a heartbeat, and responds once a quorum has echoed the
heartbeat's context. No other leader can then have committed anything before the read began.

That context is the number of reads queued in this term, so an echo confirms exactly those that were
queued before its heartbeat was sent. A request's own context cannot do that: etcd 3.5.1 repeats it
on a retry, and late echoes of the first attempt would confirm the reads between the two.

With `Config.fewer_messages`, a follower puts its term into the request's `log_term`, which etcd
ignores. That proves what its echo would: it was still in the leader's term after the read began. If
the two are a quorum, as in a cluster of three, the leader responds at once. Such a proof confirms
no other read, since that may have begun later.

Source: Raft thesis 6.4; etcd issue 20418.
"""

from collections import deque
from typing import Final

from kvorum.proto.raftpb import Message
from kvorum.raft.membership import Configuration

READS_MAX: Final = 4096
"""The limit of pending reads, which a leader without quorum would otherwise accumulate.

A server batches its clients' reads and retries, so a dropped read is only delayed.
"""
_CONTEXT_BYTES: Final = 8


class ReadQueue:
    """One term's pending reads, in arrival order."""

    __slots__ = ("_acked", "_pending", "_queued_total", "_self_id")

    def __init__(self, self_id: int) -> None:
        self._self_id = self_id
        self._pending: deque[tuple[Message, int]] = deque()
        """Each request, with the commit index at its arrival."""
        self._queued_total = 0
        self._acked: dict[int, int] = {}
        """How many of the term's reads each member has confirmed."""

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def full(self) -> bool:
        return len(self._pending) >= READS_MAX

    def add(self, request: Message, index: int) -> None:
        """Queue a read. A repeated request is a new read."""
        self._pending.append((request, index))
        self._queued_total += 1
        self._acked[self._self_id] = self._queued_total

    def heartbeat_context(self) -> bytes | None:
        """Return the context whose echo confirms all pending reads, or None without any."""
        return self._queued_total.to_bytes(_CONTEXT_BYTES, "big") if self._pending else None

    def acknowledge(self, member: int, context: bytes) -> None:
        """Record a member's echo. One that no heartbeat can have carried is ignored."""
        if len(context) == _CONTEXT_BYTES:
            count = int.from_bytes(context, "big")
            if self._acked.get(member, 0) < count <= self._queued_total:
                self._acked[member] = count

    def take_confirmed(self, config: Configuration) -> list[tuple[Message, int]]:
        """Remove the reads that a quorum has confirmed. Returns each request and its read index."""
        pending = self._pending
        confirmed: list[tuple[Message, int]] = []
        if pending:
            # `committed` finds the highest number that a quorum has, here a count of reads.
            unconfirmed_count = self._queued_total - config.committed(self._acked)
            while pending and len(pending) > unconfirmed_count:
                confirmed.append(pending.popleft())
        return confirmed
