"""Scripted faults. Every check of a random run applies here too."""

from dataclasses import replace
from math import inf

import pytest

from kvorum.errors import NoLeaderError, TimeoutLeaderFailError, WireError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.storage.buckets import META, STORAGE_VERSION
from tests.simulation.cluster import Simulation
from tests.simulation.faults import Fault, inject
from tests.simulation.settings import Settings
from tests.support.seeds import SEED

SLOW_ELECTIONS = {"election_timeout_ms": 8000, "heartbeat_interval_ms": 200}


def suffer(sim, victim, kind, seconds=inf):
    return inject(sim, Fault(0, kind, 0, seconds), victim)


def leader_and_terms(sim):
    return sim.leader, [member.server.node.raw.term for member in sim.members()]


def send_puts(sim, members, count):
    requests = (rpc.PutRequest(key=b"k%d" % sim.unique()) for _ in range(count))
    return [send(sim, "KV/Put", request, sim.client.rng.choice(members)) for request in requests]


def send(sim, method, request, member):
    """Return a task whose result is the error, or None."""

    async def call():
        try:
            await sim.client.call(method, request, member)
        except WireError as error:
            return error
        return None

    return sim.spawn(call())


def test_lease_expiry_after_leader_crash_deletes_keys(sim):
    sim.grant(ttl_s=60, keys=[b"k"])
    sim.crash(sim.leader)
    sim.run(seconds=59)
    assert sim.get(b"k") is not None
    sim.run(seconds=10)
    assert sim.get(b"k") is None


def test_power_loss_of_all_members_keeps_acknowledged_write(sim):
    value = sim.put(b"k")
    for member in sim.machines:
        sim.crash(member)
    for member in sim.machines:
        sim.restart(member)
    assert sim.get(b"k") == value


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["pause and kill", "kill", "transfer"])
def test_requests_during_failover_are_answered_before_the_request_timeout(sim, fault):
    leader, followers = sim.leader, sim.followers
    writes, reads = [], []

    def send_some():
        writes.extend(send_puts(sim, followers, 20))
        reads.extend(send(sim, "KV/Range", rpc.RangeRequest(key=b"k"), one) for one in followers)
        sim.run(seconds=0.001)

    send_some()
    if fault == "pause and kill":
        suffer(sim, leader, "pause")
        send_some()
    if fault == "transfer":
        request = rpc.MoveLeaderRequest(targetID=sim.id_of(followers[0]))
        reads.append(send(sim, "Maintenance/MoveLeader", request, leader))
    else:
        sim.crash(leader, power_loss=False)
    send_some()
    sim.run(seconds=5)
    assert sim.leader in followers
    assert [read.result() for read in reads] == [None] * len(reads)
    for write in writes:
        assert isinstance(write.result(), NoLeaderError | TimeoutLeaderFailError | None)


@pytest.mark.slow
@pytest.mark.parametrize("paused", [None, "transferee", "bystander"])
def test_leadership_transfer_fails_no_write(sim, paused):
    old, (new, other) = sim.leader, sim.followers
    victim = {"transferee": new, "bystander": other}.get(paused)
    if victim:
        suffer(sim, victim, "pause", 4)
    writes, request = [], rpc.MoveLeaderRequest(targetID=sim.id_of(new))
    for step in range(100):
        if step == 10:
            send(sim, "Maintenance/MoveLeader", request, old)
        writes += send_puts(sim, [one for one in (old, new, other) if one is not victim], 1)
        sim.run(seconds=0.01 if victim else 0.0005)
    sim.run(seconds=2)
    assert sim.leader is (old if victim is new else new)
    assert [write.result() for write in writes] == [None] * len(writes)


@pytest.mark.slow
@pytest.mark.parametrize("blocked", ["leader", "followers", "all"])
def test_blocked_event_loop_causes_no_election(sim, blocked):
    before, started_s = leader_and_terms(sim), sim.kernel.now
    victims = {"leader": [sim.leader], "followers": sim.followers, "all": sim.members()}[blocked]
    for victim in victims:
        suffer(sim, victim, "blocked_loop", 6)
    sim.put(b"k")
    assert sim.kernel.now >= started_s + 6
    sim.run(seconds=3)
    assert leader_and_terms(sim) == before


@pytest.mark.slow
def test_leader_with_hung_event_loop_is_replaced(sim):
    hung, followers = sim.leader, sim.followers
    suffer(sim, hung, "blocked_loop", 600)
    sim.run_until(lambda: sim.leader in followers, "a new leader", seconds=25)
    sim.put(b"k")


