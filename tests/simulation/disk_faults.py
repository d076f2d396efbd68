"""The random faults that are aimed at the steps of a disk, and disks that lie."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random

from tests.simulation.situations import situation
from tests.simulation.world import lies
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

SECOND_CRASH = situation("a member crashes while it recovers")
REFUSED_START = situation("a member refuses to start on a damaged disk")


@contextmanager
def crash_at_step(
    sim: Simulation,
    machines: list[Machine],
    rng: Random,
    chance: Callable[[Machine, str, str], float],
    crash: Callable[[Machine], None],
) -> Iterator[None]:
    """Crash at a step of one of the disks, and perhaps again while that member recovers."""
    kernel, crashed, is_over = sim.kernel, None, False

    def on_step(machine: Machine, action: str, name: str) -> None:
        nonlocal crashed, is_over
        if crashed is None:
            is_due = rng.random() < chance(machine, action, name)
        else:
            is_due = machine is crashed and machine.server is None and rng.random() < 0.1
        if is_due and not is_over and machine.process is not None:
            if crashed is not None:
                kernel.reach(SECOND_CRASH)
            crashed, is_over = machine, rng.random() < 0.4
            kernel.after(0, crash, machine)
            kernel.thread.sleep(1e-6)

    watchers = {machine: partial(on_step, machine) for machine in machines}
    for machine, watcher in watchers.items():
        machine.disk.watchers.append(watcher)
    yield
    for machine, watcher in watchers.items():
        machine.disk.watchers.remove(watcher)


def tears_wal(machine: Machine, action: str, name: str) -> bool:
    """Return whether a power loss at this step tears a write of the WAL, and see to it."""
    return action == "fsync" and name.endswith(".wal") and machine.disk.aim_at_write(name)


def lie(sim: Simulation, victim: Machine, rng: Random) -> None:
    """Damage the disk of a member that has lost power.

    The WAL is left to `recovery`'s copies: damage to a segment that this start does not read may
    rightly stop any later one.
    """
    durability, disk = sim.disks.of[victim], victim.disk
    if durability.undamaged is None and durability.wal.stored.term and not victim.was_damaged:
        image = disk.image()
        damaged = dict(image)
        if how := lies.draw(damaged, rng, disk.sector_bytes, spares_wal=True):
            sim.kernel.note("fault", f"{victim} {how}")
            durability.undamaged = image
            disk.load(damaged)


def repair(sim: Simulation, victim: Machine, down_s: float) -> bool:
    """Restore the data directory of a member that refuses to start, if its disk has lied."""
    durability, kernel = sim.disks.of[victim], sim.kernel

    def restore() -> None:
        if durability.undamaged is not None:
            kernel.note("fault", f"an operator restores the files of {victim}")
            victim.kill(power_loss=True)
            victim.disk.load(durability.undamaged)
            durability.undamaged = None

    if durability.undamaged is None:
        return False
    kernel.reach(REFUSED_START)
    for troubled in (sim, victim):
        troubled.troubled_until_s = max(troubled.troubled_until_s, kernel.now + down_s)
    kernel.after(0, restore)
    return True
