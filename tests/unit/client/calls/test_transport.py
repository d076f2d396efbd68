"""The client's HTTP/2 and gRPC, against the `h2` library and against malformed frames."""

import asyncio
import gc
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
from h2.settings import SettingCodes

from kvorum.client import (
    Client,
    ClientClosedError,
    ClientOptions,
    ConnectionLostError,
    DeadlineExceededError,
)
from kvorum.client.calls import connection
from kvorum.client.calls.transport import Transport
from kvorum.errors import Code, StatusError, WireError
from kvorum.http2 import client as http2_client
from kvorum.http2 import frames
from kvorum.http2.client import BANDWIDTH_PING
from kvorum.http2.frames import U32, frame
from kvorum.http2.hpack import literal
from kvorum.proto.rpc_pb2 import PutRequest
from tests.support.seeds import seeds
from tests.support.waiting import async_wait_until
from tests.unit.client.calls.h2_server import ECHO, HEADERS, EchoServer, Peer
from tests.unit.client.conftest import Clock

WAIT_S = 60.0
MIB = 1 << 20


@asynccontextmanager
async def connected(server: EchoServer, **options: Any) -> AsyncIterator[Transport]:
    async with (
        server.serving(),
        Client(server.endpoint, options=ClientOptions(**options)) as client,
    ):
        yield client.transport


async def echo(transport: Transport, value: bytes = b"v", timeout_s: float | None = WAIT_S) -> None:
    response = await transport.unary(ECHO, PutRequest(value=value), timeout_s=timeout_s)
    assert response.value == value


async def test_random_calls_obey_random_settings() -> None:
    for seed in seeds(4):
        rng = random.Random(seed)
        settings = {
            SettingCodes.MAX_CONCURRENT_STREAMS: rng.choice((1, 3, 100)),
            SettingCodes.INITIAL_WINDOW_SIZE: rng.choice((2_000, 65_535, MIB)),
            SettingCodes.HEADER_TABLE_SIZE: rng.choice((0, 4096)),
        }
        server = EchoServer(rng, settings)
        async with connected(server) as transport:
            sizes = rng.choices((0, 9, 16_375, 16_376, 70_000), k=25)
            calls = [asyncio.create_task(echo(transport, rng.randbytes(size))) for size in sizes]
            cancelled = rng.sample(calls, 8)
            for call in cancelled:
                await asyncio.sleep(0)
                call.cancel()
            await asyncio.gather(*(call for call in calls if call not in cancelled))
            await asyncio.wait(cancelled)
            await echo(transport)
            await async_wait_until(lambda s=server: s.peers[0].h2.open_inbound_streams == 0)
            assert len(server.peers) == 1


async def test_response_larger_than_both_windows_arrives() -> None:
    async with connected(EchoServer(), send_bytes_max=32 * MIB) as transport:
        await echo(transport, bytes(frames.CONNECTION_WINDOW + MIB))


async def test_unread_stream_stalls_only_itself() -> None:
    server, window = EchoServer(), connection.LIMITS.stream_window
    async with connected(server) as transport:
        stream = await transport.open_stream(ECHO)
        values = [bytes([number]) * MIB for number in range(7)]
        for value in values:
            await stream.send(PutRequest(value=value))
        await async_wait_until(lambda: server.peers[0].sent_bytes > 0.9 * window)
        await echo(transport)
        assert server.peers[0].sent_bytes <= window + 100
        assert [(await stream.receive()).value for _ in values] == values


def go_away(peer: Peer, last_id: int) -> None:
    """Bypass `h2`, which would not serve the earlier streams afterwards."""
    peer.transport.write(frame(frames.GOAWAY, 0, 0, U32.pack(last_id) + U32.pack(0)))


