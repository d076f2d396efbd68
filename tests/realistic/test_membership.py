from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from kvorum.errors import LearnerNotReadyError, UnhealthyClusterError
from tests.realistic.conftest import FLAGS, PUTS_PER_S
from tests.support.cluster import Cluster
from tests.support.realistic.load import Load
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


def when_accepted[T](load: Load, change: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Repeat a change until the members have been connected long enough, and have caught up."""

    def attempt() -> T | None:
        try:
            return load.call(change())
        except UnhealthyClusterError, LearnerNotReadyError:
            return None

    return wait_until(attempt, "the change is refused", interval_s=0.2)


@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_dead_member_is_replaced_by_a_learner(cluster: Cluster, load: Load, victim: str) -> None:
    leader = cluster.wait_leader()
    dead = leader if victim == "leader" else (leader + 1) % 3
    dead_id = cluster.status(dead).header.member_id
    cluster.kill(dead)
    load.abandon(dead)
    leader = cluster.wait_leader(other_than=dead)
    load.wait_writes()
    (follower,) = set(cluster.running()) - {leader}
    members = load.client(follower).cluster
    when_accepted(load, lambda: members.member_remove(dead_id))

    new = cluster.add_server(cluster.kinds[dead], flags=FLAGS, state="existing")
    added = when_accepted(load, lambda: members.member_add([cluster.advertised[new]], learner=True))
    load.wait_writes()
    urls = [url for index, url in enumerate(cluster.initial_cluster.split(",")) if index != dead]
    cluster.members[new].extra_flags.append(f"--initial-cluster={','.join(urls)}")
    cluster.start(new)
    when_accepted(load, lambda: members.member_promote(added.member.ID))
    cluster.wait_healthy(new)
    load.watch(new)
    load.write(new, per_s=PUTS_PER_S)
    load.wait_writes()
    listed = load.call(members.member_list()).members
    assert {url for member in listed for url in member.clientURLs} == {
        cluster.endpoints[index] for index in cluster.running()
    }

    cluster.kill(leader)  # the quorum now needs the new member's vote
    load.abandon(leader)
    load.wait_writes()
    load.check()


def test_leader_is_removed_during_writes(cluster: Cluster, load: Load) -> None:
    leader = cluster.wait_leader()
    leader_id = cluster.status(leader).header.member_id
    members = load.client((leader + 1) % 3).cluster
    when_accepted(load, lambda: members.member_remove(leader_id))
    cluster.members[leader].wait_exit()
    cluster.kill(leader)
    load.abandon(leader)
    cluster.wait_leader(other_than=leader)
    load.wait_writes()
    assert leader_id not in {member.ID for member in load.call(members.member_list()).members}
    load.check()
