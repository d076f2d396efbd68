"""The proxy's shared lease renewals."""

from kvorum.client import Client
from kvorum.embed import Member
from kvorum.proxy.connections import Caller
from kvorum.proxy.leases import Renewals
from tests.unit.embed.test_member import config_of


async def test_renewals_of_ended_leases_are_forgotten(tmp_path):
    config = config_of(tmp_path, unsafe_no_fsync=True)
    async with Member(config) as member, Client(member.client_urls) as client:
        renewals = Renewals(Caller(client.transport, has_token=False, requires_leader=False))
        for lease_id in range(1, 6):
            assert (await renewals.lease_renew(lease_id)).ttl_s == 0
        assert list(renewals._known) == [5]


async def test_shared_renewal_keeps_its_own_header(tmp_path):
    config = config_of(tmp_path, unsafe_no_fsync=True)
    async with Member(config) as member, Client(member.client_urls) as client:
        renewals = Renewals(Caller(client.transport, has_token=False, requires_leader=False))
        one, other = [(await client.leases.grant(100_000)).ID for _ in range(2)]
        first = await renewals.lease_renew(one)
        await client.leases.revoke(one)
        await client.kv.put(b"key", b"value")
        assert (await renewals.lease_renew(other)).header != first.header != b""
        assert await renewals.lease_renew(one) == first
