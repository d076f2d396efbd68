"""Damages members' databases, and checks that they repair themselves.

The product promises a repair only if a sound member reaches the damaged one's last Raft snapshot,
and no member is damaged twice. The faults keep to the second condition. A run that stalls without
the first one ends there, with all its other checks passed.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from random import Random
from types import SimpleNamespace
from typing import Any

from kvorum.embed import repair
from kvorum.errors import CorruptionError
from kvorum.server.api.copies import CopyApi
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.file import read_metas
from tests.simulation.situations import situation
from tests.support.storage.bbolt.damage import DAMAGES, places_of
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches

REPAIRED = {
    "replaced the damaged database with a peer's": situation("a member has repaired itself"),
    "finished an interrupted repair of the database": situation("a start finishes a repair"),
}
TWO_DAMAGED = situation("two members are damaged at once")
WITHOUT_SOURCE = situation("no sound member reaches a damaged one's Raft snapshot")


class BeyondRepairError(Exception):
    """The run cannot go on, and the product is not at fault."""


def database_of(machine: Machine):
    return machine.disk.root / "data/member/snap/db"


def may_hit(sim: Simulation, victim: Machine) -> bool:
    """Leave a sound voter, and spare a member that has not joined or was damaged before."""
    voters = [one for one in sim.members() if sim.id_of(one) in sim.oracle.model.now.voters]
    has_source = any(one is not victim and not one.is_damaged for one in voters)
    is_fit = victim in sim.members() and victim.has_served and not victim.was_damaged
    return is_fit and has_source and len(voters) >= 3 and sim.disks.of[victim].undamaged is None


def hit(sim: Simulation, victim: Machine, rng: Random, how: str = "") -> None:
    """Damage a page of the newest commit, both on the disk and in the page cache."""
    path, how = database_of(victim), how or rng.choice([*DAMAGES])
    place = rng.choice(places_of(path))
    DAMAGES[how](path, place, rng)
    inode = victim.disk.inode(path.stat().st_ino, str(path))
    if place.end <= len(inode.durable):
        inode.durable[place.start : place.end] = inode.read()[place.start : place.end]
    _note(sim, victim, f"gets {how} in {place}")


def lose(sim: Simulation, victim: Machine) -> None:
    """Delete the database of a member that has lost power."""
    image = victim.disk.image()
    del image["/data/member/snap/db"]
    victim.disk.load(image)
    _note(sim, victim, "loses its database")


def _note(sim: Simulation, victim: Machine, what: str) -> None:
    sim.kernel.note("fault", f"{victim} {what}")
    victim.is_damaged = victim.was_damaged = True
    if sum(one.is_damaged for one in sim.members()) > 1:
        sim.kernel.reach(TWO_DAMAGED)


def scrub(machine: Machine) -> None:
    """Have the next daily scrub come now."""
    if machine.is_staying and not machine.server.maintenance.damage.is_known:
        scrubber = machine.server.maintenance.scrubber

        def restart() -> None:
            if machine.is_staying and machine.server.maintenance.scrubber is scrubber:
                scrubber.stop()
                scrubber.start()

        machine.loop.call_soon(restart)


@contextmanager
def excused(machine: Machine) -> Iterator[None]:
    """Let a check's own reads fail on damage, without telling the member. None may be wrong."""
    if not machine.is_damaged:
        yield
        return
    backend = machine.server.state.backend
    on_damage, backend.on_damage = backend.on_damage, lambda _: None
    with suppress(CorruptionError):
        yield
    backend.on_damage = on_damage


def check_healed(sim: Simulation) -> None:
    """Once the faults have ended, every member gets a sound database by itself."""
    for member in sim.members():
        if member.is_damaged:
            scrub(member)
    sim.run_until(lambda: all(map(is_healed, sim.members())), "all members are repaired")


def is_healed(member: Machine) -> bool:
    if member.is_damaged and member.is_staying and not member.server.maintenance.damage.is_known:
        path = database_of(member)
        with suppress(CorruptionError), path.open("rb") as raw:
            file = BoltFile(path, raw.fileno(), read_metas(path, raw.fileno()))
            member.is_damaged = bool(file.check())  # a commit may have left the page behind
    return not member.is_damaged


def check_repairable(sim: Simulation) -> None:
    """Raise BeyondRepairError if the cluster waits for a repair that is not promised."""
    members = sim.members()
    sound = [one.server.state for one in members if one.server and is_healed(one)]
    for member in (one for one in members if one.is_damaged):
        wal, member_id = sim.disks.of[member].wal, sim.id_of(member)
        index = max(index for index, _ in wal.snapshots if index <= wal.commit)
        has_source = any(
            state.applied.index >= index and state.cluster.member(member_id) for state in sound
        )
        # Of fewer than three voters, none may restart.
        if not has_source or (member.is_serving and len(sim.oracle.model.now.voters) < 3):
            sim.kernel.reach(WITHOUT_SOURCE)
            raise BeyondRepairError


def install(patches: Patches, sim: Simulation) -> None:
    """Check the term after a repair: with an older one, a deposed leader could count its commit."""
    terms: dict[int, int] = {}
    open_copy, install_copy = CopyApi.open_copy, repair.install_copy

    def noted_open(api: CopyApi, member_id: int) -> Any:
        terms[member_id] = api._node.raw.term
        return open_copy(api, member_id)

    def checked_install(*arguments: Any) -> None:
        install_copy(*arguments)
        machine = sim.kernel.thread.process.host
        durability = sim.disks.of[machine]
        if durability.undamaged is None:
            term, wanted = durability.wal.stored.term, terms[sim.member_ids[machine]]
            detail = f"{machine} has term {term} after a copy from term {wanted}"
            sim.kernel.check(term >= wanted, "term of a repair", detail.__str__)

    patches.set(CopyApi, "open_copy", noted_open)
    patches.set(repair, "install_copy", checked_install)
    room = SimpleNamespace(free=1 << 40)
    patches.set(repair, "shutil", SimpleNamespace(disk_usage=lambda _: room))
