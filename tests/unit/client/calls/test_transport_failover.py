"""Retries and failover between endpoints."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from unittest.mock import ANY, AsyncMock

import pytest
from google.protobuf.message import Message

from kvorum.client import (
    Client,
    ClientClosedError,
    ClientOptions,
    ConnectDeadlineError,
    ConnectionLostError,
    DeadlineExceededError,
    Failure,
)
from kvorum.client.calls import connection
from kvorum.client.calls.call_state import framed
from kvorum.client.calls.methods import MEMBER_ADD, PUT, RANGE
from kvorum.errors import (
    Code,
    EmptyKeyError,
    LeaderChangedError,
    NoLeaderError,
    NotSupportedForLearnerError,
    OldLearnerError,
    StatusError,
    UnhealthyClusterError,
    WireError,
)
from kvorum.proto.rpc_pb2 import MemberAddRequest, MemberAddResponse, PutResponse, RangeResponse
from tests.support.client.fakes import FakeMember, Proxy, client_of, serving
from tests.support.servers import free_port
from tests.support.waiting import async_wait_until
from tests.unit.client.calls.h2_server import HEADERS, EchoServer
from tests.unit.client.conftest import Clock

HOUR_S = 3600
DEAD = "127.0.0.1:1"

ANSWER = RangeResponse(count=1)


def answering() -> FakeMember:
    return refusing()


def refusing(*errors: WireError) -> FakeMember:
    """Refuses with each error in turn, and then answers."""
    member, left = FakeMember(), list(errors)

    async def handle(response: Message, *_: object) -> Message:
        if left:
            raise left.pop(0)
        return response

    member.unary[RANGE.path] = partial(handle, ANSWER)
    member.unary[PUT.path] = partial(handle, PutResponse())
    return member


@asynccontextmanager
async def two_members(first: FakeMember, **options: Any) -> AsyncIterator[Any]:
    """Yield `first`, a member that answers, and a client of both."""
    other = answering()
    async with client_of(first, other, **options) as client:
        yield first, other, client


async def test_failover_on_dial_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A host that takes connections and then says nothing, as a frozen one does."""
    monkeypatch.setattr(connection, "DIAL_S_MIN", HOUR_S)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        options = ClientOptions(dial_timeout_s=0.2)
        async with (
            serving(answering()) as member,
            Client([endpoint, member.endpoint], options=options) as client,
        ):
            await client.kv.put(b"k", b"v", timeout_s=HOUR_S)


async def test_undialable_endpoint_is_skipped() -> None:
    async with serving(answering()) as member, Client(["nonsense", member.endpoint]) as client:
        assert await client.kv.get(b"k") == ANSWER


async def test_round_robin_alternates_endpoints() -> None:
    async with two_members(answering()) as (one, other, client):
        while not other.calls:  # until its connection is ready
            await client.kv.get(b"k")
        one.calls.clear()
        other.calls.clear()
        for _ in range(6):
            await client.kv.get(b"k")
        assert (len(one.calls), len(other.calls)) == (3, 3)


async def test_without_round_robin_requests_stay_on_one_endpoint() -> None:
    one, other = answering(), answering()
    async with client_of(one, other, options=ClientOptions(round_robin=False)) as client:
        for _ in range(5):
            await client.kv.get(b"k")
        assert (len(one.calls), len(other.calls)) == (5, 0)


async def test_round_robin_skips_failed_endpoint(clock: Clock) -> None:
    """Else every other request would begin with a wait for the dead one."""
    member = answering()
    silent = FakeMember()
    goes_on = asyncio.Event()

    async def never(request: object, context: object) -> RangeResponse:
        clock.advance(100)
        await goes_on.wait()
        return ANSWER

    silent.unary[RANGE.path] = never
    options = ClientOptions(read_attempt_s=100, timeout_s=HOUR_S)
    async with client_of(silent, member, options=options) as client:
        for _ in range(6):
            assert await client.kv.get(b"k") == ANSWER
        assert (len(silent.calls), len(member.calls)) == (1, 6)
        goes_on.set()


async def test_timed_out_write_is_not_retried_and_next_write_fails_over(
    clock: Clock,
) -> None:
    member, silent = answering(), FakeMember()
    goes_on = asyncio.Event()

    async def never(request: object, context: object) -> PutResponse:
        clock.advance(HOUR_S)
        await goes_on.wait()
        return PutResponse()

    silent.unary[PUT.path] = never
    async with serving(member), serving(silent), Client([silent.endpoint, member.endpoint]) as c:
        with pytest.raises(DeadlineExceededError) as caught:
            await c.kv.put(b"k", b"v", timeout_s=HOUR_S)
        assert caught.value.maybe_done
        assert member.calls == []
        await c.kv.put(b"k", b"v")
        await c.kv.put(b"k", b"v")
        goes_on.set()
        assert (len(silent.calls), len(member.calls)) == (1, 2)