@pytest.mark.slow
@pytest.mark.parametrize("sim", [Settings(disk_latency_s=0.0001)], indirect=True, ids=["fast disk"])
@pytest.mark.parametrize("clients", [1, 20])
def test_leader_with_hung_disk_is_replaced(sim, clients):
    """With one client the event loop waits for the disk; with many, the WAL thread does."""
    hung, followers = sim.leader, sim.followers
    for _ in range(20):
        sim.put(b"k")
    with suffer(sim, hung, "stalled_disk"):
        writes = send_puts(sim, [hung], clients)
        sim.run_until(lambda: sim.leader in followers, "a new leader", seconds=4)
        value = sim.put(b"k")
    sim.run_until(lambda: all(write.done() for write in writes), "every write is answered")
    assert sim.get(b"k", at=hung) == value


def test_leader_that_missed_its_transfer_does_not_renew_a_revoked_lease(sim):
    old, new = sim.leader, sim.followers[0]
    renewal = rpc.LeaseKeepAliveRequest(ID=sim.grant(ttl_s=60))
    sim.call("Lease/LeaseKeepAlive", renewal)
    sim.cut(sim.followers, [old])
    send(sim, "Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=sim.id_of(new)), old)
    sim.run_until(lambda: sim.leader is new, "the transfer")
    sim.call("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=renewal.ID))
    assert old.is_leader
    renewed = sim.spawn(sim.client.call("Lease/LeaseKeepAlive", renewal, old))
    sim.run(seconds=0.1)
    sim.heal()
    sim.run_until(renewed.done, "the response")
    assert renewed.result().TTL == 0


@pytest.mark.slow
@pytest.mark.parametrize("sim", [Settings(options=SLOW_ELECTIONS)], indirect=True, ids=["8 s"])
def test_restarted_follower_elects_no_leader_while_the_old_one_may_renew(sim):
    old, (restarted, new) = sim.leader, sim.followers
    renewal = rpc.LeaseKeepAliveRequest(ID=sim.grant(ttl_s=100))
    sim.cut([old], [new])
    sim.run_until(lambda: new.server.node.leader_id() == 0, "a campaign")
    raft = new.server.node.raw.raft
    sim.run_until(lambda: raft.randomized_election_timeout - raft.election_elapsed < 8, "the next")
    sim.call("Lease/LeaseKeepAlive", renewal, old)
    confirmed_s = sim.kernel.now
    sim.isolate(old)
    sim.crash(restarted, power_loss=False)
    sim.restart(restarted)
    sim.run_until(lambda: sim.leader not in (old, None), "a new leader")
    assert sim.kernel.now - confirmed_s >= 8


def test_leader_that_cannot_receive_is_replaced(sim):
    deaf, followers = sim.leader, sim.followers
    sim.cut(followers, [deaf])
    sim.run_until(lambda: sim.leader in followers, "a new leader", seconds=5)
    value = sim.put(b"k")
    sim.heal()
    assert sim.get(b"k", at=deaf) == value


FEW_FILES = {"snapshot_count": 5, "snapshot_catchup_entries": 1, "max_snapshots": 1, "max_wals": 1}


@pytest.mark.parametrize(
    "sim", [Settings(options=FEW_FILES, segment_bytes=2_000)], indirect=True, ids=["few files"]
)
@pytest.mark.slow
def test_member_that_only_receives_snapshots_purges_old_files(sim):
    lagging = sim.followers[0]
    for _ in range(3):
        sim.isolate(lagging)
        for _ in range(20):
            sim.put(b"k")
        sim.run(seconds=35)  # until the leader has released its log
        sim.heal()
        sim.settle()
    sim.run(seconds=1)
    assert len([*lagging.server.options.snap_path.glob("*.snap")]) == 1
    sim.crash(lagging)
    sim.restart(lagging)
    sim.settle()


SHRINKING = Settings(
    voters=1,
    options=FEW_FILES,
    constants={"wal.disposal.STEP_BYTES": 300, "wal.disposal.PAUSE_S": 0.0001},
    segment_bytes=2_000,
)


@pytest.mark.parametrize("sim", [SHRINKING], indirect=True, ids=["shrinking"])
@pytest.mark.slow
def test_power_loss_while_a_purged_segment_shrinks(sim):
    member, wal = sim.leader, sim.leader.server.options.wal_path
    for _ in range(15):
        oldest = min(wal.glob("*.wal"))
        while oldest.exists():
            sim.put(b"k%d" % sim.unique())
        sim.run(seconds=sim.client.rng.uniform(0, 0.004))
        sim.crash(member)
        # A restart skips old segments, but stock etcd reads them all.
        assert min(path.stat().st_size for path in wal.glob("*.wal")) >= SHRINKING.segment_bytes
        sim.restart(member)
        sim.settle()


@pytest.mark.parametrize(
    "sim", [Settings(options={"emulated_version": "3.6"})], indirect=True, ids=["3.6"]
)
def test_member_downgraded_before_the_cluster_drops_its_storage_version(sim):
    early = sim.followers[0]
    enable = rpc.DowngradeRequest(action=rpc.DowngradeRequest.ENABLE, version="3.5")
    sim.call("Maintenance/Downgrade", enable)
    sim.run_until(lambda: early.server.state.cluster.downgrade_target, "the entry is applied")
    early.terminate()  # so that its database has the entry
    early.version = "3.5"
    assert sim.oracle.model.now.version == 6
    sim.run_until(lambda: sim.oracle.model.now.version == 5, "the cluster version falls")
    sim.settle()
    assert early.server.options.version.short == "3.5"
    assert early.server.state.backend.get(META, STORAGE_VERSION) is None


@pytest.mark.parametrize("action", rpc.DowngradeRequest.DowngradeAction.keys())
def test_downgrade_request_before_the_cluster_has_a_version_is_refused(sim, action):
    sim.leader.server.state.cluster.version = None  # as until the first leader has set it
    with pytest.raises(WireError, match="cluster version not found"):
        sim.call("Maintenance/Downgrade", rpc.DowngradeRequest(action=action, version="3.5"))


def test_compaction_of_empty_keyspace_raises_no_alarm_for_lagging_member():
    options = {"compact_hash_check": True, "compact_hash_check_time_s": 1}
    with Simulation(SEED, Settings(options=options, disk_latency_s=0.02)) as sim:
        sim.put(b"k")
        sim.call("KV/Compact", rpc.CompactionRequest(revision=2))
        sim.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"k"))
        sim.run(seconds=1)
        sim.followers[0].disk.is_stalled = True
        sim.call("KV/Compact", rpc.CompactionRequest(revision=3))
        sim.run(seconds=4)
        assert not sim.oracle.model.now.alarms


