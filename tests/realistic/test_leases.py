import pytest

from tests.support.cluster import Cluster
from tests.support.realistic.load import Load
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended

TTL_S = 20
"""Longer than a follower waits for a dead leader's answer to a renewal."""
LEASES = 50


@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_dead_member_ends_only_unrenewed_leases(cluster: Cluster, load: Load, victim: str) -> None:
    leader = cluster.wait_leader()
    dead = leader if victim == "leader" else (leader + 1) % 3
    survivors = [index for index in range(3) if index != dead]
    observer = load.client(survivors[0])  # one member, since each lists the leases it has applied

    async def hold_leases(*indexes: int) -> set[int]:
        leases = clients[indexes].leases
        lease_ids = {(await leases.grant(TTL_S)).ID for _ in range(LEASES)}
        for keep_alive in [leases.keep_alive(lease_id) for lease_id in lease_ids]:
            await anext(keep_alive)
        return lease_ids

    def list_leases() -> set[int]:
        return {lease.ID for lease in load.call(observer.leases.list()).leases}

    endpoints = [(survivors[0],), (survivors[1],), (dead, *survivors)]
    clients = {indexes: load.client(*indexes) for indexes in endpoints}
    renewed = set().union(*(load.call(hold_leases(*indexes)) for indexes in endpoints))
    # It outlasts the others, even from their last renewal before the kill.
    unrenewed = load.call(observer.leases.grant(TTL_S + 5)).ID
    assert unrenewed in list_leases()
    cluster.kill(dead)
    load.abandon(dead)
    load.wait_writes()
    wait_until(lambda: unrenewed not in list_leases(), "the lease does not expire", interval_s=0.5)
    assert list_leases() == renewed
    load.check()
