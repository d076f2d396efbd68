"""Progress on disks that are slow but sound, under writes that never pause."""

import asyncio

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.settings import Settings
from tests.simulation.test_scenarios import send_puts, suffer
from tests.support.rounds import extended

TTL_S = 4


def new_put(sim):
    return rpc.PutRequest(key=b"k", value=b"%d" % sim.unique())


def write_steadily(sim, member, interval_s):
    """Start puts at a fixed rate. One that fails ends the simulation."""

    async def write():
        while True:
            sim.spawn(sim.client.call("KV/Put", new_put(sim), member))
            await asyncio.sleep(interval_s)

    return sim.spawn(write())


def took_s(sim, method, request, member):
    started_s = sim.kernel.now
    sim.call(method, request, member)
    return sim.kernel.now - started_s


@pytest.mark.parametrize("slow", ["leader", "all"])
@pytest.mark.parametrize("fsync_s", [*extended(0.01, 0.05), 0.1])
@pytest.mark.slow
def test_every_member_serves_while_a_follower_writes(sim, fsync_s, slow):
    leader, members = sim.leader, sim.members()
    renewal = rpc.LeaseKeepAliveRequest(ID=sim.grant(TTL_S, [b"renewed"]))
    sim.grant(TTL_S, [b"abandoned"])
    expiry_s = sim.kernel.now + TTL_S
    for member in members if slow == "all" else [leader]:
        member.disk.latency_s = fsync_s
    writer = write_steadily(sim, sim.followers[0], fsync_s / 8)
    # A put takes up to two fsyncs on each of two members. The simulated ones vary widely.
    bound_s = 15 * fsync_s
    while sim.kernel.now < expiry_s + 0.5 + bound_s:
        for member in members:
            assert took_s(sim, "KV/Put", new_put(sim), member) < bound_s
            assert took_s(sim, "Lease/LeaseKeepAlive", renewal, member) < 0.01, "no fsync"
    assert sim.get(b"abandoned") is None
    assert sim.get(b"renewed") is not None
    assert sim.leader is leader
    writer.cancel()


DISTANT = Settings(
    options={"snapshot_count": 2, "snapshot_catchup_entries": 1}, network_latency_s=0.08
)


@pytest.mark.slow
@pytest.mark.parametrize("sim", [DISTANT], indirect=True, ids=[""])
def test_returning_member_gets_one_snapshot_although_connecting_is_slow(sim):
    leader, late, transfers = sim.leader, sim.followers[0], []
    send = leader.server.raft_api.snapshot_bytes
    leader.server.raft_api.snapshot_bytes = lambda *a, **k: (transfers.append(a), send(*a, **k))[1]
    sim.crash(late)
    write_steadily(sim, leader, 0.1)
    sim.run(3)
    transfers.clear()
    late.disk.latency_s = 0.1
    sim.restart(late)
    sim.run_until(lambda: late.is_serving, "it catches up")
    sim.run(2)
    assert len(transfers) == 1


WINDOW = 2


def paced(voters):
    return Settings(
        voters=voters, constants={"server.replication.proposal_queue.WINDOW_MAX": WINDOW}
    )


@pytest.mark.parametrize(
    ("sim", "leads"), [(paced(1), True), (paced(3), True), (paced(3), False)], indirect=["sim"]
)
def test_windows_of_a_burst_wait_for_no_fsync(sim, leads):
    for member in sim.members():
        suffer(sim, member, "stalled_disk", 0.4)
    log = sim.leader.server.node.raw.raft.log
    puts = send_puts(sim, [sim.leader if leads else sim.followers[0]], 10 * WINDOW)
    sim.run(0.3)
    assert log.last_index - log.committed >= 9 * WINDOW
    sim.run(0.3)
    assert {put.result() for put in puts} == {None}


@pytest.mark.parametrize("sim", [Settings(voters=1)], indirect=True, ids=[""])
def test_puts_on_an_only_member_share_the_fsync_of_a_membership_change(sim):
    member = sim.leader
    member.disk.latency_s = 0.2
    sim.put(b"k")  # the first slow fsync is on the event loop
    sim.settle()
    log, (own,) = (
        member.server.node.raw.raft.log,
        sim.call("Cluster/MemberList", rpc.MemberListRequest()).members,
    )
    committed = log.committed
    for method, request in (
        ("KV/Put", new_put(sim)),
        ("KV/Put", new_put(sim)),
        ("Cluster/MemberUpdate", rpc.MemberUpdateRequest(ID=own.ID, peerURLs=own.peerURLs)),
        ("KV/Put", new_put(sim)),
    ):
        sim.spawn(sim.client.call(method, request, member))
        sim.run(0.01)
    assert (log.committed, log.last_index) == (committed, committed + 4)
