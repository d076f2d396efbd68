"""Lease requests while the leader of three members in this process changes."""

from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import LeaseGrantRequest
from tests.support.embed.clusters import cluster_of_three
from tests.support.waiting import async_wait_until

TTL_S = 600


async def test_time_to_live_on_deposed_leader_is_forwarded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster_of_three(tmp_path) as (leader, follower, _):
        old, new = leader.server, follower.server
        await old.api.lease_grant(LeaseGrantRequest(ID=1, TTL=TTL_S))

        async def lose_leadership() -> None:
            old.node.transfer_leader(new.member_id)
            await async_wait_until(lambda: old.node.leader_id() == new.member_id)

        monkeypatch.setattr(old.maintenance.leases, "_wait_linearizable", lose_leadership)
        ttl = await old.api.lease_time_to_live(1, with_keys=False)
        assert not old.node.is_leader()
        assert 0 < ttl.remaining_s <= TTL_S + 1
