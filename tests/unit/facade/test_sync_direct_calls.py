"""A busy `Etcd` makes its calls on a connection of its own, with the same outcomes."""

import asyncio
import random
import socket
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from h2.settings import SettingCodes

from kvorum import Etcd
from kvorum.client import (
    ClientClosedError,
    ClientOptions,
    ConnectionLostError,
    DeadlineExceededError,
)
from kvorum.client.calls import blocking, connection, direct
from kvorum.client.calls.call_state import framed
from kvorum.client.calls.methods import Method
from kvorum.proto.rpc_pb2 import PutRequest
from tests.support.chains import member
from tests.support.client.fakes import serving
from tests.support.client.guarded_member import GuardedMember
from tests.support.seeds import SEED
from tests.support.waiting import async_wait_until
from tests.unit.client.calls.h2_server import ECHO, EchoServer, Peer
from tests.unit.client.calls.test_dial import secured
from tests.unit.client.calls.test_transport import go_away
from tests.unit.tls.test_verifier import issued

READ = Method(ECHO.path, PutRequest, PutRequest, is_read=True)


@pytest.fixture(autouse=True)
def always_direct(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct, "CALLS_BEFORE_DIAL", 0)
    monkeypatch.setattr(direct, "IDLE_S", 60)


async def echo(
    etcd: Etcd, value: bytes = b"v", method: Any = ECHO, timeout_s: float | None = 30
) -> None:
    def call() -> None:
        calls = etcd._start().direct
        with pytest.raises(StopIteration) as done:
            calls.unary(method, PutRequest(value=value), timeout_s=timeout_s).send(None)
        assert done.value.value.value == value

    await asyncio.to_thread(call)


async def go_direct(etcd: Etcd) -> None:
    """Make calls until they have completed the dial of a direct connection."""
    connections = etcd._start().direct._connections
    async with asyncio.timeout(30):
        while not any(own.http2.can_open() for own in tuple(connections.values())):
            await echo(etcd)
    await echo(etcd)


@asynccontextmanager
async def busy(server: EchoServer, ssl: Any = None, **settings: Any) -> AsyncIterator[Etcd]:
    """Yield a client whose direct connection is `server.peers[1]`."""
    async with server.serving(ssl=ssl):
        with Etcd(server.endpoint, **settings) as etcd:
            await go_direct(etcd)
            assert len(server.peers) == 2
            server.requests.clear()
            yield etcd


@pytest.mark.parametrize("is_secured", [False, True])
async def test_direct_call_carries_messages_of_any_size(tmp_path: Path, is_secured: bool) -> None:
    context, tls = secured(tmp_path, issued(member())) if is_secured else (None, None)
    rng = random.Random(SEED)
    server = EchoServer(rng, {SettingCodes.INITIAL_WINDOW_SIZE: 20_000})
    async with busy(server, context, tls=tls) as etcd:
        before = server.peers[0].sent_bytes
        for size in (*rng.choices((0, 100, 16_380, 70_000), k=12), 1_500_000):
            await echo(etcd, rng.randbytes(size))
        assert (server.peers[0].sent_bytes, len(server.peers)) == (before, 2)


@pytest.mark.parametrize("how", ["refused", "GOAWAY before it", "reset", "disconnect", "garbage"])
@pytest.mark.parametrize("method", [ECHO, READ], ids=["write", "read"])
async def test_direct_call_is_retried_only_if_safe(how: str, method: Any) -> None:
    def fail(peer: Peer, stream_id: int) -> bool:
        server.intercept = lambda *_: False
        assert peer is server.peers[1]
        if how == "GOAWAY before it":
            go_away(peer, stream_id - 2)
        elif how == "disconnect":
            peer.transport.close()
        elif how == "garbage":
            peer.is_silent = True
            peer.transport.write(b"\xff" * 20)
        else:
            peer.h2.reset_stream(stream_id, 7 if how == "refused" else 2)
        return True

    server = EchoServer()
    async with busy(server) as etcd:
        server.intercept = fail
        if method.is_read or how in {"refused", "GOAWAY before it"}:
            await echo(etcd, method=method)
            assert len(server.requests) == 2
        else:
            with pytest.raises(ConnectionLostError):
                await echo(etcd)
            assert len(server.requests) == 1
        await echo(etcd)


async def test_call_does_not_wait_for_the_direct_dial() -> None:
    async with EchoServer().serving() as server:
        with socket.create_server(("127.0.0.1", 0)) as hung, Etcd(server.endpoint) as etcd:
            route = socket.AF_INET, hung.getsockname(), None, ""
            etcd._twin.client.transport.channels.route_of = lambda _: route
            for _ in range(5):
                await echo(etcd)
            (dialing,) = etcd._start().direct._connections.values()
            assert dialing.is_dialing


async def test_write_avoids_a_connection_that_has_ended() -> None:
    server = EchoServer()
    async with busy(server) as etcd:
        server.peers[1].transport.abort()
        await server.peers[1].closed
        await echo(etcd)
        assert len(server.requests) == 1


