"""A follower's batches of renewals, to a leader that accepts them and to one that does not."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

import pytest

from kvorum.errors import DecodeError
from kvorum.peer import renewals
from kvorum.peer.api_client import HttpPeerApiClient
from kvorum.peer.http import PeerHttpError
from kvorum.peer.renewals import BATCH_LEASES_MAX, BATCH_PATH, decode_numbers, encode_numbers
from kvorum.proto.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from kvorum.server.interfaces.peers import NOT_READY
from tests.support.cycles import collect_cycles, collector_off
from tests.support.servers import free_port
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.peer.test_pool import OPTIONS, cancel
from tests.unit.peer.transports import answer_head, fake_peer

EXPIRED = -1


class Leader:
    """A lease's TTL is its ID. `EXPIRED` gets no response."""

    def __init__(self, client):
        self.client, self.url = client, ""
        self.batches, self.singles = [], []
        self.fixed_response = None
        self.is_running = asyncio.Event()
        self.is_running.set()

    def renew(self, *lease_ids):
        return [asyncio.create_task(self.client.lease_renew([self.url], one)) for one in lease_ids]

    async def serve(self, head, reader, writer):
        while True:
            body = await reader.readexactly(int(head.split(b"Content-Length:")[1].split()[0]))
            if BATCH_PATH.encode() in head:
                self.batches.append(lease_ids := decode_numbers(body))
                await self.is_running.wait()
                ttls = [NOT_READY if one == EXPIRED else one for one in lease_ids]
                respond(writer, *self.fixed_response or ("200 OK", encode_numbers(ttls)))
            else:
                self.singles.append(lease_id := LeaseKeepAliveRequest.FromString(body).ID)
                if lease_id != EXPIRED:
                    response = LeaseKeepAliveResponse(ID=lease_id, TTL=lease_id)
                    respond(writer, "200 OK", response.SerializeToString())
            head = await reader.readuntil(b"\r\n\r\n")


def respond(writer, status, body):
    writer.write(answer_head(status, [f"Content-Length: {len(body)}"]) + body)


@asynccontextmanager
async def leading(**options):
    leader = Leader(HttpPeerApiClient(OPTIONS, timeout_s=TIMEOUT_S, **options))
    async with fake_peer(leader.serve) as leader.url, asyncio.timeout(TIMEOUT_S):
        with closing(leader.client):
            yield leader


async def test_concurrent_renewals_share_requests_of_limited_size():
    lease_ids = [*range(1, BATCH_LEASES_MAX + 3), 1]
    async with leading() as leader:
        assert await asyncio.gather(*leader.renew(*lease_ids)) == lease_ids
        assert (sorted(map(len, leader.batches)), leader.singles) == ([3, BATCH_LEASES_MAX], [])


async def test_renewal_that_is_not_ready_goes_singly_and_holds_up_no_other():
    async with leading() as leader:
        expired, live = leader.renew(EXPIRED, 5)
        await async_wait_until(lambda: leader.singles == [EXPIRED])
        assert await asyncio.gather(live, *leader.renew(6)) == [5, 6]
        assert not expired.done()
        await cancel([expired])


async def test_unanswered_batch_holds_up_no_later_renewal():
    async with leading() as leader:
        leader.is_running.clear()
        calls = leader.renew(1)
        await async_wait_until(lambda: leader.batches)
        calls += leader.renew(1)  # a response must not be older than its request
        await async_wait_until(lambda: leader.batches == [(1,), (1,)])
        leader.is_running.set()
        assert await asyncio.gather(*calls) == [1, 1]


@pytest.mark.parametrize("stays", [(), (4,)], ids=["all leave", "one stays"])
async def test_batch_is_open_until_it_has_a_connection_and_omits_callers_that_left(stays):
    async with leading(connections_max=1) as leader:
        leader.is_running.clear()
        calls = leader.renew(1)
        await async_wait_until(lambda: leader.batches)
        leaving, staying = leader.renew(2, 3), leader.renew(*stays)
        for _ in range(3):
            await asyncio.sleep(0)
        await cancel(leaving)
        calls += staying + leader.renew(5)
        await asyncio.sleep(0)
        leader.is_running.set()
        assert await asyncio.gather(*calls) == [1, *stays, 5]
        assert leader.batches == [(1,), (*stays, 5)]


@pytest.mark.parametrize(
    "response",
    [("404 Not Found", b"404 page not found\n"), ("200 OK", bytes(7)), ("200 OK", bytes(8))],
    ids=["stock", "malformed", "too few"],
)
async def test_leader_without_batches_gets_single_renewals_until_it_is_asked_again(
    response, monkeypatch
):
    async with leading() as leader:
        leader.fixed_response = response
        monkeypatch.setattr(renewals, "REFUSED_S", 2 * TIMEOUT_S)
        for _ in range(2):
            assert await asyncio.gather(*leader.renew(1, 2)) == [1, 2]
        leader.fixed_response = None
        monkeypatch.setattr(renewals, "REFUSED_S", 0)
        assert await asyncio.gather(*leader.renew(3, 4)) == [3, 4]
        assert (leader.batches, sorted(leader.singles)) == ([(1, 2), (3, 4)], [1, 1, 2, 2])


@pytest.mark.parametrize("end", ["dead leader", "cancel"])
async def test_failed_batch_ends_each_renewal_and_leaves_no_reference_cycle(end):
    async def renew():
        with suppress(PeerHttpError, asyncio.CancelledError):
            return await leader.client.lease_renew([url], 1)

    async with leading() as leader:
        url = leader.url if end == "cancel" else f"http://127.0.0.1:{free_port()}"
        leader.is_running.clear()
        with collector_off():
            calls = [asyncio.create_task(renew()) for _ in range(3)]
            if end == "cancel":
                await async_wait_until(lambda: leader.batches)
                await cancel(calls)
            assert await asyncio.gather(*calls) == [None] * 3
            await asyncio.sleep(0)
            assert not collect_cycles()
        leader.is_running.set()


@pytest.mark.parametrize("size_bytes", [1, 8 * (BATCH_LEASES_MAX + 1)])
def test_batch_of_a_wrong_size_is_rejected(size_bytes):
    with pytest.raises(DecodeError, match=f"cannot have {size_bytes} bytes"):
        decode_numbers(bytes(size_bytes))
