"""The gateway by HTTP/2 with prior knowledge. Stock has it with TLS only."""

import asyncio
import json

import h2.config
import h2.connection
import h2.events
import pytest

from kvorum.errors import StoppedError
from kvorum.rpc.http import on_http2 as plain
from tests.support.waiting import async_wait_until
from tests.unit.rpc.gateway_client import (
    DEADLINE_S,
    FAIL,
    KEEP_ALIVE,
    KEY,
    LATER,
    RANGE,
    WATCH,
    GatewayServer,
)

CREATE = f'{{"create_request":{{"key":"{KEY}"}}}}'.encode()


class Client:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self.writer = reader, writer
        self.h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=True, header_encoding="utf-8")
        )
        self.h2.initiate_connection()
        self.reads = True
        self._events: list[h2.events.Event] = []
        self.flush()

    def flush(self) -> None:
        self.writer.write(self.h2.data_to_send())

    def open(self, path: str, body: bytes = b"", *, end: bool = True) -> int:
        stream: int = self.h2.get_next_available_stream_id()
        head = [(":method", "POST"), (":scheme", "http"), (":authority", "x"), (":path", path)]
        self.h2.send_headers(stream, [*head, ("authorization", "secret")])
        self.send(stream, body, end=end)
        return stream

    def send(self, stream: int, data: bytes, *, end: bool = False) -> None:
        self.h2.send_data(stream, data, end_stream=end)
        self.flush()

    async def event(self, stream: int, kind: type[h2.events.Event]) -> h2.events.Event:
        """The next event of a kind on a stream."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                for at, event in enumerate(self._events):
                    if isinstance(event, kind) and getattr(event, "stream_id", None) == stream:
                        return self._events.pop(at)
                await self.receive()

    async def receive(self) -> None:
        """Take what the server sends next."""
        async with asyncio.timeout(DEADLINE_S):
            data = await self._reader.read(65536)
        assert data, "the connection ended"
        for event in self.h2.receive_data(data):
            self._events.append(event)
            if self.reads and isinstance(event, h2.events.DataReceived):
                size = event.flow_controlled_length or 0
                self.h2.acknowledge_received_data(size, event.stream_id or 0)
        self.flush()

    async def status(self, stream: int) -> int:
        event = await self.event(stream, h2.events.ResponseReceived)
        return int(dict(event.headers or [])[":status"])

    async def data(self, stream: int) -> bytes:
        event = await self.event(stream, h2.events.DataReceived)
        return event.data or b""


@pytest.fixture
async def client(server: GatewayServer) -> Client:
    connected = await server.connect()
    return Client(connected.reader, connected.writer)


async def test_unary_requests_are_multiplexed(server: GatewayServer, client: Client) -> None:
    slow = client.open(RANGE, f'{{"key":"{LATER}"}}'.encode())
    good = client.open(RANGE, f'{{"key":"{KEY}"}}'.encode())
    bad = client.open(RANGE, f'{{"key":"{FAIL}"}}'.encode())
    assert await client.status(good) == 200
    assert await client.data(good) == b'{"kvs":[{"key":"a2V5"}],"count":"1"}'
    assert await client.status(bad) == 400
    assert json.loads(await client.data(bad))["code"] == 3
    server.methods.futures[0].set_result(b"")
    assert await client.status(slow) == 200
    assert await client.data(slow) == b"{}"


async def test_stream_is_full_duplex(client: Client) -> None:
    stream = client.open(KEEP_ALIVE, b'{"ID":1}', end=False)
    assert await client.status(stream) == 200
    assert json.loads(await client.data(stream))["result"]["ID"] == "1"
    client.send(stream, b'{"ID":2}', end=True)
    assert json.loads(await client.data(stream))["result"]["ID"] == "2"
    await client.event(stream, h2.events.StreamEnded)


async def test_reset_cancels_call(server: GatewayServer, client: Client) -> None:
    stream = client.open(WATCH, CREATE)
    assert await client.status(stream) == 200
    assert server.methods.metadata[0][b"authorization"] == b"secret"
    client.h2.reset_stream(stream)
    client.flush()
    await async_wait_until(lambda: server.methods.watches[0].closes == 1)
    assert not server.methods.app.open_calls


async def test_slow_client_pauses_stream(server: GatewayServer, client: Client) -> None:
    stream = client.open(WATCH, CREATE)
    assert await client.status(stream) == 200
    client.reads = False
    (watching,) = server.methods.watches
    sent = 0
    while watching.send(cancel_reason="x" * 100_000):
        sent += 1
        assert sent < 500, "it is never enough"
    assert not watching.call.has_room(1000)
    client.h2.increment_flow_control_window(2**30)
    client.h2.increment_flow_control_window(2**30, stream)
    client.flush()
    await async_wait_until(lambda: watching.writables == 1)


async def test_missing_body_times_out(
    server: GatewayServer, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plain, "REQUEST_S_MAX", 0.1)
    stream = client.open(RANGE, b"{", end=False)
    await client.event(stream, h2.events.StreamReset)
    assert server.gateway.budget.held_bytes == 0


async def test_server_stop_ends_stream(server: GatewayServer, client: Client) -> None:
    stream = client.open(WATCH, CREATE)
    assert await client.status(stream) == 200
    await client.data(stream)
    server.methods.app.finish_all(StoppedError())
    failure = json.loads(await client.data(stream))["error"]
    assert failure["message"] == "etcdserver: server stopped"
    await client.event(stream, h2.events.StreamEnded)


@pytest.mark.slow
async def test_large_messages_replenish_stream_window(client: Client) -> None:
    count = 40  # more than the stream's window
    body = b"".join(b'{"ID":%d,"x":"%b"}' % (n + 1, b"x" * 100_000) for n in range(count))
    stream = client.open(KEEP_ALIVE, end=False)
    answers = b""
    while body:
        size = min(client.h2.local_flow_control_window(stream), client.h2.max_outbound_frame_size)
        if size:
            client.send(stream, body[:size])
            body = body[size:]
        else:
            await client.receive()
    while answers.count(b"\n") < count:
        answers += await client.data(stream)
    ids = [int(json.loads(line)["result"]["ID"]) for line in answers.splitlines()]
    assert ids == list(range(1, count + 1))
