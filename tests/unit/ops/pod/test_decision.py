"""The start decision in the real supervisor, under seeded faults. `model.py` has invariants."""

from __future__ import annotations

import pytest

from kvorum.ops.pod.decision import Action, Facts, Peer, Record, decide
from kvorum.ops.pod.volume import Ids
from tests.seeds import seeds
from tests.unit.ops.pod.model import FOREIGN, PODS, World

SIZES = (1, 3, 5)


@pytest.fixture
def new_world(monkeypatch):
    worlds = []

    def new(seed, replicas):
        worlds.append(World(seed, replicas, monkeypatch))
        return worlds[-1]

    yield new
    for world in worlds:
        for pod in world.pods:
            world.kill(pod)


def lose_volume(world, pod):
    world.kill(pod)
    pod.volume.clear()
    pod.is_old_copy = False
    if not (world.recorded_id or any("data" in one.volume for one in world.pods)):
        world.clusters_allowed = len(world.used) + 1  # with the record gone too, nothing is left


def delete_record(world):
    world.record = None
    if not any("data" in pod.volume for pod in world.pods):
        world.clusters_allowed = len(world.used) + 1 + any(pod.volume for pod in world.pods)


def inject_fault(world, *, scales):
    """Without the record, nothing speaks for the claims beyond `replicas`: so one or the other."""
    random, pod = world.random, world.random.choice(world.pods)
    match random.choice(("lose", "kill", "delete", "split", "api", "dns", "late", "heal", "user")):
        case "lose":
            lose_volume(world, pod)
        case "kill":
            world.kill(pod)
        case "delete":
            world.terminate(pod)
        case "split":
            pod.side ^= 1
        case "api":
            pod.has_api = not pod.has_api
        case "dns":
            world.dns[pod.ordinal] = random.choice((FOREIGN, *PODS))
        case "late" if world.late_writes:
            world.compare_and_set(*world.late_writes.pop())
        case "heal":
            heal(world)
        case "user" if scales:
            world.replicas = random.choice((0, *SIZES))
        case "user":
            delete_record(world)


def heal(world):
    world.dns.clear()
    for pod in world.pods:
        pod.side, pod.has_api = 0, True


def is_whole(world):
    cluster, wanted = world.clusters.get(world.recorded_id), world.pods[: world.replicas]
    return (
        cluster is not None
        and sorted(cluster.members.values()) == [Peer(pod.ordinal, False) for pod in wanted]
        and all(len(world.quorum_of(pod)) == world.replicas for pod in wanted)
    )


def run(world, steps=500):
    for _ in range(steps):
        world.step()


def settles(world, steps=2500):
    for _ in range(steps):
        world.step()
        if is_whole(world):
            return True
    return False


def follow_the_log(world):
    """Do what the log of a waiting Pod says. The Pods may wait only if a quorum is lost."""
    assert not any(map(world.has_quorum_of_volumes, world.used[-1:])), "it did not heal itself"
    survivors = [pod for pod in world.pods if "data" in pod.volume]
    for pod in survivors:
        if "delete this Pod and its claim" in pod.log[-1]:
            lose_volume(world, pod)
    survivors = [pod for pod in survivors if pod.volume]
    if not survivors:
        assert "delete configmap db-cluster" in world.pods[0].log[-1]
        delete_record(world)
        return
    survivor = world.random.choice(survivors)
    assert "configmap db-cluster recover-from=POD" in survivor.log[-1]
    world.clusters_allowed = len(world.used) + 1
    request = {"recover-from": f"db-{survivor.ordinal}"}
    version, data = world.record["metadata"]["resourceVersion"], world.record["data"]
    assert world.compare_and_set(version, data, **request)


@pytest.mark.parametrize("scales", [True, False], ids=["scaling", "deleted-record"])
def test_faults_never_give_a_second_or_an_empty_cluster(new_world, scales):
    for seed in seeds(9):
        world = new_world(seed, SIZES[seed % 3])
        for _ in range(2):
            world.fault_rate, rate = 0.05, world.random.choice((0.003, 0.01, 0.03))
            for _ in range(2500):
                world.step()
                if world.random.random() < rate:
                    inject_fault(world, scales=scales)
            heal(world)
            world.fault_rate, world.replicas = 0, max(SIZES) if scales else world.replicas
            if not settles(world):
                follow_the_log(world)
                assert settles(world), [pod.log[-2:] for pod in world.pods]