@pytest.mark.parametrize("how", ["GOAWAY", "REFUSED_STREAM"])
async def test_unprocessed_write_is_retried(how: str) -> None:
    def refuse_second(peer: Peer, stream_id: int) -> bool:
        if len(server.requests) != 2:
            return False
        go_away(peer, 1) if how == "GOAWAY" else peer.h2.reset_stream(stream_id, 7)
        return True

    server = EchoServer(intercept=refuse_second)
    async with connected(server) as transport:
        stream = await transport.open_stream(ECHO)
        await echo(transport)
        assert (len(server.requests), len(server.peers)) == (3, 2 if how == "GOAWAY" else 1)
        await stream.send(PutRequest(value=b"still open"))
        assert (await stream.receive()).value == b"still open"
        stream.cancel()
        if how == "GOAWAY":
            await server.peers[0].closed


@pytest.mark.parametrize("how", ["reset", "disconnect", "GOAWAY after it", "no status"])
async def test_possibly_processed_write_is_not_retried(how: str) -> None:
    def fail(peer: Peer, stream_id: int) -> bool:
        if how == "reset":
            peer.h2.reset_stream(stream_id, 2)
        elif how == "no status":
            peer.h2.send_headers(stream_id, HEADERS, end_stream=True)
        else:
            if how != "disconnect":
                go_away(peer, stream_id)
            peer.transport.close()
        return True

    server = EchoServer(intercept=fail)
    async with connected(server) as transport:
        with pytest.raises(ConnectionLostError) as raised:
            await echo(transport)
        assert raised.value.maybe_done
        assert len(server.requests) == 1


@pytest.mark.parametrize(
    ("headers", "code", "text"),
    [
        ([*HEADERS, ("grpc-status", "3"), ("grpc-message", "a%20%C3%A9")], 3, "a é"),
        ([*HEADERS, ("grpc-status", "99")], Code.UNKNOWN, ""),
        ([(":status", "404")], Code.UNIMPLEMENTED, "status code received from server: 404"),
        ([(":status", "200"), ("content-type", "text/html")], Code.UNKNOWN, "text/html"),
    ],
)
async def test_response_headers_map_to_status(
    headers: list[tuple[str, str]], code: int, text: str
) -> None:
    def respond(peer: Peer, stream_id: int) -> bool:
        peer.h2.send_headers(stream_id, headers, end_stream=True)
        return True

    async with connected(EchoServer(intercept=respond)) as transport:
        with pytest.raises(StatusError, match=text or None) as raised:
            await echo(transport)
        assert raised.value.status == code


async def test_deadline_is_sent_and_resets_the_stream(clock: Clock) -> None:
    server = EchoServer()
    async with connected(server) as transport:
        await echo(transport, timeout_s=None)
        server.intercept = lambda *_: True
        call = asyncio.create_task(echo(transport, timeout_s=600))
        await async_wait_until(lambda: len(server.requests) == 2)
        clock.advance(600)
        with pytest.raises(DeadlineExceededError):
            await call
        await async_wait_until(lambda: server.peers[0].h2.open_inbound_streams == 0)
        assert b"grpc-timeout" not in server.requests[0]
        assert 500_000 < int(server.requests[1][b"grpc-timeout"].removesuffix(b"m")) <= 600_000
        assert server.requests[1][b":authority"] == server.endpoint.encode()


@pytest.mark.parametrize("payload", [BANDWIDTH_PING, b"anything"])
async def test_pings_are_answered(payload: bytes) -> None:
    server = EchoServer()
    async with connected(server) as transport:
        await echo(transport)
        peer = server.peers[0]
        for count in (1, 2):
            peer.h2.ping(payload)
            peer.transport.write(peer.h2.data_to_send())
            await async_wait_until(lambda count=count: peer.acks == [payload] * count)


@pytest.mark.parametrize("timeout_s", [600, 0])
async def test_silent_server_fails_the_keepalive(
    monkeypatch: pytest.MonkeyPatch, clock: Clock, timeout_s: float
) -> None:
    monkeypatch.setattr(connection, "monotonic", clock)
    server = EchoServer()
    async with connected(server, keepalive_time_s=1000, keepalive_timeout_s=timeout_s) as transport:
        stream = await transport.open_stream(ECHO)
        for count in (1, 2):
            await echo(transport)
            clock.advance(1000)
            await async_wait_until(lambda count=count: server.peers[0].pings == count)
        await echo(transport)  # its response follows the acknowledgement
        server.peers[0].is_silent = True
        receiving = asyncio.create_task(stream.receive())
        await async_wait_until(lambda: clock.advance(1000) or receiving.done())
        with pytest.raises(ConnectionLostError, match="keepalive ping failed"):
            await receiving


