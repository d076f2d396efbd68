"""Questions to other members, and the connections they are asked on."""

import asyncio
import socket
import struct
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from random import Random

import h11
import pytest

from kvorum.cluster.urls import check_urls
from kvorum.config.config import Config
from kvorum.peer import http, pool
from kvorum.peer.api_client import HttpPeerApiClient
from kvorum.peer.http import PeerHttpError
from kvorum.peer.options import PeerOptions
from kvorum.peer.pool import DIALS_MAX
from kvorum.proto.lease_pb2 import LeaseInternalResponse
from kvorum.proto.rpc_pb2 import (
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse,
)
from tests.support.cycles import collect_cycles, collector_off
from tests.support.seeds import seeds
from tests.support.servers import free_port
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.peer.transports import answer_head, fake_peer

TTL_S = 60
OPTIONS = PeerOptions(config=Config(), member_id=1, cluster_id=2)


@dataclass(slots=True)
class Leader:
    """Answers whatever it is asked, and counts."""

    url: str = ""
    connections: int = 0
    questions: int = 0
    lasts: int = 10**9
    """Answers on one connection; then it is closed, without a word before."""
    together: int = 1
    """Answers come when so many have been asked."""
    asked: asyncio.Event = field(default_factory=asyncio.Event)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        machine = h11.Connection(h11.SERVER)
        try:
            for _ in range(self.lasts):
                path = await self._question(machine, reader)
                if path is None:
                    return
                self.questions += 1
                if self.questions >= self.together:
                    self.asked.set()
                await self.asked.wait()
                body = _answer(path)
                head = h11.Response(status_code=200, headers=[("Content-Length", str(len(body)))])
                events = (head, h11.Data(data=body), h11.EndOfMessage())
                writer.write(b"".join(machine.send(event) or b"" for event in events))
                await writer.drain()
                machine.start_next_cycle()
        finally:
            writer.close()

    @staticmethod
    async def _question(machine: h11.Connection, reader: asyncio.StreamReader) -> bytes | None:
        path = None
        while True:
            event = machine.next_event()
            if event is h11.NEED_DATA:
                machine.receive_data(await reader.read(65536))
            elif isinstance(event, h11.Request):
                path = event.target
            elif isinstance(event, h11.EndOfMessage):
                return path
            elif isinstance(event, h11.ConnectionClosed):
                return None


def _answer(path: bytes) -> bytes:
    if path == b"/leases":
        return LeaseKeepAliveResponse(ID=1, TTL=TTL_S).SerializeToString()
    life = LeaseTimeToLiveResponse(ID=1, TTL=TTL_S, grantedTTL=TTL_S)
    return LeaseInternalResponse(LeaseTimeToLiveResponse=life).SerializeToString()


@asynccontextmanager
async def asking(**limits: int) -> AsyncIterator[tuple[Leader, HttpPeerApiClient]]:
    leader = Leader(**limits)  # type: ignore[arg-type]
    server = await asyncio.start_server(leader.serve, "127.0.0.1", 0)
    leader.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    requests = HttpPeerApiClient(OPTIONS, timeout_s=TIMEOUT_S)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            yield leader, requests
    finally:
        requests.close()
        server.close()
        await server.wait_closed()


async def test_lease_requests_reuse_one_connection_per_kind() -> None:
    async with asking() as (leader, requests):
        for _ in range(20):
            assert await requests.lease_renew_singly([leader.url], 1) == TTL_S
            life = await requests.lease_time_to_live([leader.url], 1, with_keys=False)
            assert life.granted_s == TTL_S
        assert (leader.questions, leader.connections) == (40, 2)


async def test_time_to_live_of_another_lease_is_an_error() -> None:
    async with asking() as (leader, requests):
        with pytest.raises(PeerHttpError, match="for another lease"):
            await requests.lease_time_to_live([leader.url], 2, with_keys=False)


