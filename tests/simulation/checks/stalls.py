"""Checks the heartbeat thread: it bridges a stall of the event loop, but hides no dead member."""

import asyncio

from kvorum.proto.raftpb import Message
from kvorum.server.replication import heartbeat_thread
from tests.simulation.situations import situation
lazy from tests.simulation.world.kernel import Kernel
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches

FIRST_WAKE_UP = 4
"""From this one after the loop's last tick, the thread has to send."""
BRIDGED = situation("the heartbeat thread bridges a stall")
GIVEN_UP = situation("a stall outlasts the heartbeat thread")
STUCK_DISK = situation("the heartbeat thread is silent because of the disk")


def install(patches: Patches, kernel: Kernel) -> None:
    """Call it after the seams, which give the module an `asyncio` of its own."""

    async def sleep(seconds: float) -> None:
        stalls = kernel.thread.process.host.stalls
        stalls.check_wake_up()
        await asyncio.sleep(seconds)
        stalls.note_wake_up()

    patches.set(heartbeat_thread.asyncio, "sleep", sleep)


class Stalls:
    """Watches one process of a member. Time is counted in wake-ups, as a pause must not count."""

    def __init__(self, machine: Machine) -> None:
        self._machine, self._kernel, self._server = machine, machine.kernel, machine.server
        self._wake_ups = 0
        """Since the last tick."""
        self._has_sent = self._was_stuck = False
        thread = self._server._heartbeat_thread
        self._beat, thread.beat = thread.beat, self._noted_beat
        self._send, thread._send = thread._send, self._noted_send

    def _noted_beat(self) -> None:
        self._wake_ups = 0
        self._beat()

    def _noted_send(self, messages: list[Message]) -> None:
        self._has_sent = True
        self._send(messages)

    def _is_disk_stuck(self) -> bool:
        return self._server._disk.waited_s() >= 5 * self._server.options.election_timeout_s

    def note_wake_up(self) -> None:
        self._wake_ups += 1
        self._has_sent = False
        self._was_stuck = self._wake_ups > 1 and self._is_disk_stuck()

    def check_wake_up(self) -> None:
        """Judge what the thread has done since it woke. One wake-up either way is tolerated."""
        last = heartbeat_thread.STALL_S_MAX / self._server.options.heartbeat_interval_s
        if self._wake_ups <= 1:
            self._check(not self._has_sent, "sends although its event loop runs")
        elif self._wake_ups > last + 2:
            self._kernel.reach(GIVEN_UP)
            self._check(not self._has_sent, f"still sends after {self._wake_ups} missed ticks")
        elif self._was_stuck:
            self._kernel.reach(STUCK_DISK)
            self._check(not self._has_sent, "sends although its disk is stuck")
        elif FIRST_WAKE_UP <= self._wake_ups <= last and not self._is_disk_stuck():
            self._kernel.reach(BRIDGED)
            self._check(self._has_sent or self._server.stopping.is_set(), "is silent in a stall")

    def _check(self, condition: object, problem: str) -> None:
        self._kernel.check(condition, "heartbeat thread", lambda: f"{self._machine} {problem}")
