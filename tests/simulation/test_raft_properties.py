"""The Raft core is safe under random faults, and makes progress once they end."""

import pytest

from tests.simulation.core.raft_cluster import RaftCluster
from tests.simulation.core.raft_run import RoughCluster, run
from tests.support.seeds import seeds


@pytest.mark.parametrize(
    "seed",
    [
        64,  # a restart from a snapshot brought back entries that a newer leader had replaced
        66,  # a candidate became the leader before its term was durable
    ],
)
def test_simulation_of_past_faults_is_safe_and_recovers(seed: int) -> None:
    run(RaftCluster(seed))


@pytest.mark.parametrize("count", [15, pytest.param(100, marks=pytest.mark.extended)])
def test_simulation_of_random_faults_is_safe_and_recovers(count: int) -> None:
    for seed in seeds(count):
        run(RoughCluster(seed))