async def test_concurrent_requests_use_separate_connections() -> None:
    count = 5 * DIALS_MAX
    async with asking(together=count) as (leader, requests):
        renewals = [requests.lease_renew_singly([leader.url], 1) for _ in range(count)]
        assert await asyncio.gather(*renewals) == [TTL_S] * count
        assert leader.connections == count
        for _ in range(5):
            await requests.lease_renew_singly([leader.url], 1)
        assert leader.connections == count


async def test_request_to_a_dead_member_leaves_no_reference_cycle() -> None:
    async with asking() as (_, requests):
        with collector_off():
            with suppress(PeerHttpError):
                await requests.lease_renew_singly([f"http://127.0.0.1:{free_port()}"] * 2, 1)
            await asyncio.sleep(0)
            assert not collect_cycles()


async def test_closed_connection_is_redialed() -> None:
    async with asking(lasts=1) as (leader, requests):
        for _ in range(10):
            assert await requests.lease_renew_singly([leader.url], 1) == TTL_S
        assert (leader.questions, leader.connections) == (10, 10)


async def test_peer_that_accepts_and_closes_is_not_dialed_for_every_request() -> None:
    async with asking(lasts=0) as (leader, requests):
        renewals = [requests.lease_renew_singly([leader.url], 1) for _ in range(300)]
        errors = await asyncio.gather(*renewals, return_exceptions=True)
        assert {type(error) for error in errors} == {PeerHttpError}
        assert leader.connections <= 10 * DIALS_MAX
        await async_wait_until(lambda: len(asyncio.all_tasks()) == 1, "dials go on")


async def test_request_after_close_is_not_pooled() -> None:
    async with asking() as (leader, requests):
        requests.close()
        for _ in range(3):
            assert await requests.lease_renew_singly([leader.url], 1) == TTL_S
        assert leader.connections == 3


@pytest.mark.parametrize(
    "url", ["http://[abc]:2380", "http://a\u2100b:80", "http://h:99999999999", "http://[]:1"]
)
async def test_unusable_url_is_reported(url: str) -> None:
    """`member add` takes these, as stock does: they must not break what asks all members."""
    assert check_urls([url]) == (url,)
    async with asking() as (leader, requests):
        with pytest.raises(PeerHttpError, match="http"):
            await requests.versions([url])
        assert await requests.lease_renew_singly([url, leader.url], 1) == TTL_S


