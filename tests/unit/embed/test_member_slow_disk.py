"""Three members in this process, one of which has a slow disk."""

import threading
from pathlib import Path

from kvorum.proto.rpc_pb2 import LeaseGrantRequest, LeaseGrantResponse
from kvorum.server.replication.wal_thread import WalJob
from tests.support.embed.clusters import cluster_of_three, slow_down
from tests.support.server.members import put, put_nowait, rows
from tests.support.waiting import async_wait_until

TTL_S = 3600


async def test_follower_forwards_put_while_its_wal_write_is_blocked(tmp_path: Path) -> None:
    """The leader's appends can keep a slow follower's disk busy all the time."""
    async with cluster_of_three(tmp_path) as (leader, follower, _):
        disk, unblocked = follower.server._disk, threading.Event()
        disk.submit(WalJob(unblocked.wait, lambda: None))
        try:
            await put(leader.server, b"at the leader")
            await async_wait_until(lambda: follower.server.node._appends_in_flight)
            response = put_nowait(follower.server, b"at the follower")
            await async_wait_until(lambda: b"at the follower" in rows(leader.server))
            assert follower.server.node._appends_in_flight
        finally:
            unblocked.set()
        await response


async def test_lease_renewal_succeeds_on_leader_with_slow_disk(tmp_path: Path) -> None:
    """The followers granted it. Told that it is over, its owner would give up what is still his."""
    async with cluster_of_three(tmp_path) as (leader, follower, _):
        slow_down(leader, 0.1)
        for _ in range(5):
            granted = follower.server.api.lease_grant(LeaseGrantRequest(TTL=TTL_S))
            lease_id = LeaseGrantResponse.FromString(await granted).ID
            renewed = leader.server.api.lease_renew(lease_id)
            assert (renewed if isinstance(renewed, int) else await renewed) == TTL_S
