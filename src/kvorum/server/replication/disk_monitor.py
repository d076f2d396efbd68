"""Detects a stalled disk, and takes its member out of service in stages.

A member applies an entry once a quorum has it on disk, whatever its own disk does. So neither a
read nor a heartbeat response proves that it can write, as they do in stock etcd, whose Raft loop
waits for each fsync. Instead, the time for which one write has been running decides:

    1 election timeout    the member is not ready, its linearizable reads wait, and it does not
                          campaign
    4                     a leader transfers its leadership
    5                     the member withdraws from Raft: it neither leads nor responds, so a leader
                          whose quorum needs it steps down; it still forwards lease renewals

The later stages come late because a pause must not become an outage. An election fails the writes
in flight and restarts all TTLs, so under recurring pauses no lease would expire. Until then, a
stalled leader still commits on the disks of its followers. An only voter never withdraws, since no
other member could take over.
"""

from collections.abc import Callable
from typing import Final

from kvorum.golang.text import duration_text
from kvorum.logs.logger import Logger
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.read_index import Reads
from kvorum.storage.backend import Backend

WITHDRAW_TIMEOUTS: Final = 5
TRANSFER_TIMEOUTS: Final = WITHDRAW_TIMEOUTS - 1
"""Raft gives a transfer one election timeout."""


class DiskMonitor:
    """Call `tick` before each tick of the node.

    Args:
        transfer_leadership: called on a leader with the duration of its stall.
    """

    def __init__(
        self,
        options: ServerOptions,
        node: Node,
        backend: Backend,
        reads: Reads,
        transfer_leadership: Callable[[float], None],
        log: Logger,
    ) -> None:
        self._options = options
        self._node = node
        self._backend = backend
        self._reads = reads
        self._transfer_leadership = transfer_leadership
        self._log = log
        self._stalled_ticks = 0
        """Not seconds: a write that spans a pause of the whole process must cause no election."""

    def tick(self) -> None:
        node, options, backend = self._node, self._options, self._backend
        left_s = options.election_timeout_s - node.disk.waited_s()
        # Uncommitted changes (the backlog) are limited, which slows a member to its database's
        # pace. While the WAL is stalled too (`left_s` <= 0), that would only hold up the faster
        # majority: the withdrawal ends the growth.
        node.is_backlogged = backend.is_stalled and left_s > 0
        if backend.backlog_wait_s is not None:
            backend.backlog_wait_s = max(0.0, left_s)
        if left_s > 0 and not backend.is_stalled:
            if node.is_stalled:
                self._resume()
            return
        if node.is_stalled:
            self._stalled_ticks += 1
        else:
            node.is_stalled, self._stalled_ticks = True, options.election_ticks
            file = "database" if node.is_backlogged else "WAL"
            self._log.warn("disk is stalled; member is not ready", file=file)
        timeouts = self._stalled_ticks // options.election_ticks
        if timeouts >= WITHDRAW_TIMEOUTS and not node.is_only_voter():
            if not node.is_withdrawn:
                self._log.warn("disk is stalled; member no longer counts for the quorum")
            node.withdraw()
        elif timeouts >= TRANSFER_TIMEOUTS and node.is_leader():
            self._transfer_leadership(self._stalled_s())

    def is_overdue(self) -> bool:
        """Return whether it is time to withdraw, even if no tick has noticed. Thread-safe."""
        return self._node.disk.waited_s() >= WITHDRAW_TIMEOUTS * self._options.election_timeout_s

    def _stalled_s(self) -> float:
        return self._stalled_ticks * self._options.heartbeat_interval_s

    def _resume(self) -> None:
        self._log.info("disk is no longer stalled", took=duration_text(self._stalled_s()))
        self._node.is_stalled = self._node.is_withdrawn = False
        self._reads.serve_waiting()
