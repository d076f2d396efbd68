"""Three members in this process, one of which has a slow disk."""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path

from kvorum.proto.rpc_pb2 import LeaseGrantRequest, LeaseGrantResponse
from tests.unit.embed.clusters import cluster_of_three, slow_down
from tests.unit.server.members import put
from tests.waiting import async_wait_until

WRITERS = 8
PUT_S_MAX = 3.0
TTL_S = 60


async def test_a_put_at_a_follower_with_a_slow_disk_does_not_wait_for_those_of_others(
    tmp_path: Path,
) -> None:
    """What the leader sends keeps its disk busy all the time; the put is for the leader's disk."""
    async with cluster_of_three(tmp_path) as (leader, follower, _):
        slow_down(follower, 0.1)

        async def write(name: int) -> None:
            for number in itertools.count():
                await put(leader.server, b"%d/%d" % (name, number % 10))

        writers = [asyncio.ensure_future(write(name)) for name in range(WRITERS)]
        try:
            await async_wait_until(lambda: follower.server.node._appends_in_flight)
            for number in range(5):
                async with asyncio.timeout(PUT_S_MAX):
                    await put(follower.server, b"at the follower/%d" % number)
        finally:
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)


async def test_a_lease_is_kept_by_a_leader_whose_disk_does_not_have_it_yet(tmp_path: Path) -> None:
    """The followers granted it. Told that it is over, its owner would give up what is still his."""
    async with cluster_of_three(tmp_path) as (leader, follower, _):
        slow_down(leader, 0.1)
        for _ in range(5):
            granted = follower.server.api.lease_grant(LeaseGrantRequest(TTL=TTL_S))
            assert not isinstance(granted, bytes)
            lease_id = LeaseGrantResponse.FromString(await granted).ID
            renewed = leader.server.api.lease_renew(lease_id)
            assert (renewed if isinstance(renewed, int) else await renewed) == TTL_S