async def test_require_leader_is_sent_with_every_request() -> None:
    options = ClientOptions(require_leader=True)
    async with serving(answering()) as member, Client([member.endpoint], options=options) as client:
        await client.kv.put(b"k", b"v")
        assert member.metadata[0]["hasleader"] == "true"


async def test_write_is_not_retried_after_connection_loss() -> None:
    member = answering()
    arrived, goes_on = asyncio.Event(), asyncio.Event()

    async def slow(request: object, context: object) -> PutResponse:
        arrived.set()
        await goes_on.wait()
        return PutResponse()

    member.unary[PUT.path] = slow
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client([proxy.endpoint]) as client,
    ):
        writing = asyncio.create_task(client.kv.put(b"k", b"v"))
        await arrived.wait()
        proxy.cut()
        with pytest.raises(ConnectionLostError) as caught:
            await writing
        goes_on.set()
        assert caught.value.maybe_done
        assert caught.value.endpoint == proxy.endpoint
        assert member.calls.count(PUT.path) == 1


async def test_unapplied_write_is_retried_on_next_endpoint() -> None:
    async with two_members(refusing(NoLeaderError())) as (one, other, client):
        await client.kv.put(b"k", b"v")
        assert (len(one.calls), len(other.calls)) == (1, 1)


@pytest.mark.parametrize("error", [LeaderChangedError, UnhealthyClusterError])
async def test_write_with_unknown_outcome_is_not_retried(error: type[WireError]) -> None:
    """Nor is one on an unhealthy cluster, where every member would say the same."""
    async with two_members(refusing(error())) as (one, other, client):
        with pytest.raises(error):
            await client.kv.put(b"k", b"v")
        assert (len(one.calls), len(other.calls)) == (1, 0)


async def test_read_with_unknown_outcome_is_retried() -> None:
    async with serving(refusing(LeaderChangedError())) as member, Client([member.endpoint]) as c:
        assert await c.kv.get(b"k") == ANSWER


@pytest.mark.parametrize("refusal", [NotSupportedForLearnerError, OldLearnerError])
async def test_request_rejected_by_learner_fails_over(
    refusal: type[WireError],
) -> None:
    async with two_members(refusing(*(refusal() for _ in range(9)))) as (learner, voter, client):
        await client.kv.put(b"k", b"v")
        for _ in range(3):
            assert await client.kv.get(b"k") == ANSWER
        assert (len(learner.calls), len(voter.calls)) == (1, 4)


@pytest.mark.parametrize("refusal", [NotSupportedForLearnerError, OldLearnerError])
async def test_lone_learner_error_is_raised_without_deadline(
    refusal: type[WireError],
) -> None:
    member = refusing(*(refusal() for _ in range(10)))
    async with client_of(member) as client, asyncio.timeout(60):
        with pytest.raises(refusal):
            await client.kv.get(b"k", timeout_s=None)
        assert len(member.calls) == 3


async def test_server_side_deadline_does_not_retry_write() -> None:
    """Stock members of 3.6 say so after seven seconds, whatever time the client had."""
    early = StatusError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    async with two_members(refusing(early)) as (one, other, client):
        with pytest.raises(DeadlineExceededError) as caught:
            await client.kv.put(b"k", b"v", timeout_s=30)
        assert caught.value.message == "context deadline exceeded"
        assert caught.value.maybe_done
        assert (len(one.calls), len(other.calls)) == (1, 0)


async def test_silent_read_is_repeated_at_doubling_intervals_and_kept_running(clock: Clock) -> None:
    answers: list[asyncio.Event] = []

    async def slow(request: object, context: Any) -> RangeResponse:
        answers.append(asyncio.Event())
        await answers[-1].wait()
        return ANSWER

    one, other = answering(), answering()
    one.unary[RANGE.path] = other.unary[RANGE.path] = slow
    options = ClientOptions(read_attempt_s=500)
    async with client_of(one, other, options=options) as client:
        reading = asyncio.create_task(client.kv.get(b"k", timeout_s=2 * HOUR_S))
        await async_wait_until(lambda: answers)
        for count, patience_s in enumerate([500, 1000, 2000], 1):
            clock.advance(patience_s - 100)
            await client.kv.put(b"k", b"v")  # another attempt would have overtaken it
            assert len(answers) == count
            clock.advance(100)
            await async_wait_until(lambda count=count: len(answers) > count)
        answers[0].set()
        assert await reading == ANSWER


