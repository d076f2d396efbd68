"""The start decision in the real supervisor, under seeded faults. `model.py` has invariants."""

from dataclasses import replace

import pytest

from kvorum.ops.pod.decision import Action, decide
from kvorum.ops.pod.facts import Facts, History, Ids, Peer, Record
from tests.support.cases import for_each
from tests.support.ops.pod.model import FOREIGN, PODS, Pod, World, peer_at, release_in
from tests.support.seeds import seeds

SIZES = (1, 3, 5)
FAULTS = ("lose", "kill", "delete", "split", "api", "dns", "late", "heal", "user")
FAULTS += ("copy", "remove", "values", "url")


@pytest.fixture
def new_world(monkeypatch):
    worlds = []

    def new(seed, replicas):
        worlds.append(World(seed, replicas, monkeypatch))
        return worlds[-1]

    yield new
    for world in worlds:
        for pod in world.pods + world.copies:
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
    cluster = world.clusters[pod.running.cluster_id] if world.quorum_of(pod) else None
    match random.choice(FAULTS):
        case "copy" if world.recorded_id:
            world.copy_pod(pod, with_volume=random.random() < 0.5)
        case "remove" if cluster and len(cluster.voters) > 1:
            world.remove(cluster, pod.running.member_id)
        case "values":
            world.values += "+"
        case "url" if cluster:
            stale = f"http://db-{pod.ordinal}.db-headless.prod.svc.old:2380"
            cluster.members[pod.running.member_id] = Peer(pod.ordinal, False, (stale,))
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
        and sorted(cluster.members.values()) == [peer_at(pod.ordinal) for pod in wanted]
        and all(len(world.quorum_of(pod)) == world.replicas for pod in wanted)
    )


def run(world, steps=500):
    for _ in range(steps):
        world.step()


def settles(world, steps=2500):
    for _ in range(steps):
        world.step()
        if (first := world.pods[0]).log and "delete pod db-0" in first.log[-1]:
            world.kill(first)
            first.log.clear()
        if is_whole(world):
            return True
    return False


def follow_the_log(world):
    """Do what the log of a waiting Pod says. The Pods may wait only if a quorum is lost."""
    assert not any(map(world.has_quorum_of_volumes, world.used[-1:])), "it did not heal itself"
    world.now_s += 60
    run(world)
    survivors = [pod for pod in world.pods if "has a voter's data" in "".join(pod.log[-1:])]
    for pod in world.pods:
        if "data" in pod.volume and (not survivors or "and its claim" in pod.log[-1]):
            lose_volume(world, pod)
    if not survivors:
        delete_record(world)
        return
    survivor = world.random.choice(survivors)
    assert "configmap db-cluster recover-from=POD" in survivor.log[-1]
    world.clusters_allowed = len(world.used) + 1
    request_recovery(world, f"db-{survivor.ordinal}")


def request_recovery(world, source):
    version, data = world.record["metadata"]["resourceVersion"], world.record["data"]
    assert world.compare_and_set(version, data, **{"recover-from": source})


@pytest.fixture
def world(new_world):
    """Three voters, which are recorded."""
    world = new_world(1, 3)
    assert settles(world)
    run(world)
    return world


@pytest.mark.parametrize("count", [1, pytest.param(9, marks=pytest.mark.slow)])
@pytest.mark.parametrize("scales", [True, False], ids=["scaling", "deleted-record"])
def test_faults_never_give_a_second_or_an_empty_cluster(new_world, scales, count):
    for seed in seeds(count):
        world = new_world(seed, SIZES[seed % 3])
        for _ in range(2):
            world.fault_rate, rate = 0.05, world.random.choice((0.004, 0.015, 0.04))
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


def test_all_volumes_lost_never_bootstraps(world):
    for pod in world.pods:
        lose_volume(world, pod)
    assert not settles(world)
    assert not any(pod.volume or "kubectl" in str(pod.log) for pod in world.pods)
    world.now_s += 60
    run(world)
    assert "kubectl --namespace=prod delete configmap db-cluster" in world.pods[0].log[-1]
    world.values = "with a restore"
    delete_record(world)
    run(world)
    assert not world.recorded_id
    assert settles(world)


