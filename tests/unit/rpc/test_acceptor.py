"""How many connections are accepted, and what becomes of the others."""

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import AsyncIterator

import pytest

from kvorum.config.config import Config
from kvorum.http2.frames import PREFACE
from kvorum.logs.logger import NO_LOG
from kvorum.rpc import acceptor as module
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.rpc.listener import Listener, bind
from kvorum.tls.handshakes import Handshake, Secured
from tests.support.exhaustion import no_file_left
from tests.support.server.fakes import Events, recording_log
from tests.support.waiting import TIMEOUT_S, async_wait_until


async def answer(request: HttpRequest) -> HttpResponse:
    return HttpResponse(200, request.target.encode())


class Client:
    """A connection that has asked for something."""

    def __init__(self, port: socket.socket) -> None:
        self.socket = socket.create_connection(port.getsockname())
        self.socket.sendall(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        self.socket.setblocking(False)

    async def is_answered(self) -> bool:
        async with asyncio.timeout(TIMEOUT_S):
            received = await asyncio.get_running_loop().sock_recv(self.socket, 1000)
        return received.startswith(b"HTTP/1.1 200")

    def has_answer(self) -> bool:
        try:
            return bool(self.socket.recv(1, socket.MSG_PEEK))
        except BlockingIOError:
            return False


@contextlib.asynccontextmanager
async def two_ports(connections_max: int) -> AsyncIterator[tuple[list[socket.socket], Events]]:
    """Two listeners that share the number of their connections."""
    log, events = recording_log()
    acceptor = Acceptor(log, connections_max)
    ports = [bind("127.0.0.1", 0) for _ in range(2)]
    listeners = [
        Listener([port], answer, None, config=Config(), acceptor=acceptor, log=log)
        for port in ports
    ]
    for listener in listeners:
        await listener.start()
    yield ports, events
    for listener in listeners:
        await listener.stop()
        assert not listener.connections


async def test_connections_over_limit_are_queued() -> None:
    async with two_ports(connections_max=3) as (ports, events):
        served = [Client(ports[0]), Client(ports[1]), Client(ports[0])]
        for client in served:
            assert await client.is_answered()
        assert not events.messages
        waiting = [Client(ports[1]), Client(ports[0])]
        await async_wait_until(lambda: events.messages)
        assert "new connections are queued" in events.messages[0]
        assert not any(client.has_answer() for client in waiting)
        for leaving in served[:2]:
            leaving.socket.close()
        for client in waiting:
            assert await client.is_answered()
        assert len(events.messages) == 1, "it is told once a minute"
        for client in (served[2], *waiting):
            client.socket.close()


async def test_accept_retries_after_descriptor_exhaustion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "RETRY_S", 0.2)
    monkeypatch.setattr(module, "WARNING_S", 0.0)  # each attempt is told
    async with two_ports(connections_max=3) as (ports, events):
        client = Client(ports[0])
        begun_s = time.monotonic()
        with no_file_left():
            await async_wait_until(lambda: len(events.messages) > 1)
            assert time.monotonic() - begun_s >= 0.2
        assert set(events.messages) == {"failed to accept a connection; retrying"}
        assert await client.is_answered()
        client.socket.close()


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"GET / HT",
        b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n",
        b"GET /done HTTP/1.1\r\nhost: a\r\n\r\n",
        PREFACE,
    ],
    ids=["nothing", "partial head", "no body", "answered", "http2"],
)
async def test_idle_connections_are_evicted_but_not_requests_in_flight(sent: bytes) -> None:
    both_arrived = asyncio.Barrier(2)

    async def answer_together(request: HttpRequest) -> HttpResponse:
        if request.target == "/":
            await both_arrived.wait()
        return await answer(request)

    port, acceptor = bind("127.0.0.1", 0), Acceptor(NO_LOG, 3, evicts_idle=True)
    listener = Listener(
        [port], answer_together, None, config=Config(), acceptor=acceptor, log=NO_LOG
    )
    await listener.start()
    first = Client(port)
    await async_wait_until(lambda: both_arrived.n_waiting)
    with first.socket, contextlib.ExitStack() as idle:
        for _ in range(3):
            idle.enter_context(socket.create_connection(port.getsockname())).sendall(sent)
        last = Client(port)
        with last.socket:
            assert await last.is_answered()
            assert await first.is_answered()
    await listener.stop()


def test_eviction_spares_a_hello_that_a_busy_thread_has_not_read() -> None:
    acceptor, (ours, theirs) = Acceptor(NO_LOG, 1, evicts_idle=True), socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        handshake = Handshake(ours, "", None, lambda _: None)
        handshake.until_s -= 1
        acceptor._handshakes[handshake] = ours
        theirs.send(b"\x16")
        acceptor._evict_idle()
        assert handshake in acceptor._handshakes
        ours.recv(1)
        acceptor._evict_idle()
        assert not acceptor._handshakes


async def test_handshake_limit_queues_a_crowd_and_aborts_none_of_it(monkeypatch) -> None:
    has_cpu, advance = threading.Event(), Handshake.advance
    monkeypatch.setattr(Handshake, "advance", lambda one: has_cpu.wait(TIMEOUT_S) and advance(one))
    monkeypatch.setattr(module, "HANDSHAKES_MAX", 3)
    port, plain, acceptor = bind("127.0.0.1", 0), bind("127.0.0.1", 0), Acceptor(NO_LOG)
    secured = {port: Secured(None, allows_plain=True)}
    listener = Listener(
        [port, plain], answer, None, config=Config(), acceptor=acceptor, secured=secured, log=NO_LOG
    )
    crowd = [Client(port) for _ in range(20)]
    await listener.start()
    await async_wait_until(lambda: acceptor._handshakes)
    other = Client(plain)
    with other.socket:
        assert await other.is_answered()
    assert len(acceptor._handshakes) == 3
    has_cpu.set()
    for client in crowd:
        with client.socket:
            assert await client.is_answered()
    await listener.stop()
