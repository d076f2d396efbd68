import pytest

from tests.support.cluster import Cluster
from tests.support.realistic.load import Load
from tests.support.waiting import wait_until


def test_dead_leader_is_replaced_and_rejoins(cluster: Cluster, load: Load) -> None:
    leader = cluster.wait_leader()
    cluster.kill(leader)
    cluster.wait_leader(other_than=leader)
    load.wait_writes()
    cluster.restart(leader)
    load.wait_writes()
    load.check()


@pytest.mark.extended
def test_restart_beside_a_dead_member_regains_the_quorum(cluster: Cluster, load: Load) -> None:
    dead = (cluster.wait_leader() + 1) % 3
    cluster.kill(dead)
    load.abandon(dead)
    for index in cluster.running():
        cluster.stop(index)
        cluster.restart(index)
        load.wait_writes()
    load.check()


@pytest.mark.extended
def test_all_members_killed_lose_no_write(cluster: Cluster, load: Load) -> None:
    for index in range(3):
        cluster.kill(index)
    cluster.start()
    load.wait_writes()
    load.check()


@pytest.mark.extended
def test_leadership_moves_to_each_member_and_away_at_shutdown(cluster: Cluster, load: Load) -> None:
    for index in range(3):
        cluster.move_leader(index)
        load.wait_writes()
        cluster.stop(index)
        assert "leadership transfer finished" in cluster.members[index].log_text()
        load.wait_writes()
        cluster.restart(index)
    load.wait_writes()
    load.check()


@pytest.mark.extended
def test_partitioned_leader_steps_down_and_rejoins(cluster: Cluster, load: Load) -> None:
    leader = cluster.wait_leader()
    others = [index for index in range(3) if index != leader]
    cluster.network.cut([leader], others)
    cluster.wait_leader(other_than=leader)
    for index in others:
        load.writers[index].wait_progress()
    wait_until(lambda: cluster.status(leader).leader == 0, "the old leader does not step down")
    cluster.network.heal()
    load.wait_writes()
    load.check()
