"""Requests go only to endpoints that are ready.

The dial timeouts are an hour, so a request that waited for a dial would never end.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, suppress

import pytest

from kvorum import Etcd
from kvorum.client import Client, ClientOptions, DeadlineExceededError
from kvorum.client.calls import balancer, direct
from kvorum.client.calls.methods import PUT
from kvorum.errors import NoLeaderError, NotSupportedForLearnerError, StatusError
from tests.support.client.fakes import FakeMember, Proxy, serving
from tests.support.dns import Zone, black_hole
from tests.support.programs import run_python
from tests.support.waiting import async_wait_until
from tests.unit.client.calls.h2_server import ECHO, EchoServer
from tests.unit.client.calls.test_transport_failover import HOUR_S, answering, refusing

PATIENT = ClientOptions(dial_timeout_s=HOUR_S, timeout_s=30)


class Link(Proxy):
    """Holds all bytes back while `is_up` is clear, as a hung member or a filter does."""

    def __init__(self, target: str) -> None:
        super().__init__(target)
        self.is_up = asyncio.Event()
        self.is_up.set()

    async def _pass_on(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        read = source.read

        async def read_when_up(size: int) -> bytes:
            data = await read(size)
            await self.is_up.wait()
            return data

        source.read = read_when_up
        await super()._pass_on(source, sink)


@asynccontextmanager
async def linked(member: FakeMember) -> AsyncIterator[Link]:
    async with serving(member), Link(member.endpoint) as link:
        yield link


@pytest.mark.parametrize("round_robin", [True, False])
async def test_first_calls_pass_over_silent_addresses_and_names(
    zone: Zone, round_robin: bool
) -> None:
    zone.silent.add("a.test")
    options = ClientOptions(dial_timeout_s=HOUR_S, timeout_s=30, round_robin=round_robin)
    async with serving(answering()) as member:
        port = int(member.endpoint.rpartition(":")[2])
        endpoints = [f"127.0.0.2:{port}", f"a.test:{port}", member.endpoint]
        with black_hole("127.0.0.2", port):
            async with Client(endpoints, options=options) as client:
                await asyncio.gather(*(client.kv.put(b"k") for _ in range(5)))
                for _ in range(5):
                    await client.kv.put(b"k")
    assert member.calls == [PUT.path] * 10


async def test_first_stream_passes_over_a_hung_member() -> None:
    async with linked(answering()) as link, EchoServer().serving() as server:
        link.is_up.clear()
        async with Client([link.endpoint, server.endpoint], options=PATIENT) as client:
            stream = await asyncio.wait_for(client.transport.open_stream(ECHO), 30)
            assert stream.endpoint.text == client.transport.ring.current.text == server.endpoint


@pytest.mark.parametrize("is_blocking", [False, True])
async def test_hung_member_gets_no_call_until_a_background_dial_succeeds(
    monkeypatch: pytest.MonkeyPatch, is_blocking: bool
) -> None:
    monkeypatch.setattr(balancer, "REDIAL_PAUSE_S", 0)
    monkeypatch.setattr("kvorum.client.calls.connection.DRAIN_AGE_S_MIN", 0)
    monkeypatch.setattr(direct, "CALLS_BEFORE_DIAL", 0)
    flaky, steady = answering(), answering()
    async with linked(flaky) as link, serving(steady):
        endpoints = [link.endpoint, steady.endpoint]
        async with Client(endpoints, options=PATIENT) as client, asyncio.timeout(60):
            with Etcd(endpoints, options=PATIENT) as etcd:

                async def put(timeout_s: float = 30) -> None:
                    if is_blocking:
                        await asyncio.to_thread(etcd.put, "k", "v", timeout_s=timeout_s)
                    else:
                        await client.kv.put(b"k", timeout_s=timeout_s)

                async def put_forever() -> None:
                    while True:
                        await put(timeout_s=1)

                while min(len(flaky.calls), len(steady.calls)) < 5:
                    await put()
                link.is_up.clear()
                with pytest.raises(DeadlineExceededError):
                    await put_forever()
                dials_count, calls_count = link.connections_count, len(flaky.calls)
                for _ in range(30):
                    await put()
                await async_wait_until(lambda: link.connections_count == dials_count + 1)
                link.is_up.set()
                while len(flaky.calls) < calls_count + 5:
                    await put()


async def test_member_that_refused_does_not_win_against_a_slow_dial() -> None:
    learner = refusing(*(NotSupportedForLearnerError() for _ in range(9)))
    async with serving(learner), linked(answering()) as link:
        link.is_up.clear()
        asyncio.get_running_loop().call_later(5 * balancer.HEAD_START_S, link.is_up.set)
        async with Client([learner.endpoint, link.endpoint], options=PATIENT) as client:
            await client.kv.put(b"k")
    assert len(learner.calls) == 1


async def test_election_does_not_make_a_request_wait_for_a_dead_member() -> None:
    async with linked(answering()) as dead, serving(refusing(NoLeaderError())) as member:
        dead.is_up.clear()
        async with Client([dead.endpoint, member.endpoint], options=PATIENT) as client:
            await client.kv.put(b"k")
    assert len(member.calls) == 2


async def test_only_requests_that_need_a_leader_ask_for_one(monkeypatch) -> None:
    async def asks(call: Awaitable[object]) -> bool:
        with suppress(StatusError):  # the fake lacks the method
            await call
        return "hasleader" in member.metadata.pop()

    monkeypatch.setattr(direct, "CALLS_BEFORE_DIAL", 0)
    async with serving(answering()) as member, Client([member.endpoint] * 2) as client:
        assert await asks(client.kv.get(b"k"))
        assert not await asks(client.kv.get(b"k", serializable=True))
        assert not await asks(client.maintenance.status())
        assert not await asks(client.cluster.member_list())
        proxied = client.transport.as_caller(None, require_leader=False)
        assert not await asks(proxied.unary(PUT, PUT.request(), timeout_s=30))
        with Etcd(client.endpoints, options=PATIENT) as etcd:
            for _ in range(10):  # the later ones are direct
                assert await asks(asyncio.to_thread(etcd.put, "k", "v"))


@pytest.mark.parametrize("other", [NoLeaderError, NotSupportedForLearnerError])
async def test_write_outlasts_an_election(other: type) -> None:
    options = ClientOptions(timeout_s=30, retry_delay_s=0)
    async with (
        serving(refusing(*(kind() for kind in [NoLeaderError, other] * 5))) as member,
        Client([member.endpoint] * 2, options=options) as client,
    ):
        await client.kv.put(b"k")
    assert len(member.calls) == 11


@pytest.mark.slow
async def test_etcdctl_looks_for_a_leader_in_silence() -> None:
    async with serving(refusing(NoLeaderError())) as member:
        flags = f"--endpoints={member.endpoint},{member.endpoint}", "--command-timeout=60s"
        command = "-m", "kvorum.cli.etcdctl", *flags, "put", "k", "v"
        done = await asyncio.to_thread(run_python, *command)
    assert (done.stdout, done.stderr) == ("OK\n", "")
    assert [metadata.get("hasleader") for metadata in member.metadata] == ["true"] * 2


async def test_search_for_a_leader_ends(monkeypatch, clock) -> None:
    monkeypatch.setattr("kvorum.client.calls.retry.LEADER_WAIT_S", 0)
    options = ClientOptions(retry_delay_s=HOUR_S, keepalive_time_s=HOUR_S)
    async with (
        serving(refusing(*(NoLeaderError() for _ in range(9)))) as member,
        Client([member.endpoint] * 2, options=options) as client,
    ):
        with pytest.raises(NoLeaderError):
            await client.kv.put(b"k", timeout_s=None)
        refused = []
        client.transport.ring.on_failed.add(refused.append)
        put = asyncio.create_task(client.kv.put(b"k", timeout_s=60))
        await async_wait_until(lambda: len(refused) == 2)
        clock.advance(60)
        with pytest.raises(DeadlineExceededError, match="has a leader") as caught:
            await put
    assert not caught.value.maybe_done
