"""Users: the token is fetched once, sent with every call, and fetched again when it is refused."""

import asyncio
import traceback
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kvorum.client import Client, DeadlineExceededError, Failure
from kvorum.client.calls.methods import AUTHENTICATE, LEASE_KEEP_ALIVE, PUT, RANGE
from kvorum.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    AuthOldRevisionError,
    ConfigError,
    InvalidAuthTokenError,
    NoLeaderError,
    NotSupportedForLearnerError,
    WireError,
)
from kvorum.proto.rpc_pb2 import (
    AuthenticateRequest,
    AuthenticateResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    PutResponse,
    RangeRequest,
    RangeResponse,
)
from tests.support.client.fakes import FakeMember, client_of, fail, serving
from tests.support.client.guarded_member import GuardedMember
from tests.support.waiting import async_wait_until


@pytest.fixture
def member() -> GuardedMember:
    return GuardedMember()


async def test_concurrent_calls_share_one_login(member: GuardedMember) -> None:
    async with client_of(member, user="u", password="pw") as client:
        await asyncio.gather(*(client.kv.get(b"k") for _ in range(10)))
        assert member.calls.count(AUTHENTICATE.path) == 1


@pytest.mark.parametrize("refusal", [None, NotSupportedForLearnerError(), NoLeaderError()], ids=str)
async def test_call_to_another_endpoint_logs_in_there_if_it_can(refusal: WireError | None) -> None:
    own, other = GuardedMember(), GuardedMember()
    other.good = own.good
    if refusal:
        other.unary[AUTHENTICATE.path] = lambda _, context: fail(context, refusal)
    async with (
        serving(own),
        serving(other),
        Client(own.endpoint, user="u", password="pw") as client,
    ):
        await client.transport.unary(RANGE, RangeRequest(), endpoint=other.endpoint, timeout_s=60)
    assert other.calls == [AUTHENTICATE.path, RANGE.path]
    assert own.tokens_count == bool(refusal)


async def test_login_uses_timeout_of_each_call() -> None:
    async def authenticate(request: AuthenticateRequest, context: Any) -> AuthenticateResponse:
        limits_s.append(context.time_remaining())
        await released.wait()
        return await member.authenticate(request, context)

    member, released, limits_s = GuardedMember(), asyncio.Event(), []
    member.unary[AUTHENTICATE.path] = authenticate
    async with client_of(member, user="u", password="pw") as client:
        patient = asyncio.create_task(client.kv.get(b"k", timeout_s=600))
        await async_wait_until(lambda: limits_s)
        with pytest.raises(DeadlineExceededError):
            await client.kv.get(b"k", timeout_s=0.05)
        released.set()
        await patient
        assert limits_s[0] > 500


@pytest.mark.parametrize("error", [InvalidAuthTokenError(), AuthOldRevisionError()], ids=str)
async def test_expired_token_is_refreshed(member: GuardedMember, error: WireError) -> None:
    member.stale = error
    async with client_of(member, user="u", password="pw") as client:
        await client.kv.get(b"k")
        member.good.clear()
        await client.kv.get(b"k")
        assert member.tokens_count == 2


async def test_concurrently_rejected_calls_share_one_refresh(member: GuardedMember) -> None:
    refused_count = 0
    renewed, all_arrived = asyncio.Event(), asyncio.Barrier(10)

    async def range_(request: object, context: Any) -> RangeResponse:
        nonlocal refused_count
        if dict(context.invocation_metadata())["token"] != "token1":
            renewed.set()
            return RangeResponse()
        refused_count += 1
        if await all_arrived.wait():  # these are refused when the first has fetched a new token
            await renewed.wait()
        raise InvalidAuthTokenError()

    member.unary[RANGE.path] = range_
    async with client_of(member, user="u", password="pw") as client:
        await asyncio.gather(*(client.kv.get(b"k") for _ in range(10)))
        assert refused_count == 10
        assert member.tokens_count == 2


