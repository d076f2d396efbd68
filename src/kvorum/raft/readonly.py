"""The leader's side of ReadIndex: reads that wait for a quorum to confirm leadership.

The leader records its commit index, sends a heartbeat with the read's context, and responds once a
quorum has echoed it. No other leader can then have committed anything before the read began. An
echo also confirms all earlier reads.

With `Config.fewer_messages`, a follower puts its term into the request's `log_term`, which etcd
ignores. That proves what its echo would: it was still in the leader's term after the read began. If
the two are a quorum, as in a cluster of three, the leader responds at once. Such a proof confirms
no other read, since that may have begun later.

Source: Raft thesis 6.4.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from kvorum.proto.raftpb import Message

READS_MAX: Final = 4096
"""The limit of pending reads, which a leader without quorum would otherwise accumulate.

A server batches its clients' reads and retries, so a dropped read is only delayed.
"""


@dataclass(slots=True)
class PendingRead:
    """A read, the commit index at its arrival, and the acknowledgments since."""

    request: Message
    index: int
    acks: dict[int, bool] = field(default_factory=dict)


class ReadQueue:
    """Pending reads by context, in arrival order."""

    __slots__ = ("_pending",)

    def __init__(self) -> None:
        self._pending: dict[bytes, PendingRead] = {}

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def full(self) -> bool:
        return len(self._pending) >= READS_MAX

    def add(self, context: bytes, request: Message, index: int, self_id: int) -> None:
        """Add a read. A duplicate keeps its position and index."""
        if context not in self._pending:
            self._pending[context] = PendingRead(request, index, {self_id: True})

    def acknowledge(self, member: int, context: bytes) -> dict[int, bool]:
        """Record a member's echo of `context`. Returns the acknowledgments so far."""
        read = self._pending.get(context)
        if read is None:
            return {}
        read.acks[member] = True
        return read.acks

    def newest_context(self) -> bytes | None:
        """Return the context for the next heartbeat, which makes up for a lost round."""
        return next(reversed(self._pending)) if self._pending else None

    def newest_acks(self) -> tuple[bytes, dict[int, bool]] | None:
        """Return the newest read's context and acknowledgments."""
        if not self._pending:
            return None
        context = next(reversed(self._pending))
        return context, self._pending[context].acks

    def take_to(self, context: bytes) -> list[PendingRead]:
        """Remove and return the reads up to and including that of `context`."""
        taken = []
        for waiting in list(self._pending):
            taken.append(self._pending.pop(waiting))
            if waiting == context:
                break
        return taken