@pytest.mark.parametrize("ping_timeout_s", [3600, 0])
async def test_waiting_call_ends_by_deadline_keepalive_or_close(
    monkeypatch: pytest.MonkeyPatch, ping_timeout_s: float
) -> None:
    for module in (blocking, connection):
        monkeypatch.setattr(module, "KEEPALIVE_TIME_S_MIN", 0)
    options = ClientOptions(keepalive_time_s=0.01, keepalive_timeout_s=ping_timeout_s)
    server = EchoServer()
    async with busy(server, options=options) as etcd:
        server.intercept = lambda *_: True
        with pytest.raises(DeadlineExceededError):
            await echo(etcd, timeout_s=0.05)
        await async_wait_until(
            lambda: server.requests and not server.peers[1].h2.open_inbound_streams
        )
        server.peers[1].is_silent = True
        (silenced,) = etcd._start().direct._connections.values()
        silenced._ping_timeout_s = 0.01
        with pytest.raises(ConnectionLostError, match="keepalive ping failed"):
            await echo(etcd, timeout_s=None)
        server.intercept = lambda *_: False
        await go_direct(etcd)
        server.intercept = lambda *_: True
        call = asyncio.create_task(echo(etcd, timeout_s=None))
        await async_wait_until(lambda: len(server.peers) == 3 and server.peers[2].pings > 0)
        etcd.close()
        with pytest.raises(ClientClosedError):
            await call


async def test_silent_read_keeps_running_while_another_member_is_tried() -> None:
    def answer_the_first(peer: Peer, stream_id: int) -> bool:
        if not held:
            held.append((peer, stream_id))
        else:
            first, first_id = held[0]
            first.unsent[first_id] = bytearray(framed(PutRequest(value=b"v").SerializeToString()))
            first.data_received(b"")
        return True

    server, other, held = EchoServer(), EchoServer(), []
    options = ClientOptions(read_attempt_s=0.02, round_robin=False)
    async with other.serving(), busy(server, options=options) as etcd:
        etcd._twin.client.use_endpoints([server.endpoint, other.endpoint])
        server.intercept = other.intercept = answer_the_first
        await echo(etcd, method=READ)
        assert held[0][0] is server.peers[1]
        await asyncio.wait_for(server.peers[1].closed, 30)


async def test_too_many_pings_doubles_the_interval_of_both_kinds_of_connection() -> None:
    server = EchoServer()
    async with busy(server) as etcd:
        pings = etcd._twin.client.transport.channels.pings
        for peers, interval_s in ((slice(0, 2), 20), (slice(-1, None), 40)):
            for peer in server.peers[peers]:
                peer.h2.close_connection(11, b"too_many_pings")
                peer.transport.write(peer.h2.data_to_send())
                peer.transport.close()
                await peer.closed
            # Until the loop has seen its GOAWAY, a call would dial the direct connection first.
            await async_wait_until(lambda: pings.interval_s >= 20)
            await echo(etcd)
            await go_direct(etcd)
            assert pings.interval_s == interval_s


async def test_idle_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct, "IDLE_S", 0.02)
    monkeypatch.setattr(direct, "monotonic", lambda: 0.0)  # nothing is idle during the dial
    server = EchoServer()
    async with busy(server) as etcd:
        monkeypatch.setattr(direct, "monotonic", time.monotonic)
        await asyncio.wait_for(server.peers[1].closed, 30)
        await echo(etcd)
        assert not server.peers[0].closed.done()


async def test_threads_share_two_connections() -> None:
    server = EchoServer()
    async with busy(server) as etcd:
        await asyncio.gather(*(echo(etcd, b"%d" % number) for number in range(20)))
        assert (len(server.requests), len(server.peers)) == (20, 2)


async def test_expired_token_is_replaced() -> None:
    async with serving(GuardedMember()) as guarded:
        with Etcd(guarded.endpoint, user="u", password="pw", timeout_s=30) as etcd:
            for logins in range(1, 4):
                await asyncio.to_thread(lambda: [etcd.get("a") for _ in range(3)])
                assert guarded.tokens_count == logins
                guarded.good.clear()


def test_interrupted_call_leaves_the_client_usable(
    etcd: Etcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C may come at any point of a response."""
    rng, read = random.Random(SEED), blocking.BlockingConnection._read

    def interrupted_read(self: blocking.BlockingConnection) -> bool:
        assert threading.current_thread() is threading.main_thread()
        if rng.random() < 0.1:
            with suppress(BlockingIOError):
                self._sock.recv(rng.randrange(1, 30))
            raise KeyboardInterrupt
        return read(self)

    for number in range(5):
        etcd.put(f"k{number}", str(number))
    monkeypatch.setattr(blocking.BlockingConnection, "_read", interrupted_read)
    outcomes = set()
    for number in range(100):
        try:
            outcomes.add(etcd.get(f"k{number % 5}") == str(number % 5))
        except KeyboardInterrupt:
            outcomes.add(None)
    assert outcomes == {True, None}