async def test_exhausted_stream_ids_open_a_new_connection() -> None:
    server = EchoServer()
    async with connected(server) as transport:
        await echo(transport)
        (first,) = transport._channels._open
        first.http2._last_stream_id = http2_client.LAST_STREAM_ID - 2
        await echo(transport)
        await echo(transport)
        await server.peers[0].closed
        assert len(server.peers) == 2


async def test_close_ends_calls_and_waiters_and_leaves_no_task() -> None:
    tasks = asyncio.all_tasks()
    server = EchoServer(
        settings={SettingCodes.MAX_CONCURRENT_STREAMS: 1}, intercept=lambda *_: True
    )
    async with connected(server) as transport:
        calls = [asyncio.create_task(echo(transport)) for _ in range(3)]
        await async_wait_until(lambda: server.requests)
        await transport.close()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(error) for error in errors] == [ClientClosedError] * 3
        assert asyncio.all_tasks() == tasks


async def test_client_works_in_further_event_loops_and_disconnects_when_dropped() -> None:
    async with EchoServer().serving() as server:
        transport = Client(server.endpoint).transport
        for _ in range(2):
            await asyncio.to_thread(asyncio.run, echo(transport))
        await asyncio.gather(*(peer.closed for peer in server.peers))
        await echo(transport)
        del transport
        gc.collect()
        await asyncio.wait_for(server.peers[2].closed, WAIT_S)


def damaged_response(rng: random.Random) -> bytes:
    """Return a valid response to the first call, with frames or bytes changed at random."""
    head = b"\x88" + literal(b"content-type", b"application/grpc")
    parts = [
        frame(frames.HEADERS, frames.END_HEADERS, 1, head),
        frame(frames.DATA, 0, 1, b"\0\0\0\0\3\x12\x01v"),
        frame(frames.HEADERS, 5, 1, literal(b"grpc-status", b"0")),
    ]
    for _ in range(rng.randrange(1, 4)):
        at, choice = rng.randrange(len(parts)), rng.randrange(4)
        if choice == 0:
            payload = rng.choice((rng.randbytes, bytes))(rng.choice((0, 1, 4, 5, 6, 8, 40)))
            flags = rng.choice((0, 1, 4, 5, rng.randrange(256)))
            parts.insert(at, frame(rng.randrange(11), flags, rng.choice((0, 1, 1, 2, 3)), payload))
        elif choice == 1:
            parts.insert(at, rng.choice(parts))
        elif choice == 2:
            parts[at] = parts[at][: rng.randrange(len(parts[at]) + 1)]
        elif changed := bytearray(parts[at]):
            changed[rng.randrange(len(changed))] = rng.randrange(256)
            parts[at] = bytes(changed)
    return b"".join(parts)


@pytest.mark.slow
async def test_malformed_frames_fail_the_call_with_a_wire_error() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(frame(frames.SETTINGS, 0, 0, b""))
        with suppress(OSError, asyncio.IncompleteReadError):
            await reader.readuntil(b"\x12\x01v")
            writer.write(damaged_response(rng))
            writer.write_eof()
            await reader.read()
        writer.close()

    crashes: list[Any] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: crashes.append(context))
    outcomes: set[type] = set()
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        endpoint = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        for seed in seeds(300):
            rng = random.Random(seed)
            async with Client(endpoint) as client, asyncio.timeout(WAIT_S):
                try:
                    await client.transport.unary(ECHO, PutRequest(value=b"v"), timeout_s=None)
                    outcomes.add(PutRequest)
                except WireError as error:
                    outcomes.add(type(error))
            assert not crashes
    assert outcomes >= {PutRequest, ConnectionLostError, StatusError}
