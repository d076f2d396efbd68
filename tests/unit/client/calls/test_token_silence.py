"""After a restore, stock etcd neither accepts nor rejects an earlier simple token."""

import asyncio
from contextlib import suppress
from unittest.mock import AsyncMock

import pytest

from kvorum.client import Client, ClientOptions, DeadlineExceededError
from kvorum.client.calls.methods import AUTHENTICATE, LEASE_KEEP_ALIVE, PUT, RANGE, STATUS, WATCH
from kvorum.client.calls.transport import FirstAttempt
from kvorum.errors import NoLeaderError
from kvorum.proto import rpc_pb2 as rpc
from tests.support.client.fakes import Proxy, serving
from tests.support.client.guarded_member import GuardedMember
from tests.support.waiting import async_wait_until

SHORT_S = 0.05


async def hang(*_):
    await asyncio.Event().wait()


class SilentMember(GuardedMember):
    """Ignores every put, and each call with an unknown token except Status."""

    def __init__(self):
        super().__init__()
        self.unary |= {PUT.path: hang, STATUS.path: AsyncMock(return_value=rpc.StatusResponse())}
        self.streams = {WATCH.path: self.watch, LEASE_KEEP_ALIVE.path: self.keep_alive}

    async def admit(self, context):
        if dict(context.invocation_metadata())["token"] not in self.good:
            await hang()

    async def range(self, request, context):
        await self.admit(context)
        return rpc.RangeResponse()

    async def watch(self, requests, context):
        await self.admit(context)
        async for request in requests:
            yield rpc.WatchResponse(created=True, watch_id=request.create_request.watch_id)

    async def keep_alive(self, requests, context):
        await self.admit(context)
        async for request in requests:
            yield rpc.LeaseKeepAliveResponse(ID=request.ID, TTL=30)


@pytest.fixture
def member():
    return SilentMember()


@pytest.fixture
async def client(member):
    """Its token is older than its connection, on which only Status has had a response."""
    options = ClientOptions(timeout_s=20, read_attempt_s=SHORT_S)
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client(proxy.endpoint, user="u", password="pw", options=options) as client,
    ):
        await client.kv.get(b"k")
        proxy.cut()
        await client.maintenance.status()
        assert proxy.connections_count == 2
        yield client


async def time_out(client):
    with pytest.raises(DeadlineExceededError):
        await client.kv.put(b"k", b"v", timeout_s=SHORT_S)


async def cancel(client):
    with suppress(TimeoutError):
        async with asyncio.timeout(SHORT_S):
            await client.kv.get(b"k")


async def time_out_in_callers_thread(client):
    transport = client.transport
    first = FirstAttempt(transport.ring.current, DeadlineExceededError(""), transport.cached_token)
    with pytest.raises(DeadlineExceededError):
        await transport.unary(RANGE, rpc.RangeRequest(), timeout_s=0, first=first)


async def read_without_deadline(client):
    await client.kv.get(b"k", timeout_s=None)


async def watch(client):
    async with client.watch(b"k") as watcher:
        await watcher.wait_created()


async def keep_alive(client):
    async with client.leases.keep_alive(1) as kept:
        await anext(kept)


@pytest.mark.parametrize(
    "use",
    [
        time_out,
        cancel,
        time_out_in_callers_thread,
        read_without_deadline,
        watch,
        pytest.param(keep_alive, marks=pytest.mark.slow),
    ],
)
async def test_ignored_token_is_replaced(member, client, use):
    member.good.clear()
    async with asyncio.timeout(20):
        await use(client)
        await client.kv.get(b"k", timeout_s=None)
    assert member.tokens_count == 2


async def test_timeouts_cause_one_login_per_connection(member, client):
    for _ in range(3):
        await time_out(client)
        await client.maintenance.status()
        await async_wait_until(lambda: client.transport.cached_token)
    assert member.tokens_count == 2


async def test_timeout_after_a_response_causes_no_login(member, client):
    await client.kv.get(b"k")
    await time_out(client)
    await client.kv.get(b"k")
    assert member.tokens_count == 1


async def serializable_read(client):
    await client.kv.get(b"k", serializable=True, timeout_s=None)


@pytest.mark.parametrize("use", [serializable_read, watch, keep_alive])
@pytest.mark.parametrize("ends", [True, False], ids=["refused", "unanswered"])
async def test_call_with_a_suspect_token_does_not_wait_for_the_login(member, client, use, ends):
    login = AsyncMock(side_effect=NoLeaderError if ends else hang)
    member.unary[AUTHENTICATE.path] = login
    await time_out(client)
    async with asyncio.timeout(20):
        await use(client)
    await async_wait_until(lambda: login.called)
    assert ends or "kvorum-login" in {task.get_name() for task in asyncio.all_tasks()}


async def test_watch_does_not_wait_out_a_token_that_has_been_replaced(member):
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client(
            proxy.endpoint, user="u", password="pw", options=ClientOptions(read_attempt_s=3600)
        ) as client,
    ):
        await client.kv.get(b"k")
        proxy.cut()
        await client.maintenance.status()
        member.good.clear()
        await time_out(client)
        async with asyncio.timeout(20):
            await watch(client)
    assert member.tokens_count == 2


async def test_close_ends_a_login_beside_the_calls(member, client):
    member.unary[AUTHENTICATE.path] = hang
    await time_out(client)
    await client.maintenance.status()
    await client.close()
    assert "kvorum-login" not in {task.get_name() for task in asyncio.all_tasks()}


async def test_login_that_ends_with_its_event_loop_is_repeated(member, client):
    login, member.unary[AUTHENTICATE.path] = member.unary[AUTHENTICATE.path], hang
    await time_out(client)
    await asyncio.to_thread(asyncio.run, client.maintenance.status())
    member.unary[AUTHENTICATE.path] = login
    member.good.clear()
    async with asyncio.timeout(20):
        await read_without_deadline(client)


async def test_accepted_token_is_not_replaced_by_each_short_event_loop(member, client):
    member.unary[AUTHENTICATE.path] = hang
    await time_out(client)
    await asyncio.to_thread(asyncio.run, client.kv.get(b"k"))
    await client.kv.get(b"k")
    assert "kvorum-login" not in {task.get_name() for task in asyncio.all_tasks()}


async def test_silence_with_a_jwt_causes_no_login(member):
    login = AsyncMock(return_value=rpc.AuthenticateResponse(token="header.claims.signature"))
    member.unary[AUTHENTICATE.path] = login
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client(proxy.endpoint, user="u", password="pw") as client,
    ):
        await client.maintenance.status()
        proxy.cut()
        await client.maintenance.status()
        await time_out(client)
        assert client.transport.cached_token
        await client.maintenance.status()
    assert login.call_count == 1
