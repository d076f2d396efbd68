"""Disks that pause or stop. `checks/readiness.py` applies throughout."""

from math import inf

import pytest

from kvorum.errors import TooManyRequestsError, WireError
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.settings import Settings
from tests.simulation.test_scenarios import leader_and_terms, send, send_puts, suffer
from tests.simulation.test_slow_disks import new_put, took_s, write_steadily

ALONE = Settings(voters=1)
ONE_AND_THREE = pytest.mark.parametrize("sim", [ALONE, Settings()], indirect=True, ids=["1", "3"])


def with_settings(**settings):
    return pytest.mark.parametrize("sim", [Settings(**settings)], indirect=True, ids=[""])


def stall(sim, members, seconds=inf):
    """Stop disks, and give them a write."""
    faults = [suffer(sim, member, "stalled_disk", seconds) for member in members]
    send_puts(sim, [sim.leader], 1)
    return faults


def passes(sim, member, *, linearizable):
    """Run the read of `/readyz` or of `/livez`, which must not wait."""

    async def probe():
        try:
            await member.server.api.check_read(linearizable=linearizable)
        except WireError:
            return False
        return True

    async def call():
        return await member.call(probe())

    started_s = sim.kernel.now
    has_passed = sim.wait(call())
    assert sim.kernel.now - started_s < 0.1
    return has_passed


@pytest.mark.parametrize(
    ("sim", "leads"), [(ALONE, True), (None, True), (None, False)], indirect=["sim"]
)
def test_stalled_member_is_live_but_not_ready_and_its_reads_wait(sim, leads):
    member = sim.leader if leads else sim.followers[0]
    renewal = rpc.LeaseKeepAliveRequest(ID=sim.grant(60))
    stall(sim, [member], 3)
    sim.run(1.3)
    assert passes(sim, member, linearizable=False)
    assert not passes(sim, member, linearizable=True)
    read = send(sim, "KV/Range", rpc.RangeRequest(key=b"k"), member)
    for one in sim.members():
        assert sim.call("Lease/LeaseKeepAlive", renewal, one).TTL == 60
        assert sim.call("Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=renewal.ID), one).TTL
    if sim.followers:
        sim.put(b"on the faster majority", at=member)
    sim.run(1)
    assert not read.done()
    sim.run(1)
    assert read.result() is None
    assert passes(sim, member, linearizable=True)


def test_stopped_disk_in_an_idle_cluster_shows_in_alarm_list_and_status(sim):
    follower = sim.followers[0]
    suffer(sim, follower, "stalled_disk")
    alarms = send(sim, "Maintenance/Alarm", rpc.AlarmRequest(), follower)
    sim.run(0.5)
    status = sim.call("Maintenance/Status", rpc.StatusRequest(), follower)
    assert status.raftAppliedIndex < status.raftIndex
    sim.run_until(alarms.done, "the timeout")
    assert alarms.result() is not None


@pytest.mark.parametrize("stalled", ["leader", "follower"])
def test_leader_steps_down_without_a_quorum_of_disks(sim, stalled):
    leader, (down, follower) = sim.leader, sim.followers
    sim.crash(down)
    (fault,) = stall(sim, [leader if stalled == "leader" else follower])
    sim.run(3.8)
    assert sim.leader is leader
    sim.run(3.7)
    assert not any(one.server.node.leader_id() for one in (leader, follower))
    fault.close()
    sim.put(b"k")


@pytest.mark.slow
def test_leader_with_a_stopped_disk_hands_over_without_failing_its_writes(sim):
    leader = sim.leader
    stall(sim, [leader])
    write_steadily(sim, leader, 0.05)
    sim.run(4.6)
    assert sim.leader not in {None, leader}


@with_settings(voters=1)
def test_only_voter_never_steps_down(sim):
    before = leader_and_terms(sim)
    stall(sim, [sim.leader], 20)
    sim.run(21)
    assert leader_and_terms(sim) == before


@pytest.mark.slow
@ONE_AND_THREE
def test_recurring_pauses_fail_no_write_cause_no_election_and_let_leases_expire(sim):
    before = leader_and_terms(sim)
    sim.grant(7, [b"abandoned"])
    for member in sim.members():
        write_steadily(sim, member, 0.2)
    for _ in range(4):
        stall(sim, sim.members(), 2)
        sim.run(2.5)
    assert leader_and_terms(sim) == before
    assert sim.get(b"abandoned") is None


@with_settings(voters=5)
def test_stalled_member_does_not_campaign(sim):
    follower = min(sim.followers, key=sim.id_of)  # its turn comes first
    term = follower.server.node.raw.term
    stall(sim, [follower])
    sim.run(1.2)
    sim.crash(sim.leader, power_loss=False)
    sim.run_until(lambda: sim.leader, "a new leader")
    assert sim.leader.server.node.raw.term == term + 1


@with_settings(options={"backend_batch_limit": 2})
def test_full_backlog_on_a_stalled_leader_delays_no_write(sim):
    before, leader = leader_and_terms(sim), sim.leader
    stall(sim, [leader])
    sim.run(1.2)
    for _ in range(20):
        assert took_s(sim, "KV/Put", new_put(sim), sim.followers[0]) < 0.1
    assert leader.server.state.backend.is_stalled
    suffer(sim, leader, "blocked_loop", 2.3)
    sim.run(2.5)
    assert leader_and_terms(sim) == before


@pytest.mark.slow
@with_settings(options={"backend_batch_limit": 2})
def test_stopped_database_beside_a_working_wal_is_a_stall_with_a_bounded_backlog(sim):
    follower, end_s = sim.followers[0], sim.kernel.now + 4

    def hold_database(action, name):
        if (action, name) == ("fsync", "db"):
            sim.kernel.thread.sleep(max(0, end_s - sim.kernel.now))

    follower.disk.watchers.append(hold_database)
    writer = write_steadily(sim, sim.leader, 0.05)
    sim.run(2)
    assert passes(sim, follower, linearizable=False)
    assert not passes(sim, follower, linearizable=True)
    applied_index = follower.server.state.applied.index
    sim.run(1)
    assert follower.server.state.applied.index == applied_index, "the backlog grows"
    writer.cancel()
    sim.settle()


@with_settings(constants={"server.replication.node.UNCOMMITTED_ENTRIES_MAX": 3})
def test_proposals_wait_at_the_limit_of_uncommitted_entries(sim):
    stall(sim, sim.followers, 1)
    puts, log = send_puts(sim, sim.members(), 20), sim.leader.server.node.raw.raft.log
    sim.run(0.9)
    assert log.last_index - log.committed == 3
    sim.run(0.4)
    assert [put.result() for put in puts] == [None] * 20


@with_settings(
    voters=1, constants={"server.replication.proposal_queue.ProposalLimits.count_max": 3}
)
def test_proposals_that_time_out_free_the_queue(sim):
    stall(sim, [sim.leader], 10)
    sim.run(0.1)
    puts = send_puts(sim, [sim.leader], 4)
    sim.run(9)
    assert sum(isinstance(put.result(), TooManyRequestsError) for put in puts) == 1
    sim.put(b"k")
    assert sim.oracle.model.now.revision == 3