async def test_endless_response_times_out() -> None:
    async def drips(_: bytes, __: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(answer_head("200 OK", ["Content-Length: 1000000"]))
        while True:
            writer.write(b" ")
            await writer.drain()
            await asyncio.sleep(0.01)

    async with fake_peer(drips) as url:
        questions = HttpPeerApiClient(OPTIONS, timeout_s=0.1)
        with pytest.raises(PeerHttpError, match="the request timed out"):
            await asyncio.wait_for(questions.versions([url]), TIMEOUT_S)
        questions.close()


# Crowds.

LIMIT = 2 * DIALS_MAX


class Dials:
    """Counts the dials by port, and holds the handshakes with the ports in `silent`."""

    def __init__(self, monkeypatch):
        self.started, self.silent = Counter(), set()
        self.running = self.running_max = self.open_max = 0
        self._sockets = {}
        self._dial_tcp, self._open_stream = http.dial_tcp, http.open_stream
        monkeypatch.setattr(http, "dial_tcp", self._dial)
        monkeypatch.setattr(http, "open_stream", self._shake_hands)

    def count_open(self):
        return sum(sock.fileno() >= 0 for sock in self._sockets)

    async def _dial(self, host, port, local_address):
        self.started[port] += 1
        self.running += 1
        self.running_max = max(self.running_max, self.running)
        sock = await self._dial_tcp(host, port, local_address)
        self._sockets[sock] = port
        self.open_max = max(self.open_max, self.count_open())
        return sock

    async def _shake_hands(self, connect, *arguments):
        (sock,) = connect.args
        try:
            await async_wait_until(lambda: self._sockets[sock] not in self.silent)
        except asyncio.CancelledError:
            sock.close()
            raise
        writer = await self._open_stream(connect, *arguments)
        self.running -= 1
        return writer


@pytest.fixture
def dials(monkeypatch):
    return Dials(monkeypatch)


class Crowd:
    """Callers, and a leader that holds its responses until `resume`. A lease's TTL is its ID."""

    def __init__(self, timeout_s):
        self.client = HttpPeerApiClient(OPTIONS, timeout_s=timeout_s, connections_max=LIMIT)
        self.url, self.port, self.is_paused = "", 0, True
        self.calls, self.received, self.writers, self.held = [], [], [], []
        self.ttl_requests = 0

    def renew(self, count, urls=None):
        """Start renewals of new leases, whose IDs are their indexes in `calls`."""
        for _ in range(count):
            renewal = self.client.lease_renew_singly(urls or [self.url], len(self.calls))
            self.calls.append(asyncio.create_task(renewal))
        return self.calls[-count:]

    async def occupy(self, count):
        calls = self.renew(count)
        await async_wait_until(lambda: len(self.held) >= min(count, LIMIT))
        return calls

    def respond(self, index):
        lease_id, writer = self.held.pop(index)
        body = LeaseKeepAliveResponse(ID=lease_id, TTL=lease_id).SerializeToString()
        writer.write(answer_head("200 OK", [f"Content-Length: {len(body)}"]) + body)

    def resume(self):
        self.is_paused = False
        while self.held:
            self.respond(0)

    async def serve(self, head, reader, writer):
        self.writers.append(writer)
        while True:
            body = await reader.readexactly(int(head.split(b"Content-Length:")[1].split()[0]))
            if b"/leases/internal" in head:
                self.ttl_requests += 1  # it never gets a response
            else:
                self.received.append(LeaseKeepAliveRequest.FromString(body).ID)
                self.held.append((self.received[-1], writer))
                if not self.is_paused:
                    self.resume()
            head = await reader.readuntil(b"\r\n\r\n")


@asynccontextmanager
async def crowded(timeout_s=2 * TIMEOUT_S):
    crowd = Crowd(timeout_s)
    async with fake_peer(crowd.serve) as crowd.url, asyncio.timeout(TIMEOUT_S):
        crowd.port = int(crowd.url.rpartition(":")[2])
        try:
            yield crowd
        finally:
            await cancel(crowd.calls)
            crowd.client.close()


async def cancel(calls):
    for call in calls:
        call.cancel()
    await asyncio.gather(*calls, return_exceptions=True)


async def test_random_crowd_keeps_the_bounds_and_each_caller_gets_its_own_response(dials):
    for seed in seeds(5):
        rng, broken = Random(seed), 0
        weights = 1, rng.choice((0, 3)), rng.choice((1, 8)), rng.choice((0, 1)), 0.3
        async with crowded() as crowd:
            dials.started.clear()
            for action in rng.choices(
                ("renew", "cancel", "respond", "close", "hold"), weights, k=90
            ):
                if action == "renew":
                    crowd.renew(rng.choice((1, 1, 3, LIMIT + 1)))
                elif action == "cancel" and crowd.calls:
                    rng.choice(crowd.calls[-2 * LIMIT :]).cancel()
                elif action == "respond" and crowd.held:
                    crowd.respond(rng.randrange(len(crowd.held)))
                elif action == "close" and crowd.writers:
                    crowd.writers.pop(rng.randrange(len(crowd.writers))).transport.abort()
                    broken += 1
                elif action == "hold":
                    dials.silent ^= {crowd.port}
                for _ in range(rng.randrange(3)):
                    await asyncio.sleep(0)
            dials.silent.clear()
            crowd.resume()
            results = await asyncio.gather(*crowd.calls, return_exceptions=True)
            await async_wait_until(lambda: not dials.running)
        for lease_id, result in enumerate(results):
            assert result == lease_id or isinstance(result, PeerHttpError | asyncio.CancelledError)
        assert sum(isinstance(result, PeerHttpError) for result in results) <= broken // 2
        assert len(crowd.received) - len(set(crowd.received)) <= broken
        assert dials.running_max <= DIALS_MAX
        assert dials.open_max <= LIMIT
        assert dials.started.total() <= LIMIT * (1 + broken)  # a failure closes the idle ones too
        await async_wait_until(lambda: not dials.count_open())


async def test_cancelled_requests_keep_their_connections_and_queued_ones_are_not_sent(dials):
    async with crowded() as crowd:
        await cancel(await crowd.occupy(3 * LIMIT))
        crowd.resume()
        later = await asyncio.gather(*crowd.renew(LIMIT))
        assert later == [*range(3 * LIMIT, 4 * LIMIT)]
        assert sorted(crowd.received) == [*range(LIMIT), *later]
        assert dials.started.total() == LIMIT


async def test_dial_outlives_its_caller_and_its_slot_ends_with_the_handshake(dials):
    async with crowded() as crowd:
        dials.silent.add(crowd.port)
        for _ in range(3):
            calls = crowd.renew(LIMIT)
            await asyncio.sleep(0)
            await async_wait_until(lambda: dials.count_open() >= DIALS_MAX)
            await cancel(calls)
        assert dials.started.total() == DIALS_MAX
        dials.silent.clear()
        await crowd.occupy(LIMIT)
        assert dials.started.total() == len(crowd.received) == LIMIT


async def test_connections_that_close_as_a_crowd_arrives_are_redialed_within_the_bound(dials):
    """After a pause, one iteration of the loop finds both the requests and the closed sockets."""
    async with crowded() as crowd:
        calls = await crowd.occupy(LIMIT)
        crowd.resume()
        await asyncio.gather(*calls)
        for writer in crowd.writers:
            writer.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        assert await asyncio.gather(*crowd.renew(LIMIT)) == [*range(LIMIT, 2 * LIMIT)]
        assert dials.running_max == DIALS_MAX


async def test_slow_time_to_live_and_silent_url_delay_no_renewal(dials):
    async with crowded() as crowd, crowded() as old:
        dials.silent.add(old.port)
        crowd.renew(2 * LIMIT, [old.url])
        for _ in range(2 * LIMIT):
            request = crowd.client.lease_time_to_live([crowd.url], 1, with_keys=False)
            crowd.calls.append(asyncio.create_task(request))
        await async_wait_until(lambda: crowd.ttl_requests >= LIMIT // 2)
        await crowd.occupy(LIMIT)
        assert not any(call.done() for call in crowd.calls)
        assert dials.started == {old.port: DIALS_MAX, crowd.port: LIMIT + LIMIT // 2}


async def test_dead_first_url_is_not_dialed_while_another_is_connected(dials):
    async with crowded() as crowd:
        crowd.resume()
        dead_port = free_port()
        for _ in range(3):
            await asyncio.gather(*crowd.renew(LIMIT, [f"http://127.0.0.1:{dead_port}", crowd.url]))
        assert dials.started[dead_port] == DIALS_MAX


async def test_sweep_closes_only_idle_connections(dials, monkeypatch):
    async with crowded() as crowd:
        monkeypatch.setattr(pool, "IDLE_S", 0.01)
        calls = await crowd.occupy(3)
        while crowd.held:
            crowd.respond(0)
            await async_wait_until(lambda: dials.count_open() == len(crowd.held))
        assert await asyncio.gather(*calls) == [0, 1, 2]
        assert dials.started.total() == 3


async def test_close_fails_all_requests_and_ends_all_connections(dials):
    async with crowded() as crowd:
        await crowd.occupy(2)
        dials.silent.add(crowd.port)
        crowd.renew(LIMIT)
        await async_wait_until(lambda: dials.count_open() >= 2 + DIALS_MAX)
        crowd.client.close()
        for call in crowd.calls:
            with pytest.raises(PeerHttpError, match="stopping"):
                await call
        await async_wait_until(lambda: not dials.count_open())
        assert dials.started.total() == 2 + DIALS_MAX


@pytest.mark.parametrize("end", ["cancel", "reset", "timeout", "close"])
async def test_failed_request_leaves_no_reference_cycle(end):
    async def renew():
        with suppress(PeerHttpError, asyncio.CancelledError):
            await crowd.client.lease_renew_singly([crowd.url], 1)

    async with crowded(0.05 if end == "timeout" else TIMEOUT_S) as crowd:
        with collector_off():
            call = asyncio.create_task(renew())
            await async_wait_until(lambda: crowd.held)
            if end == "cancel":
                call.cancel()
            elif end == "close":
                crowd.client.close()
            elif end == "reset":
                for _ in range(2):
                    (await async_wait_until(lambda: crowd.held)).pop()[1].transport.abort()
            await call
            await asyncio.sleep(0)
            assert not collect_cycles()
        assert len(crowd.received) == (2 if end == "reset" else 1)


@pytest.mark.parametrize("is_stream", [False, True])
async def test_reset_before_the_response_leaves_no_cycle(is_stream):
    async def reset(_head, _reader, writer):
        sock = writer.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()

    async with fake_peer(reset) as url:
        connection = http.PeerConnection(url, dial_timeout_s=TIMEOUT_S, io_timeout_s=TIMEOUT_S)
        with collector_off():
            with pytest.raises(PeerHttpError, match="connection reset by peer"):
                await (connection.open("/") if is_stream else connection.request("GET", "/"))
            await asyncio.sleep(0)  # the loop holds the future that has woken this task
            assert not collect_cycles()


async def test_response_for_another_lease_is_an_error():
    async with crowded() as crowd:
        (call,) = await crowd.occupy(1)
        crowd.held[0] = 99, crowd.held[0][1]
        crowd.resume()
        with pytest.raises(PeerHttpError, match="for another lease"):
            await call


class Clock:
    """The event loop's time, which only the test advances."""

    def __init__(self, patch):
        self.now_s = asyncio.get_running_loop().time()
        patch.setattr(asyncio.get_running_loop(), "time", lambda: self.now_s)

    async def run(self, ticks, lag_s):
        for _ in range(ticks):
            self.now_s += pool.TICK_S + lag_s
            for _ in range(3):
                await asyncio.sleep(0)


async def spin_until(condition):
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s
        await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("responses", "idle_s", "connections"),
    [
        pytest.param([(5, 0), (5, 0)], 0, LIMIT, id="long link"),
        pytest.param([(0, 0), (5, 0), (5, 0)], 0, LIMIT, id="link gets slower"),
        pytest.param([(1, 0), (9, 0), (2, 0), (8, 0)], 0, LIMIT, id="jitter"),
        pytest.param([(30, 0.009)], 0, LIMIT, id="long work"),
        pytest.param([(1, 3), (5, 0)], 0, LIMIT, id="one stall"),
        pytest.param([(10, 0.1)], 3, LIMIT, id="starved earlier"),
        pytest.param([(10, 0.1)], 0, DIALS_MAX, id="starved"),
    ],
)
async def test_dials_are_spaced_only_while_the_member_lacks_cpu_time(
    dials, monkeypatch, responses, idle_s, connections
):
    async with crowded() as crowd:
        with monkeypatch.context() as patch:
            clock = Clock(patch)
            for ticks, lag_s in responses:
                (call,) = crowd.renew(1)
                await spin_until(lambda: crowd.held)
                await clock.run(ticks, lag_s)
                crowd.respond(0)
                await call
            if idle_s:
                await clock.run(round(idle_s / pool.TICK_S), 0)
            crowd.renew(2 * LIMIT)
            await spin_until(lambda: len(crowd.held) >= connections)
            assert dials.started.total() == connections
            await clock.run(round(3 / pool.TICK_S), 0)
        await async_wait_until(lambda: len(crowd.held) == LIMIT)


async def test_idle_pool_does_not_measure_the_lag():
    async with asking() as (leader, requests):
        await requests.lease_renew_singly([leader.url], 1)
        (idle,) = requests._pools.values()
        await async_wait_until(lambda: idle._ticking is None)
        assert idle.is_connected
