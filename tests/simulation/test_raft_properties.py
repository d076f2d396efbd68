"""The Raft core is safe under random faults, and makes progress once they end."""

from __future__ import annotations

import pytest

from tests.seeds import seeds
from tests.simulation.raft_cluster import RaftCluster


@pytest.mark.parametrize(
    "seed",
    [
        64,  # a restart from a snapshot brought back entries that a newer leader had replaced
        66,  # a candidate became the leader before its term was durable
    ],
)
def test_simulation_of_past_faults_is_safe_and_recovers(seed: int) -> None:
    simulate(seed)


@pytest.mark.parametrize("count", [15, pytest.param(100, marks=pytest.mark.extended)])
def test_simulation_of_random_faults_is_safe_and_recovers(count: int) -> None:
    for seed in seeds(count):
        simulate(seed)


def simulate(seed: int) -> None:
    """`raft_checks` checks figure 3 of the Raft paper and linearizable reads at each step."""
    cluster = RaftCluster(seed)
    cluster.run_with_faults(steps=3_000)
    for _ in range(4):
        cluster.run_without_faults(ticks=25)
        cluster.stop_removed()
    leader = cluster.leader()
    if leader is None:
        # A configuration counts from when it is applied. Who was removed or made a learner may hold
        # more of the log than the voters that are left, which still need its vote when they do not
        # know yet that its removal is committed. Or the second voter of two does not know yet that
        # it is one, and has a longer log than the first. etcd's core gets stuck there, too.
        assert cluster.may_be_stuck, "no leader after a time without faults"
        return
    if leader.node.id in leader.node.raft.tracker.config.members:
        leader.node.propose(b"the last one")
        cluster.run_without_faults(ticks=5)
    assert leader.applied == leader.node.raft.log.last_index
    for id_ in leader.node.raft.tracker.config.members:
        assert cluster.members[id_].applied == leader.applied, id_
