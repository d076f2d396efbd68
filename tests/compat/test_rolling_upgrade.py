"""Members of an earlier release, and today's, in one cluster."""

import asyncio

import pytest

from tests.support.cluster import Cluster
from tests.support.interop.turns import Load, loaded_cluster
from tests.support.releases import LAST_RELEASE, LAST_WITH_LMDB, TODAY, Release
from tests.support.waiting import wait_until

COMPACTED, INSTALLED = "compacted Raft logs", "applied snapshot"


def restart_with(cluster: Cluster, load: Load, index: int, release: Release) -> None:
    cluster.members[index].env = release.variables
    cluster.restart(index)
    load.wait_rounds()


def send_snapshot(cluster: Cluster, load: Load, source: int, target: int) -> None:
    """Keep `target` down until `source`, as the leader, has dropped the entries that it lacks."""

    async def move_leader() -> None:
        async with load.client() as client:
            own = (await client.maintenance.status(leader.client_url)).header.member_id
            for endpoint in cluster.endpoints:
                status = await client.maintenance.status(endpoint)
                if status.leader == status.header.member_id != own:
                    await client.maintenance.move_leader(own, endpoint)

    leader, follower = cluster.members[source], cluster.members[target]
    asyncio.run(move_leader())
    cluster.kill(target)
    installed, compacted = follower.log_text().count(INSTALLED), leader.log_text().count(COMPACTED)
    wait_until(lambda: leader.log_text().count(COMPACTED) > compacted + 2)
    cluster.restart(target)
    wait_until(lambda: follower.log_text().count(INSTALLED) > installed, follower.log_text)
    assert leader.metric("etcd_server_is_leader")


@pytest.mark.extended
@pytest.mark.parametrize("release", [LAST_WITH_LMDB, LAST_RELEASE], ids=lambda one: one.commit[:7])
def test_rolling_upgrade_and_rollback_keep_every_acknowledged_change(release: Release) -> None:
    old, flag = release.extract(), "--snapshot-catchup-entries=5"
    with loaded_cluster(["kvorum3.6"] * 3, flag, env=old.variables) as (cluster, load):
        with load:
            load.wait_rounds(10)
            restart_with(cluster, load, 0, TODAY)
            send_snapshot(cluster, load, source=1, target=0)
            send_snapshot(cluster, load, source=0, target=1)
            restart_with(cluster, load, 1, TODAY)
            restart_with(cluster, load, 2, TODAY)
        load.check()
        with load:
            for index in range(3):
                restart_with(cluster, load, index, old)
        load.check()
