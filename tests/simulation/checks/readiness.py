"""Checks that a member whose disk has stopped claims neither health nor a part in the quorum."""

from collections.abc import Callable
from typing import Any

from kvorum.proto.raftpb import Message
from kvorum.server.replication import node
from kvorum.server.replication.read_index import Reads
from tests.simulation.situations import situation
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.kernel import Kernel
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches

WITHDRAW_TIMEOUTS = 5
SLACK_TICKS = 2
STOPPED = situation("a WAL fsync outlasts five election timeouts")


def install(patches: Patches, kernel: Kernel) -> None:
    read = Reads.read

    def checked_read(reads: Reads, serializable: bool, respond: Callable, request: Any) -> Any:
        def checked_respond(request: Any) -> Any:
            kernel.thread.process.host.readiness.check_read()
            return respond(request)

        return read(reads, serializable, respond if serializable else checked_respond, request)

    patches.set(Reads, "read", checked_read)


class Readiness:
    """Watches one process of a member.

    A stall is what the simulated disk sees, counted in the member's ticks: a paused process can
    notice nothing.
    """

    def __init__(self, sim: Simulation, machine: Machine) -> None:
        self._sim, self._machine, self._server = sim, machine, machine.server
        self._fsync = machine.disk.wal_fsync = None
        self._ticks = 0
        """Since `_fsync` began."""
        server = self._server
        self._tick, server.node.tick = server.node.tick, self._checked_tick
        raw = server.node.raw
        self._propose, raw.propose_batch = raw.propose_batch, self._checked_propose

    def _has_stalled_for(self, timeouts: int) -> bool:
        is_running = self._fsync is not None and self._fsync is self._machine.disk.wal_fsync
        limit = timeouts * self._server.options.election_ticks + SLACK_TICKS
        return is_running and self._ticks >= limit

    def _must_withdraw(self) -> bool:
        voters = self._server.node.raw.raft.tracker.config.all_voters
        return self._has_stalled_for(WITHDRAW_TIMEOUTS) and voters != {self._server.member_id}

    def _checked_tick(self) -> None:
        self._tick()
        fsync, had_to_withdraw = self._machine.disk.wal_fsync, self._must_withdraw()
        self._fsync, self._ticks = fsync, self._ticks + 1 if fsync is self._fsync else 0
        if self._must_withdraw():
            self._check(not self._server.node.leader_id(), "has a leader on a stopped disk")
            if not had_to_withdraw:
                self._sim.kernel.reach(STOPPED, self._machine)

    def check_read(self) -> None:
        self._check(not self._has_stalled_for(1), "serves a linearizable read on a stalled disk")

    def _checked_propose(self, batch: list[bytes]) -> None:
        self._propose(batch)
        raft = self._server.node.raw.raft
        if self._server.node.is_leader():
            count = raft.log.last_index - raft.log.committed
            size_bytes = raft.uncommitted_bytes - len(batch[-1])
            self._check(count <= node.UNCOMMITTED_ENTRIES_MAX, "has too many uncommitted entries")
            self._check(size_bytes < node.UNCOMMITTED_BYTES_MAX, "has too many uncommitted bytes")

    def check_sent(self, message: Message) -> None:
        if self._must_withdraw():
            self._check(message.snapshot is not None, f"sends {message!r} on a stopped disk")

    def _check(self, condition: object, problem: str) -> None:
        self._sim.kernel.check(condition, "readiness", lambda: f"{self._machine} {problem}")