CHECKPOINTS = Settings(
    options={"lease_checkpoint": True},
    constants={"server.options.LEASE_CHECKPOINT_INTERVAL_S": 1.0},
)


@pytest.mark.parametrize("sim", [CHECKPOINTS], indirect=True, ids=["checkpoints"])
def test_renewal_waits_until_it_has_outdated_a_checkpoint_in_flight(sim):
    """Otherwise a new leader could go by that checkpoint, and end the lease early."""
    leader, lease = sim.leader, sim.grant(ttl_s=10)
    sim.run(seconds=0.2)
    for follower in sim.followers:
        follower.disk.is_stalled = True
    sim.run_until(lambda: leader.server.proposals.pending, "a checkpoint is proposed")
    renewal = send(sim, "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=lease), leader)
    sim.run(seconds=0.3)
    assert not renewal.done()
    for follower in sim.followers:
        follower.disk.is_stalled = False
    sim.run_until(renewal.done, "the response")
    assert renewal.result() is None
    assert [one.remaining_s for one in leader.server.state.lessor.leases()] == [0]


PATIENT = replace(CHECKPOINTS, options={"lease_checkpoint": True, "election_timeout_ms": 3000})


@pytest.mark.slow
@pytest.mark.parametrize("sim", [PATIENT], indirect=True, ids=[""])
@pytest.mark.parametrize(
    ("stalled", "is_revoked", "seconds"),
    [("followers", False, 3.5), ("followers", True, 2), ("everyone", True, 2)],
    ids=["expiry is retried", "revoke is in the log", "revoke is in the queue"],
)
def test_decisions_about_a_lease_spare_the_next_with_its_id(sim, stalled, is_revoked, seconds):
    leader, lease = sim.leader, sim.grant(ttl_s=5)
    sim.run(seconds=3.4)
    disks = [one.disk for one in (sim.followers if stalled == "followers" else sim.members())]
    for disk in disks:
        disk.is_stalled = True
    send_puts(sim, [leader], 1)  # later proposals are queued until its WAL write ends
    sim.run(seconds=0.1 if is_revoked else 2.2)
    if is_revoked:
        send(sim, "Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease), leader)
        sim.run(seconds=0.1)
    grant = send(sim, "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=60), leader)
    sim.run(seconds)
    for disk in disks:
        disk.is_stalled = False
    sim.run_until(grant.done, "the response")
    assert (grant.result(), sim.leader) == (None, leader)
    sim.put(b"k", lease)
    assert sim.oracle.leases.by_id[lease].checkpoint_s == 0


@pytest.mark.parametrize("sim", [Settings(options={"pre_vote": False})], indirect=True, ids=[""])
def test_header_never_has_the_term_of_a_candidate(sim):
    follower, term = sim.followers[0], sim.leader.server.node.raw.term
    sim.isolate(follower)
    sim.run_until(lambda: follower.server.node.raw.term > term, "the follower campaigns")
    response = sim.call("KV/Range", rpc.RangeRequest(key=b"k", serializable=True), follower)
    assert response.header.raft_term == term
