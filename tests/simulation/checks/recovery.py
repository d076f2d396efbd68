"""Starts a server on a copy of a running member's disk, as a power loss or a lie would leave it.

A real restart sees a wrong file only if it comes before the next write has repaired it. A copy can
be taken at any step, and does not disturb the run.
"""

import shutil
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any

from kvorum.errors import CorruptionError
from kvorum.logs.logger import Logger
from kvorum.server.bootstrap import open_member
from kvorum.server.server import EtcdServer
from kvorum.wal import WalSnapshot, reader
from kvorum.wal.segments import segments_from
from tests.simulation.checks.raft_checks import Position, Promises, RaftHistory, Stored
from tests.simulation.situations import situation
from tests.simulation.world import lies
from tests.simulation.world.disk import Disk, Image
from tests.simulation.world.kernel import Process
from tests.simulation.world.loop import Loop
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

TORN_COPY = situation("a copy of a disk is recovered with a torn record")
REFUSED_COPY = situation("a damaged copy of a disk is refused")
ACCEPTED_COPY = situation("a damaged copy of a disk has the right data")


def check_replay(machine: Machine, history: RaftHistory, index: int, last: Position) -> None:
    """Replay a WAL whose entries were just replaced, from a snapshot that may be taken later."""
    collector = reader.ContentsCollector(WalSnapshot(*history.at(last, index)))
    segments = segments_from(machine.server.options.wal_path, index, "")
    reader.read_segments(segments, collector.take, collector.take_run)
    found = [(entry.index, entry.term) for entry in collector.contents.entries]
    if found != [history.at(last, one) for one in range(index + 1, last[0] + 1)]:
        history.fail("WAL replay", f"after entry {index} of {last}, {machine} reads {found}")


class Copy:
    """The host of one process, which opens the copy, compares it and exits."""

    def __init__(self, sim: Simulation, machine: Machine, options: Any, rng: Random) -> None:
        self._sim, self._original, self._options, self._rng = sim, machine.disk, options, rng
        self._history = sim.disks.history
        self._name = f"a copy of {machine}'s disk at {sim.kernel.now:.4f} s"
        self._is_damaged = self._has_damaged_rows = machine.is_damaged

    def start_after_power_loss(self, promises: Promises) -> None:
        image = self._original.image(self._rng)
        self._start(image, lambda stored: self._history.check_kept(self._name, promises, stored))

    def start_after_lie(self, durable: Stored) -> None:
        def check(stored: Stored) -> None:
            if stored != durable:
                self._history.fail("silent loss", f"{self._name} starts as {stored}, not {durable}")
            self._sim.kernel.reach(ACCEPTED_COPY)

        image = self._original.image()
        if lie := lies.draw(image, self._rng, self._original.sector_bytes):
            self._name, self._is_damaged = f"{self._name}, which {lie},", True
            self._start(image, check)

    def _start(self, image: Image, check: Callable[[Stored], None]) -> None:
        kernel = self._sim.kernel
        process = Process(kernel, "copy")
        process.host = self
        root = self._sim.directory / f"copy{process.pid}"

        def main() -> None:
            self.disk = Disk(kernel, root, 0.0, self._original.sector_bytes)
            self.disk.load(image)
            image.clear()
            options = replace(self._options, data_dir=root / "data", auth_token="simple")
            Loop(kernel.thread).run_until_complete(self._open(options, check))
            process.kill()
            self.disk.close()
            shutil.rmtree(root)

        process.spawn(main)

    async def _open(self, options: Any, check: Callable[[Stored], None]) -> None:
        sim, log = self._sim, Logger(lambda _: None)
        try:
            opened = open_member(options, None, log)
            server = EtcdServer(options, opened, log)
        except CorruptionError:
            if not self._is_damaged:
                raise
            sim.kernel.reach(REFUSED_COPY)
            return
        sim.graveyard.append(server)
        if not self._is_damaged and any(options.wal_path.glob("*.broken")):
            sim.kernel.reach(TORN_COPY)
        check(Stored.of(opened.storage))
        self._history.check_storage(self._name, opened.storage)
        with suppress(*[CorruptionError] * self._has_damaged_rows):
            sim.oracle.check_state(self._name, server)

    def on_uncaught(self, error: BaseException) -> None:
        detail = "".join(traceback.format_exception(error))
        self._history.fail("failed recovery", f"{self._name}\n{detail}")
