"""A leader's replication progress for one member.

States
    PROBE      the match point is unknown; send one message, then wait for its response or a
               heartbeat response
    REPLICATE  the logs match; entries are pipelined within the window
    SNAPSHOT   a snapshot is in flight; nothing is sent until it arrives or fails

Invariants
    P1  0 <= match < next
    P2  pending_snapshot is 0 except in SNAPSHOT
    P3  the window is empty except in REPLICATE

Source: Raft paper 5.3 (nextIndex, matchIndex); Raft thesis 10.2.1 (pipelining).
"""

from enum import IntEnum

from kvorum.raft.inflights import Inflights


class ProgressState(IntEnum):
    """How a leader replicates to a member."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


class Progress:
    """One member's progress.

    Attributes:
        match: the highest index known to match the leader's log.
        next: the next index to send.
        sent_commit: the commit index in the last message.
        pending_snapshot: the index of the snapshot in flight, or 0.
        recent_active: heard from since the last quorum check.
        waiting: paused until a response arrives (unused in SNAPSHOT).
        was_resumed: a heartbeat response has ended such a pause in this heartbeat interval.
        inflights: the unacknowledged messages with entries.
        is_learner: it replicates the log and does not vote.
    """

    __slots__ = (
        "inflights",
        "is_learner",
        "match",
        "next",
        "pending_snapshot",
        "recent_active",
        "sent_commit",
        "state",
        "waiting",
        "was_resumed",
    )

    def __init__(
        self, next_index: int, inflights: Inflights, *, is_learner: bool, recent_active: bool
    ) -> None:
        self.match = 0
        self.next = next_index
        self.state = ProgressState.PROBE
        self.sent_commit = 0
        self.pending_snapshot = 0
        self.recent_active = recent_active
        self.waiting = False
        self.was_resumed = False
        self.inflights = inflights
        self.is_learner = is_learner

    def restart(self, last_index: int) -> None:
        """Reset for a new term, in which the leader's log ends at `last_index`."""
        self.match = 0
        self.next = last_index + 1
        self.sent_commit = 0
        self.recent_active = False
        self.was_resumed = False
        self._enter(ProgressState.PROBE)

    @property
    def paused(self) -> bool:
        return self.waiting or self.state is ProgressState.SNAPSHOT

    def resume(self) -> None:
        """Stop waiting for a response that may be lost, at most once per heartbeat interval.

        Linearizable reads send heartbeats too, and a member that was cut off answers all the queued
        ones at once. Each response would otherwise cost the leader another copy of a full MsgApp.
        """
        if self.waiting and not self.was_resumed:
            self.waiting = False
            self.was_resumed = True

    def become_probe(self) -> None:
        """Start probing for the match point."""
        # A delivered snapshot's response may still be in flight: start after it.
        self.next = max(self.match, self.pending_snapshot) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self._enter(ProgressState.PROBE)

    def become_replicate(self) -> None:
        """Start pipelining from `match`."""
        self.next = self.match + 1
        self._enter(ProgressState.REPLICATE)

    def become_snapshot(self, index: int) -> None:
        """Record that a snapshot at `index` was sent."""
        self.next = index + 1
        self.sent_commit = index
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index

    def snapshot_failed(self) -> None:
        """Fall back to probing from `match` after a failed snapshot."""
        assert self.state is ProgressState.SNAPSHOT, self.state
        self.pending_snapshot = 0
        self.become_probe()

    def sent(self, entry_count: int, size_bytes: int, commit: int) -> None:
        """Record a sent MsgApp."""
        if self.state is ProgressState.REPLICATE:
            if entry_count:
                self.next += entry_count
                self.inflights.add(self.next - 1, size_bytes)
            # A message into a full window probes whether the window was lost.
            self.waiting = self.inflights.full
        elif entry_count:
            self.waiting = True
        self.sent_commit = commit

    def acknowledge(self, index: int) -> bool:
        """Record a match up to `index`. Returns False if that was known."""
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        self.waiting = False
        return True

    def refuse(self, index: int, hint: int) -> bool:
        """Record a rejection at `index`, with a match of at most `hint`. False if it is stale."""
        if self.state is ProgressState.SNAPSHOT:
            return False
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.next = self.match + 1
        else:
            # Only the response to the current probe, at next - 1, counts.
            if index != self.next - 1:
                return False
            self.next = max(min(index, hint + 1), self.match + 1)
            self.waiting = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        assert self.match < self.next, (self.match, self.next)  # P1
        return True

    def can_learn_commit(self, commit: int) -> bool:
        """Return whether an empty append would advance the member's commit index."""
        return self.sent_commit < commit and self.sent_commit < self.next - 1

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.waiting = False
        self.pending_snapshot = 0
        self.inflights.clear()
        assert self.match < self.next, (self.match, self.next)  # P1
