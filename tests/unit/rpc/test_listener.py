"""Connections on a socket: HTTP/2 and HTTP/1.1 on one port, keep-alive, back-pressure, the end."""

import asyncio
import contextlib
import gc
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from kvorum.config.config import Config
from kvorum.errors import ConfigError
from kvorum.http2.frames import PREFACE, Limits
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.rpc import listener as module
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.rpc.listener import ClientConnection, Listener, bind
from tests.support.rpc.peer import (
    DATA,
    ECHO,
    GOAWAY,
    HEADERS,
    LATER,
    PING,
    SETTINGS,
    STREAM,
    UPDATE,
    Methods,
    RawClient,
    grpc_frame,
    http2_frame,
    setting,
)
from tests.support.waiting import TIMEOUT_S, async_wait_until

Frame = tuple[int, int, int, bytes]


async def plain(request: HttpRequest) -> HttpResponse:
    if request.path == "/bug":
        raise RuntimeError("bug")
    return HttpResponse(200, f"{request.method} {request.target}".encode())


class Client:
    """Frames over a socket."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.raw = RawClient()  # for its encoder

    async def frame(self) -> Frame:
        async with asyncio.timeout(TIMEOUT_S):
            head = await self.reader.readexactly(9)
            kind, flags, stream = struct.unpack_from(">BBI", head, 3)
            payload = await self.reader.readexactly(int.from_bytes(head[:3], "big"))
            return kind, flags, stream, payload

    async def read_until(self, kind: int) -> Frame:
        while (found := await self.frame())[0] != kind:
            pass
        return found

    async def ends(self) -> None:
        """Read until the server has closed."""
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                await self.frame()

    def send(self, data: bytes) -> None:
        self.writer.write(data)


@asynccontextmanager
async def serving(
    limits: Limits | None = None, **flags: float
) -> AsyncIterator[tuple[Methods, Listener, Callable[[], object]]]:
    methods = Methods()
    sock = bind("127.0.0.1", 0)
    listener = Listener(
        [sock],
        plain,
        methods.app,
        limits=limits,
        config=Config(**flags),  # type: ignore[arg-type]
        log=methods.log,  # type: ignore[arg-type]
    )
    await listener.start()
    clients: list[Client] = []

    async def connect() -> Client:
        clients.append(Client(*await asyncio.open_connection(*sock.getsockname())))
        return clients[-1]

    try:
        yield methods, listener, connect
    finally:
        for client in clients:
            client.writer.transport.abort()
        await listener.stop()
    assert not listener.connections


async def greet(connect: Callable[[], object]) -> Client:
    client: Client = await connect()  # type: ignore[misc]
    client.send(PREFACE + http2_frame(SETTINGS, 0, 0))
    await client.read_until(SETTINGS)
    return client


async def test_every_bdp_ping_is_acknowledged() -> None:
    async with serving() as (_, _, connect):
        client = await greet(connect)
        for stream in (1, 3, 5, 7):
            said = stream.to_bytes(8, "big")
            client.send(client.raw.request(stream, ECHO) + http2_frame(PING, 0, 0, said))
            assert await client.read_until(PING) == (PING, 1, 0, said)


async def test_closed_connection_is_freed() -> None:
    async with serving() as (_, listener, connect):
        client = await greet(connect)
        (place,) = map(id, listener.connections)
        gc.disable()
        try:
            client.writer.close()
            await async_wait_until(
                lambda: (
                    not any(
                        id(one) == place and type(one) is ClientConnection
                        for one in gc.get_objects()
                    )
                )
            )
        finally:
            gc.enable()


async def test_http1_and_http2_share_port() -> None:
    async with serving() as (_, _, connect):
        client = await greet(connect)
        client.send(client.raw.request(1, ECHO, b"echoed"))
        assert (await client.read_until(DATA))[3] == grpc_frame(b"echoed")
        other: Client = await connect()  # type: ignore[misc]
        other.send(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        async with asyncio.timeout(TIMEOUT_S):
            assert (await other.reader.readline()).startswith(b"HTTP/1.1 200")


async def test_preface_may_arrive_bytewise() -> None:
    async with serving() as (_, _, connect):
        client: Client = await connect()  # type: ignore[misc]
        for byte in PREFACE + http2_frame(SETTINGS, 0, 0):
            client.send(bytes((byte,)))
            await client.writer.drain()
            await asyncio.sleep(0)
        assert (await client.frame())[0] == SETTINGS


async def test_plain_request_may_come_by_http2() -> None:
    async with serving() as (methods, _, connect):
        client = await greet(connect)
        for stream, path, status in ((1, "/version", 200), (3, "/bug", 500), (5, "/a", 200)):
            fields = [(":method", "GET"), (":scheme", "http"), (":path", path)]
            client.send(http2_frame(HEADERS, 5, stream, client.raw.encoder.encode(fields)))
            block = (await client.read_until(HEADERS))[3]
            assert str(status).encode() in block
            expected = f"GET {path}" if status == 200 else "Internal Server Error\n"
            assert (await client.read_until(DATA))[3] == expected.encode()
            assert (await client.read_until(DATA))[1] == 1
        assert [str(error) for error in methods.log.errors] == ["bug"]


async def test_idle_client_is_pinged_and_dropped() -> None:
    flags = {"grpc_keepalive_interval_s": 0.05, "grpc_keepalive_timeout_s": 0.05}
    async with serving(**flags) as (methods, listener, connect):
        client = await greet(connect)
        client.send(client.raw.open(1, STREAM))
        for _ in range(3):
            ping = await client.read_until(PING)
            client.send(http2_frame(PING, 1, 0, ping[3]))
        assert len(listener.connections) == 1
        await client.ends()
        assert methods.calls[0].closes == 1


async def test_keepalive_timeout_of_zero_drops_no_client() -> None:
    flags = {"grpc_keepalive_interval_s": 1e-9, "grpc_keepalive_timeout_s": 0}
    async with serving(**flags) as (_, listener, connect):
        client = await greet(connect)
        for stream_id in (1, 3, 5):
            client.send(client.raw.request(stream_id, ECHO))
            assert (await client.read_until(DATA))[2] == stream_id
        assert len(listener.connections) == 1


async def test_stop_drains_running_calls() -> None:
    async with serving() as (methods, listener, connect):
        client = await greet(connect)
        client.send(client.raw.request(1, LATER) + client.raw.open(3, STREAM))
        await async_wait_until(lambda: bool(methods.futures and methods.calls))
        stopping = asyncio.ensure_future(listener.stop())
        goodbye = await client.read_until(GOAWAY)
        assert goodbye[3] == struct.pack(">II", 3, 0) + b"graceful_stop"
        ended = await client.read_until(HEADERS)
        assert (ended[1], ended[2]) == (5, 3)
        assert b"etcdserver: server stopped" in ended[3]
        assert not stopping.done()
        methods.futures[0].set_result(b"answered")
        assert (await client.read_until(DATA))[3] == grpc_frame(b"answered")
        await client.ends()
        await stopping


async def test_stop_drain_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DRAIN_S_MAX", 0.05)
    async with serving() as (methods, listener, connect):
        client = await greet(connect)
        client.send(client.raw.request(1, LATER))
        await async_wait_until(lambda: bool(methods.futures))
        async with asyncio.timeout(TIMEOUT_S):
            await listener.stop()
        await client.ends()
        assert methods.futures[0].cancelled()


async def test_protocol_error_sends_goaway_and_closes() -> None:
    async with serving() as (_, listener, connect):
        client = await greet(connect)
        client.send(http2_frame(DATA, 0, 0))
        assert (await client.read_until(GOAWAY))[3][4:8] == b"\0\0\0\1"
        await client.ends()
        await async_wait_until(lambda: not listener.connections)


async def test_incomplete_preface_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PREFACE_S_MAX", 0.05)
    async with serving() as (_, _, connect):
        client: Client = await connect()  # type: ignore[misc]
        client.send(PREFACE[:5])
        await client.ends()
        assert client.reader.at_eof()


async def test_unread_socket_pauses_streams() -> None:
    """Windows of 2 GB do not help: the sender is told, and called when the client reads."""
    async with serving(Limits(stream_buffer_bytes=1 << 20)) as (methods, listener, connect):
        client = await greet(connect)
        client.send(http2_frame(SETTINGS, 0, 0, setting(4, 2**31 - 1)))
        client.send(http2_frame(UPDATE, 0, 0, struct.pack(">I", 2**31 - 1 - 65_535)))
        message = grpc_frame(RangeRequest(key=b"k").SerializeToString())
        client.send(client.raw.open(1, STREAM) + http2_frame(DATA, 0, 1, message))
        await async_wait_until(lambda: bool(methods.calls and methods.calls[0].keys))
        call, sent = methods.calls[0].call, 0
        while call.send(grpc_frame(b"x" * 100_000)) or sent < 20 << 20:
            sent += 100_005
            assert sent < 100 << 20
            if sent < 20 << 20:
                await asyncio.sleep(0)
        (connection,) = listener.connections
        assert connection._transport.get_write_buffer_size() < 4 << 20
        assert methods.calls[0].writables == 0
        received = 0
        while received < sent:
            received += len((await client.read_until(DATA))[3])
        assert methods.calls[0].writables == 1


def test_address_in_use_is_rejected() -> None:
    with bind("127.0.0.1", 0) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(
            ConfigError, match=f"listen tcp 127.0.0.1:{port}: bind: address already"
        ):
            bind("127.0.0.1", port)


def test_invalid_port_is_rejected() -> None:
    with pytest.raises(ConfigError, match="listen tcp: address 99999: invalid port"):
        bind("127.0.0.1", 99_999)


def test_ipv6_address_is_shown_in_brackets() -> None:
    try:
        bind("::1", 0).close()
    except ConfigError as error:
        assert "[::1]:0" in str(error)  # noqa: PT017  (a machine without IPv6)
    else:
        assert socket.has_ipv6
