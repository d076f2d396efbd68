"""Stream responses that are given in parts, on each transport of the gateway."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from unittest.mock import Mock

import pytest
from wsproto.events import TextMessage

from kvorum.proto.rpc_pb2 import WatchResponse
from kvorum.rpc.gateway import encode
from tests.support.waiting import async_wait_until
from tests.unit.rpc.gateway import test_gateway_http2, test_gateway_websocket
from tests.unit.rpc.gateway_client import WATCH, GatewayServer, line, serve

NextLine = Callable[[], Awaitable[object]]
PART = WatchResponse(events=[{"kv": {"key": bytes(90)}}] * 100).SerializeToString()


async def http1(server: GatewayServer) -> NextLine:
    client = await server.connect()
    client.post(WATCH, test_gateway_http2.CREATE)
    await client.answer_head()

    async def next_line() -> object:
        return line(await client.answer_chunk())

    return next_line


async def http2(server: GatewayServer) -> NextLine:
    connected = await server.connect()
    client, buffer = test_gateway_http2.Client(connected.reader, connected.writer), bytearray()
    stream = client.open(WATCH, test_gateway_http2.CREATE)

    async def next_line() -> object:
        while b"\n" not in buffer:
            buffer.extend(await client.data(stream))
        first, _, buffer[:] = buffer.partition(b"\n")
        return json.loads(first)

    return next_line


async def websocket(server: GatewayServer) -> NextLine:
    socket = await test_gateway_websocket.opened(server, WATCH)
    socket.send(TextMessage(test_gateway_websocket.CREATE))
    return socket.line


@pytest.mark.parametrize("count", [1, 20])
@pytest.mark.parametrize("connect", [http1, http2, websocket])
async def test_parts_become_one_line_and_keep_their_order(
    connect: Callable[[GatewayServer], Awaitable[NextLine]], count: int
) -> None:
    async with serve() as server:
        next_line = await connect(server)
        await next_line()
        (watching,) = server.methods.watches
        assert not watching.call.send_parts([PART] * count)
        assert not watching.send(watch_id=5)
        whole = encode.to_json(WatchResponse.FromString(PART * count))
        assert await next_line() == {"result": json.loads(whole)}
        assert await next_line() == {"result": {"watch_id": "5"}}
        await async_wait_until(lambda: watching.writables)


async def test_conversions_share_one_step_per_iteration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encode, "STEP_S", -1.0)
    runs = Mock(wraps=encode._runs)
    monkeypatch.setattr(encode, "_runs", runs)
    both = asyncio.gather(*(encode.to_json_in_steps(WatchResponse, [PART] * 10) for _ in range(2)))
    while not both.done():
        runs.reset_mock()
        await asyncio.sleep(0)
        assert runs.call_count <= 1
    whole = encode.to_json(WatchResponse.FromString(PART * 10))
    assert [b"".join(chunks) for chunks in await both] == [whole] * 2
