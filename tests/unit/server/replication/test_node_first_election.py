"""`--initial-election-tick-advance` in a cluster of several members. The tests make each tick."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvorum.raft import StateRole
from kvorum.server.server import EtcdServer
from tests.support.waiting import async_wait_until
from tests.unit.server.memory_cluster import MemoryCluster

ELECTION_TICKS = 10
OPTIONS = {"heartbeat_interval_ms": 360_000, "initial_election_tick_advance": True}


@pytest.fixture(params=[True, False], ids=["pre-vote", "no pre-vote"])
async def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[MemoryCluster]:
    cluster = MemoryCluster(tmp_path, 3, OPTIONS | {"pre_vote": request.param})
    yield cluster
    for server in list(cluster.running.values()):
        await cluster.stop(server)


async def start(cluster: MemoryCluster, *names: str) -> list[EtcdServer]:
    servers = [cluster.start(name) for name in names]
    await async_wait_until(lambda: all(server.state.applied.index >= 3 for server in servers))
    return servers


def ticks_until_campaign(server: EtcdServer) -> int:
    """Count them, with a timeout whose random part is 2."""
    raft, ticks = server.node.raw.raft, 0
    raft.randomized_election_timeout = ELECTION_TICKS + 2
    while raft.role is StateRole.FOLLOWER:
        server.node.tick()
        ticks += 1
    return ticks


async def test_new_majority_waits_only_for_the_random_part(cluster: MemoryCluster) -> None:
    first, _ = await start(cluster, "m1", "m2")
    assert ticks_until_campaign(first) == 3
    await async_wait_until(first.node.is_leader)


async def test_new_member_without_a_majority_waits_the_whole_timeout(
    cluster: MemoryCluster,
) -> None:
    (alone,) = await start(cluster, "m1")
    assert ticks_until_campaign(alone) == ELECTION_TICKS + 2


async def test_disabled_tick_advance_waits_the_whole_timeout(cluster: MemoryCluster) -> None:
    cluster.options["initial_election_tick_advance"] = False
    first, _ = await start(cluster, "m1", "m2")
    assert ticks_until_campaign(first) == ELECTION_TICKS + 2


async def test_late_founder_does_not_depose_the_leader(cluster: MemoryCluster) -> None:
    leader, follower = await start(cluster, "m1", "m2")
    ticks_until_campaign(leader)
    await async_wait_until(lambda: follower.node.leader_id() == leader.member_id)
    term, late_id = leader.node.raw.raft.term, cluster.plan.member_named("m3").id
    cluster.holds = lambda message: message.to == late_id
    (late,) = await start(cluster, "m3")
    assert ticks_until_campaign(late) == 3
    cluster.heal()

    def is_following() -> bool:
        leader.node.raw.raft.election_elapsed = 0
        leader.node.tick()
        return late.node.leader_id() == leader.member_id

    await async_wait_until(is_following)
    assert (leader.node.is_leader(), leader.node.raw.raft.term) == (True, term)
    assert ticks_until_campaign(follower) > ELECTION_TICKS