def test_unwritable_volume_changes_no_member(world):
    lose_volume(world, world.pods[2])
    world.pods[2].is_writable = False
    run(world)
    assert not world.clusters[world.recorded_id].removed


def test_predecessor_that_answers_is_not_removed(world):
    world.copies = [Pod(2)]
    run(world)
    assert "still answers" in world.copies[0].log[-1]


def test_pod_does_not_join_a_voter_whose_url_is_dead(new_world):
    world = new_world(1, 1)
    assert settles(world)
    (first,) = members = world.clusters[world.recorded_id].members
    members[first] = Peer(0, False, ("https://db-0.db-headless.prod.svc.old:2380",))
    world.replicas = 3
    world.pods[0].knows_password = False  # so it corrects nothing
    run(world)
    assert len(members) == 1
    assert "db-0 must restart" in str(world.pods[1].log)


def test_wrong_password_is_not_taken_for_a_lost_quorum(world):
    for pod in world.pods:
        pod.knows_password = False
    run(world)
    request_recovery(world, "db-1")
    run(world)
    assert "cannot log in" in world.pods[1].log[-1]


def test_recovery_request_with_a_quorum_is_withdrawn(world):
    request_recovery(world, "db-1")
    run(world)
    assert not world.record["metadata"]["annotations"]
    assert is_whole(world)


@pytest.mark.parametrize("others", ["running", "restarted", "partitioned"])
def test_copy_from_before_the_cluster_grew_does_not_start(world, others):
    first = world.pods[0]
    for pod in world.pods if others == "restarted" else [first]:
        world.kill(pod)
    first.is_old_copy, first.side = True, int(others == "partitioned")
    run(world)
    assert "old copy" in first.log[-1]
    heal(world)
    lose_volume(world, first)
    assert settles(world)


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
def test_recovery_request_that_nobody_can_follow_is_reported(world, source, told):
    for pod in world.pods[:2]:
        lose_volume(world, pod)
    request_recovery(world, source)
    assert not settles(world, 500)
    assert sum("ignoring recover-from" in str(pod.log) for pod in world.pods) == told


ALONE = History({8: peer_at(1)}, frozenset())
GROWN = Record("v", 7, voters=frozenset({8, 9}), has_peers=True)
ASKED = Record("v", 7, recover_from=1)


def history_at(host, *, member_id=8, is_learner=False):
    ordinal = release_in("prod").ordinal_at([f"http://{host}:2380"])
    return History({member_id: Peer(ordinal, is_learner)}, frozenset())


@for_each(
    ("changes", "action"),
    [
        ({}, Action.START),
        ({"is_unprotected": True}, Action.HALT_UNPROTECTED),
        ({"record": Record("v", 9)}, Action.HALT_OTHER_CLUSTER),
        ({"record": Record("v", 9, frozenset({7}))}, Action.SET_ASIDE),
        ({"record": Record(), "is_running": True}, Action.REPORT_DATA),
        ({"record": Record("v", 7, has_peers=True)}, Action.HALT_OLD_COPY),
        ({"record": GROWN, "is_running": True, "members": ALONE.members}, Action.HALT_OLD_COPY),
        ({"record": GROWN, "history": ALONE._replace(removed={9})}, Action.START),
        ({"record": ASKED}, Action.RECOVER),
        ({"record": ASKED, "history": history_at("a", is_learner=True)}, Action.START),
        ({"history": history_at("db-1.db-headless.prod.svc.other")}, Action.START),
        ({"history": history_at("localhost")}, Action.START),
        ({"history": history_at("db-2.db-headless.prod.svc")}, Action.HALT_OTHER_POD),
        ({"history": history_at("db-1.db-headless.prod2.svc")}, Action.HALT_OTHER_POD),
        ({"history": history_at("10.0.0.1", member_id=9)}, Action.HALT_OTHER_POD),
    ],
)
def test_decision_for_data(changes, action):
    facts = Facts(ordinal=1, peer_url="", data=Ids(7, 8), history=ALONE)
    assert decide(replace(facts, **changes)) is action
