"""The leader as a member knows it that has withdrawn from Raft (`disk_monitor`).

Such a member cannot store a new term, so its Raft core gets no messages. But forwarding a lease
renewal needs no disk, only an address. A wrong one is harmless: the receiver decides whether it may
renew.
"""


class HeardLeader:
    """The sender of heartbeats with the highest term, until it is silent for `timeout_ticks`."""

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks = timeout_ticks
        self._member_id = 0
        self._term = 0
        self._left_ticks = 0

    def on_heartbeat(self, sender_id: int, term: int) -> None:
        if term >= self._term:
            self._member_id, self._term, self._left_ticks = sender_id, term, self._timeout_ticks

    def tick(self) -> None:
        self._left_ticks = max(0, self._left_ticks - 1)

    def member_id(self, own_term: int) -> int:
        """Return the leader's ID, or 0 if none is heard in `own_term` or a later one."""
        return self._member_id if self._left_ticks and self._term >= own_term else 0
