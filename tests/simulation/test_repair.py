"""Repairs whose order of events a random run seldom has."""

import os

import pytest

from kvorum.datadir.repair import MARKER
from tests.simulation import damage
from tests.simulation.settings import Settings
from tests.simulation.world.kernel import EPOCH_S
from tests.support.storage.bbolt.damage import flip_after

pytestmark = pytest.mark.slow
SNAPSHOTS = {"snapshot_count": 3, "snapshot_catchup_entries": 1}


def lose_database(sim, victim):
    sim.crash(victim)
    damage.lose(sim, victim)


def fill(sim, count=8):
    values = {b"k%d" % number: sim.put(b"k%d" % number) for number in range(count)}
    sim.settle()
    sim.run(0.5)
    return values


def check_healed(sim, values):
    damage.check_healed(sim)
    sim.settle()
    for member in sim.members():
        assert {key: sim.get(key, at=member) for key in values} == values


@pytest.mark.parametrize("sim", [Settings(options=SNAPSHOTS | {"pre_vote": False})], indirect=True)
def test_repair_takes_the_term_of_a_sender_that_has_campaigned(sim):
    values, sound, victims = fill(sim), sim.followers[0], [sim.leader, sim.followers[1]]
    term = sound.server.node.raw.term
    for victim in victims:
        lose_database(sim, victim)
    sim.run_until(lambda: sound.server.node.raw.term > term, "a campaign")
    for victim in victims:
        sim.restart(victim)
    check_healed(sim, values)


@pytest.mark.parametrize(
    "sim", [Settings(options=SNAPSHOTS | {"snapshot_count": 6})], indirect=True
)
def test_repair_keeps_the_entries_after_the_copy(sim):
    """The leader and the victim have an acknowledged write, which the copy's sender lacks."""
    values, leader, (victim, sender) = fill(sim, 4), sim.leader, sim.followers
    sim.run_until(lambda: len(sim.disks.of[victim].wal.snapshots) > 1, "a Raft snapshot")
    values[b"copied"] = sim.put(b"copied")
    sim.settle()
    sim.run(0.5)
    sim.isolate(sender)
    values[b"late"] = sim.put(b"late")
    sim.crash(leader)
    lose_database(sim, victim)
    sim.crash(sender)
    sim.heal()
    for member in (sender, victim):
        sim.restart(member)
    sim.run_until(lambda: sim.leader, "the two elect a leader")
    sim.restart(leader)
    check_healed(sim, values)


@pytest.mark.parametrize("sim", [Settings(options=SNAPSHOTS)], indirect=True)
def test_copy_from_before_the_raft_snapshot_is_not_taken(sim):
    leader, (victim, behind) = sim.leader, sim.followers
    sim.crash(behind)
    values = fill(sim)
    sim.crash(leader)
    lose_database(sim, victim)
    for member in (behind, victim):
        sim.restart(member)
    sim.run(5)
    assert victim.is_damaged
    sim.restart(leader)
    check_healed(sim, values)


@pytest.mark.extended
@pytest.mark.parametrize("sim", [Settings(voters=5, options=SNAPSHOTS)], indirect=True)
def test_member_gets_a_snapshot_although_three_leaders_in_a_row_are_damaged(sim):
    by_id = sorted(sim.members(), key=sim.id_of)
    first = by_id.index(sim.leader)
    *damaged, _, behind = by_id[first:] + by_id[:first]
    sim.crash(behind)
    fill(sim)
    for member in damaged:
        member.is_damaged = member.was_damaged = True
        marker = damage.database_of(member).with_name(MARKER)
        marker.touch()
        os.utime(marker, (EPOCH_S, EPOCH_S))
        flip_after(damage.database_of(member), b"\x0a\x02k3", 3)
    sim.restart(behind)
    sim.run_until(lambda: behind.is_serving, "the member catches up", seconds=30)
    assert all(member.is_damaged for member in damaged)
