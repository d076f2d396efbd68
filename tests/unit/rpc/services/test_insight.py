"""What a member tells of its busiest keys, and whom."""

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from kvorum.client import Client
from kvorum.embed import Member
from kvorum.errors import StatusError, WireError
from kvorum.proto.insight_pb2 import BusiestResponse
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest
from kvorum.rpc.metrics.busiest import SAMPLING_STEP, Busiest
from kvorum.rpc.metrics.calls import Client as Caller
from kvorum.rpc.metrics.calls import EndedCall
from kvorum.rpc.services import insight
from tests.support.embed.clusters import member_of, new_url

PERIOD_S = 30.0


async def busiest_under_load(
    member: Member, client: Client, prefix: bytes = b""
) -> BusiestResponse:
    """Return the busiest keys of a sampling period that lasts for three rounds of requests."""
    async with Client(member.client_urls, user="root", password="pw") as other:
        await other.kv.get(b"log in")

        async def load(_: float) -> None:
            for _ in range(3):
                await other.kv.put(b"/hot/one", b"")
                await other.kv.get(b"/hot/one")
                await other.kv.get(b"/hot/", b"/hot0")

        with patch.object(insight, "asyncio", SimpleNamespace(sleep=load)):
            return await client.maintenance.busiest(PERIOD_S, prefix)


async def test_busiest_reports_hot_keys_to_root_only(tmp_path: Path) -> None:
    async with member_of(tmp_path, "m1", {"m1": new_url()}, bcrypt_cost=4) as member:
        async with Client(member.client_urls) as anybody:
            await anybody.auth.user_add("root", "pw")
            await anybody.auth.user_grant_role("root", "root")
            await anybody.auth.user_add("eve", "pw")
            found = await anybody.maintenance.busiest(0.01)
            assert found.calls < 5
            with pytest.raises(StatusError, match="milliseconds must be from 1 to 60000"):
                await anybody.maintenance.busiest(61)
            await anybody.auth.enable()
            with pytest.raises(WireError, match="user name is empty"):
                await anybody.maintenance.busiest(PERIOD_S)
        async with Client(member.client_urls, user="eve", password="pw") as eve:
            with pytest.raises(WireError, match="permission denied"):
                await eve.maintenance.busiest(PERIOD_S)
        async with Client(member.client_urls, user="root", password="pw") as root:
            told = await busiest_under_load(member, root)
            (key,) = told.keys
            (folder,) = told.folders
            (client,) = told.clients
            assert (key.name, folder.name, client.name) == (
                b"/hot/one",
                b"/hot/",
                b"root@127.0.0.1",
            )
            assert key.reads == key.writes == 3
            assert folder.reads > key.reads
            assert not (await busiest_under_load(member, root, b"/cold/")).keys


def test_busiest_samples_and_extrapolates_under_load() -> None:
    calls = [
        EndedCall(0, Caller("[::1]:5"), PutRequest, PutRequest(key=key).SerializeToString(), b"")
        for key in (b"a/1", b"a/1", b"a/1", b"b/2")
    ]
    seen = Busiest(b"", lambda _: b"")
    count = 10 * SAMPLING_STEP
    for number in range(count):
        seen.report(calls[number % 4])
    told = seen.response(limit=1)
    (key,) = told.keys
    assert told.calls == count
    assert key.name == b"a/1"
    assert 0.6 * count < key.writes < 0.9 * count
    assert told.clients[0].name == b"[::1]"


def test_client_that_lists_much_ranks_above_a_heartbeat() -> None:
    beat = PutRequest(key=b"/leases/a").SerializeToString()
    listing = RangeRequest(key=b"/pods/", range_end=b"/pods0").SerializeToString()
    seen = Busiest(b"", lambda _: b"")
    for _ in range(100):
        seen.report(EndedCall(0, Caller("heart:1"), PutRequest, beat, b""))
    seen.report(EndedCall(0, Caller("lister:1"), RangeRequest, listing, bytes(14_000_000)))
    told = seen.response(limit=1)
    assert (told.clients[0].name, told.folders[0].name) == (b"lister", b"/pods/")
    assert told.clients[0].size_bytes == 14_000_000 + len(listing)