@pytest.mark.parametrize("sizes", [(1, 3, 5, 3, 1, 5, 1), (3, 0, 3)])
def test_scaling_keeps_the_cluster_and_its_quorum(new_world, sizes):
    for seed in seeds(2):
        world = new_world(seed, sizes[0])
        assert settles(world)
        for world.replicas in sizes[1:]:
            for _ in range(3000):
                world.step()
                assert 0 in sizes or any(map(world.quorum_of, world.pods))
                if is_whole(world):
                    break
            assert not world.replicas or is_whole(world)
        assert len(world.used) == 1


def test_scaling_down_waits_until_the_pods_that_stay_are_a_quorum(new_world):
    world = new_world(1, 5)
    assert settles(world)
    world.pods[1].side = world.pods[2].side = 1
    world.replicas = 3
    assert not settles(world)
    assert len(world.clusters[world.recorded_id].voters) == 5
    heal(world)
    assert settles(world)


def test_all_volumes_lost_never_bootstraps(new_world):
    world = new_world(1, 3)
    assert settles(world)
    for pod in world.pods:
        lose_volume(world, pod)
    assert not settles(world)
    assert not any(pod.volume for pod in world.pods)


def test_recovery_request_with_a_quorum_is_withdrawn(new_world):
    world = new_world(1, 3)
    assert settles(world)
    version, data = world.record["metadata"]["resourceVersion"], world.record["data"]
    world.compare_and_set(version, data, **{"recover-from": "db-1"})
    run(world)
    assert not world.record["metadata"]["annotations"]
    assert is_whole(world)


@pytest.mark.parametrize("others", ["running", "restarted", "partitioned"])
def test_copy_from_before_the_cluster_grew_does_not_start(new_world, others):
    world = new_world(1, 3)
    assert settles(world)
    run(world)
    first = world.pods[0]
    for pod in world.pods if others == "restarted" else [first]:
        world.kill(pod)
    first.is_old_copy, first.side = True, int(others == "partitioned")
    run(world)
    assert "old copy" in first.log[-1]
    heal(world)
    lose_volume(world, first)
    assert settles(world)


def test_copy_that_started_without_the_api_stops_when_it_reads_the_record():
    record, members = Record("v", 7, has_peers=True), {8: Peer(0, False)}
    facts = Facts(0, Ids(7, 8), None, record, 3, members, {8}, is_running=True, is_leader=True)
    assert decide(facts) is Action.HALT


def test_last_voter_of_a_shrunk_cluster_is_no_old_copy(new_world):
    for seed in seeds(3):
        world = new_world(seed, 3)
        assert settles(world)
        run(world)
        world.replicas = 1
        assert settles(world)
        world.kill(world.pods[0])
        world.replicas = 3
        assert settles(world)


def test_failure_of_the_member_ends_the_container_at_any_point_of_the_loop(new_world):
    for seed in seeds(10):
        world = new_world(seed, 1)
        assert settles(world)
        run(world, 5 * seed % 100)
        pod = world.pods[0]
        failed = pod.process
        failed.returncode = 1
        while pod.process is failed:
            world.step()
        assert "etcd has failed" in pod.log[-1]


@pytest.mark.parametrize(("source", "told"), [("db2", 3), ("db-3", 3), ("db-0", 1), ("", 3)])
def test_recovery_request_that_nobody_can_follow_is_reported(new_world, source, told):
    world = new_world(1, 3)
    assert settles(world)
    for pod in world.pods[:2]:
        lose_volume(world, pod)
    version, data = world.record["metadata"]["resourceVersion"], world.record["data"]
    assert world.compare_and_set(version, data, **{"recover-from": source})
    assert not settles(world, 500)
    assert sum("ignoring recover-from" in str(pod.log) for pod in world.pods) == told


def test_data_starts_without_the_api_and_halts_for_another_recorded_cluster():
    facts = Facts(1, Ids(7, 8), None, None, None, None, {8}, is_running=False, is_leader=False)
    assert decide(facts) is Action.START
    assert decide(facts._replace(record=Record("v", 9))) is Action.HALT
    assert decide(facts._replace(record=Record("v", 9, frozenset({7})))) is Action.SET_ASIDE