@pytest.mark.parametrize("error", [InvalidAuthTokenError(), AuthOldRevisionError()], ids=str)
async def test_keep_alive_refreshes_token(member: GuardedMember, error: WireError) -> None:

    async def keep_alive(
        requests: AsyncIterator[LeaseKeepAliveRequest], context: Any
    ) -> AsyncIterator[LeaseKeepAliveResponse]:
        if dict(context.invocation_metadata()).get("token") not in member.good:
            await fail(context, error)
        async for request in requests:
            yield LeaseKeepAliveResponse(ID=request.ID, TTL=30)

    member.streams[LEASE_KEEP_ALIVE.path] = keep_alive
    async with client_of(member, user="u", password="pw") as client:
        await client.authenticate()
        member.good.clear()
        async with client.leases.keep_alive(1) as kept:
            assert (await anext(kept)).TTL == 30
        member.good.clear()
        assert (await client.leases.keep_alive_once(1)).TTL == 30
        assert member.tokens_count == 3


async def test_password_is_absent_from_reprs_and_errors(member: GuardedMember) -> None:
    failures: list[Failure] = []
    async with serving(member):
        client = Client([member.endpoint], user="u", password="s3cret", on_failure=failures.append)
        async with client:
            with pytest.raises(AuthFailedError) as raised:
                await client.kv.get(b"k")
            reported = [
                *traceback.format_exception(raised.value),
                repr(raised.value.__context__),
                repr(client),
                repr(vars(client)),
                repr(failures),
            ]
    assert failures
    assert not any("s3cret" in text for text in reported)


async def test_rejected_fresh_token_raises(member: GuardedMember) -> None:
    member.unary[RANGE.path] = AsyncMock(side_effect=InvalidAuthTokenError)
    async with client_of(member, user="u", password="pw") as client:
        with pytest.raises(InvalidAuthTokenError):
            await client.kv.get(b"k")
        assert member.calls.count(RANGE.path) == 2


async def test_wrong_password_is_an_error_of_every_call(member: GuardedMember) -> None:
    async with client_of(member, user="u", password="no") as client:
        for _ in range(2):
            with pytest.raises(AuthFailedError):
                await client.kv.get(b"k")
        assert RANGE.path not in member.calls


async def test_no_token_is_sent_when_auth_is_disabled() -> None:
    member = FakeMember()
    member.unary[AUTHENTICATE.path] = AsyncMock(side_effect=AuthNotEnabledError)
    member.unary[RANGE.path] = AsyncMock(return_value=RangeResponse())
    async with client_of(member, user="u", password="pw") as client:
        await client.kv.get(b"k")
        await client.kv.get(b"k")
        assert member.calls == [AUTHENTICATE.path, RANGE.path, RANGE.path]
        assert "token" not in member.metadata[-1]


async def test_explicit_token_is_sent_unchanged(member: GuardedMember) -> None:
    member.good.add("jwt")
    async with client_of(member, token="jwt") as client:
        await client.kv.get(b"k")
        member.good.clear()
        with pytest.raises(InvalidAuthTokenError):
            await client.kv.get(b"k")
    assert AUTHENTICATE.path not in member.calls
    with pytest.raises(ConfigError, match="token cannot be combined with user and password"):
        Client(user="u", password="pw", token="jwt")


async def test_user_without_a_password_is_rejected() -> None:
    with pytest.raises(ConfigError):
        Client(user="u")


@pytest.mark.parametrize(
    "login", [{}, {"user": "u", "password": "pw"}], ids=["certificate", "user"]
)
async def test_write_is_retried_while_the_auth_revision_is_old(login: dict[str, Any]) -> None:
    member = GuardedMember()
    member.unary[PUT.path] = AsyncMock(side_effect=[AuthOldRevisionError] * 4 + [PutResponse()])
    async with client_of(member, **login) as client:
        await client.kv.put(b"k", b"v")
    assert member.calls.count(PUT.path) == 5
