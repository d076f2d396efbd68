"""Drains the followers' proposals before a planned leadership transfer.

Raft drops the proposals that reach a leader during a transfer. Their sender cannot tell them from
delayed ones, so it must not repeat them, and the writes fail. So the leader first sends a heartbeat
with the context `NOTICE`. A follower echoes it like any other, and queues its proposals until the
next term. The echo follows its earlier proposals on the same stream: once all have responded, none
is in flight, and the transfer starts.

Safety depends on none of this. A stock follower echoes the notice and keeps forwarding, and both
sides wait for a limited number of ticks.
"""

from collections.abc import Collection
from typing import Final

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import RawNode, StateRole

NOTICE: Final = b"LeaderTransfer"
"""Not 8 bytes long, so its echo confirms no read."""


class TransferNotice:
    """The leader's and the follower's side of the notice.

    Attributes:
        transferee: on a leader, the target of a transfer that has not started yet, or 0.
        paused_term: on a follower, the term in which it forwards no proposal, or 0.
    """

    def __init__(self, raw: RawNode) -> None:
        self._raw = raw
        self._drain_ticks_max = raw.raft.config.election_tick // 2
        self.transferee = 0
        self._announced_term = 0
        self._awaited: set[int] = set()
        self._drain_ticks = 0
        self.paused_term = 0
        self._pause_ticks = 0

    def announce(self, transferee: int, followers: Collection[int]) -> list[Message]:
        """Prepare a transfer, and return the notices for `followers`."""
        raft = self._raw.raft
        if raft.role is not StateRole.LEADER or transferee == raft.id:
            return []
        is_announced, self.transferee = self.transferee != 0, transferee
        if is_announced:
            return []  # repeated requests must not postpone the transfer
        notices = [beat for beat in self._raw.heartbeat_messages() if beat.to in followers]
        for notice in notices:
            notice.context = NOTICE
        self._announced_term = raft.term
        self._awaited = {notice.to for notice in notices}
        self._drain_ticks = self._drain_ticks_max
        return notices

    def receive(self, message: Message) -> None:
        """Handle a notice or its echo, after the core has."""
        raft = self._raw.raft
        if message.term != raft.term:
            return
        if message.type == MessageType.HEARTBEAT_RESP:
            self._awaited.discard(message.from_)
        elif self.paused_term != raft.term:  # failing transfers must not prolong the pause
            self.paused_term = raft.term
            # Raft aborts a transfer after an election timeout.
            self._pause_ticks = self._drain_ticks_max + raft.config.election_tick

    def tick(self) -> None:
        self._drain_ticks = max(self._drain_ticks - 1, 0)
        self._pause_ticks = max(self._pause_ticks - 1, 0)
        if not self._pause_ticks:
            self.paused_term = 0

    def transfer_if_drained(self) -> None:
        """Start the announced transfer, unless an echo may still arrive in time."""
        raft = self._raw.raft
        if raft.role is StateRole.LEADER and raft.term == self._announced_term:
            if self._awaited and self._drain_ticks:
                return
            self._raw.transfer_leader(self.transferee)
        self.transferee = 0