async def test_read_that_makes_progress_is_not_repeated(clock: Clock) -> None:
    member, options = EchoServer(intercept=lambda *_: True), ClientOptions(read_attempt_s=500)
    async with (
        member.serving(),
        serving(answering()) as other,
        Client([member.endpoint, other.endpoint], options=options) as client,
    ):
        reading = asyncio.create_task(client.kv.get(b"k", timeout_s=2 * HOUR_S))
        await async_wait_until(lambda: member.requests)
        (peer,), response = member.peers, RangeResponse(count=2)
        peer.h2.send_headers(1, HEADERS)
        for count, byte in enumerate(framed(response.SerializeToString()), 1):
            peer.h2.send_data(1, bytes([byte]))
            peer.h2.ping(b"received")
            peer.transport.write(peer.h2.data_to_send())
            await async_wait_until(lambda count=count: len(peer.acks) == count)
            clock.advance(400)
        peer.h2.send_headers(1, [("grpc-status", "0")], end_stream=True)
        peer.transport.write(peer.h2.data_to_send())
        assert (await reading, other.calls) == (response, [])


async def test_lost_attempts_limit_ends_read_without_deadline() -> None:
    member = answering()

    async def never(request: object, context: object) -> RangeResponse:
        proxy.cut()
        await asyncio.Event().wait()
        return ANSWER

    member.unary[RANGE.path] = never
    options = ClientOptions(lost_attempts_max=3, retry_delay_s_max=0.01)
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client([proxy.endpoint], options=options) as client,
        asyncio.timeout(60),
    ):
        with pytest.raises(ConnectionLostError):
            await client.kv.get(b"k", timeout_s=None)
        assert len(member.calls) == 3


async def test_refused_attempts_limit_raises_last_error() -> None:
    options = ClientOptions(refused_attempts_max=3)
    member = refusing(*(NoLeaderError() for _ in range(10)))
    async with client_of(member, options=options) as client:
        with pytest.raises(NoLeaderError):
            await client.kv.get(b"k")
        assert len(member.calls) == 3


async def test_invalid_request_is_not_retried() -> None:
    async with serving(refusing(EmptyKeyError())) as member, Client([member.endpoint]) as client:
        with pytest.raises(EmptyKeyError):
            await client.kv.get(b"")
        assert len(member.calls) == 1


async def test_connect_deadline_error_names_the_cause() -> None:
    async with Client([DEAD, "nonsense"]) as client:
        with pytest.raises(ConnectDeadlineError) as caught:
            await client.kv.put(b"k", b"v", timeout_s=0.2)
    assert not caught.value.maybe_done
    assert caught.value.message == "context deadline exceeded"
    failure = caught.value.connection_error
    assert failure.endpoint in {DEAD, "nonsense"}
    assert str(caught.value) == (
        f"context deadline exceeded: no connection to {failure.endpoint}: {failure.message}"
    )


async def test_peer_urls_may_be_one_string() -> None:
    member = FakeMember()
    add = member.unary[MEMBER_ADD.path] = AsyncMock(return_value=MemberAddResponse())
    async with client_of(member) as client:
        await client.cluster.member_add("http://a:1,http://b:1")
    add.assert_awaited_once_with(MemberAddRequest(peerURLs=["http://a:1", "http://b:1"]), ANY)


async def test_request_without_deadline_waits_for_member_to_start() -> None:
    port = free_port()
    async with Client([f"127.0.0.1:{port}"]) as client:
        writing = asyncio.create_task(client.kv.put(b"k", b"v", timeout_s=None))
        await asyncio.sleep(0)
        async with serving(answering()) as member, Proxy(member.endpoint, port):
            async with asyncio.timeout(60):
                await writing


async def test_request_above_the_send_limit_is_not_sent() -> None:
    async with serving(answering()) as member, Client([member.endpoint]) as client:
        with pytest.raises(StatusError) as caught:
            await client.kv.put(b"k", b"x" * 2_097_200)
        assert member.calls == []
    assert caught.value.status is Code.RESOURCE_EXHAUSTED
    assert caught.value.message.startswith("trying to send message larger than max (")


async def test_closed_client_raises() -> None:
    async with serving(answering()) as member:
        client = Client([member.endpoint])
        await client.kv.get(b"k")
        await client.close()
        with pytest.raises(ClientClosedError):
            await client.kv.get(b"k")


async def test_on_failure_gets_rejections_but_not_dial_failures() -> None:
    reported: list[Failure] = []
    async with (
        serving(refusing(NoLeaderError())) as member,
        Client([DEAD, member.endpoint], on_failure=reported.append) as client,
    ):
        await client.kv.get(b"k")
    assert [(failure.path, type(failure.error)) for failure in reported] == [
        (RANGE.path, NoLeaderError)
    ]


async def test_call_with_explicit_endpoint_uses_only_it() -> None:
    one, other = answering(), answering()
    async with serving(other), client_of(one) as client:
        del other.unary[RANGE.path]
        with pytest.raises(StatusError) as caught:
            await client.maintenance.status(other.endpoint)
        assert caught.value.status is Code.UNIMPLEMENTED
        await async_wait_until(lambda: len(other.calls) == 1)
        assert one.calls == []
