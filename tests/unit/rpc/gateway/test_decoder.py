"""Large JSON bodies: the event loop does bounded work per turn, and the results do not change."""

import asyncio
import base64
import json
import random
import signal
import sys
from collections.abc import Awaitable
from types import FrameType
from typing import Any

import pytest
from wsproto.events import TextMessage

from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.proto.versions import Version
from kvorum.rpc.gateway import decoder, stream, values
from kvorum.rpc.gateway.values import ValueReader
from kvorum.rpc.http.http1 import WAITING_BYTES_MAX
from tests.support.seeds import seeds
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.rpc.gateway.test_gateway_websocket import opened
from tests.unit.rpc.gateway_client import (
    KEEP_ALIVE,
    RANGE,
    SIZE_MAX,
    SNAPSHOT,
    WATCH,
    serve,
)

V3_5, V3_6 = Version(3, 5, 1), Version(3, 6, 0)
MAX_CALLS_PER_TURN = 60_000
BAD_FILTERS = '{"create_request":{"filters":[' + "0," * 90_000 + "{}]}}"


async def in_short_turns[T](work: Awaitable[T]) -> T:
    """Await `work`, and check how many functions are called in one turn of the event loop."""
    turn, calls = asyncio.BaseEventLoop._run_once.__code__, [0]

    def count(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code is turn:
            calls.append(0)
        calls[-1] += event in {"call", "c_call"}

    sys.setprofile(count)
    try:
        result = await work
    finally:
        sys.setprofile(None)
    assert max(calls) < MAX_CALLS_PER_TURN
    return result


@pytest.mark.extended
@pytest.mark.parametrize(
    ("version", "path", "body", "status"),
    [
        (V3_5, RANGE, '{"key":[' + "1," * 90_000 + "{}]}", 400),
        (V3_6, RANGE, "{" + '"":0,' * 39_000 + '"limit":{}}', 400),
        (V3_6, WATCH, BAD_FILTERS, 500),
        (V3_5, SNAPSHOT, "[" + "[]," * 60_000 + "0]", 400),
    ],
    ids=["unary 3.5", "unary 3.6", "client stream", "server stream"],
)
async def test_large_invalid_body_is_rejected_in_bounded_steps(
    version: Version, path: str, body: str, status: int
) -> None:
    async with serve(version) as server:
        client = await server.connect()
        assert (await in_short_turns(client.ask(path, body)))[0] == status
        assert server.gateway.budget.held_bytes == 0


async def test_one_byte_chunks_are_read_in_bounded_steps(server) -> None:
    client = await server.connect()
    client.head(RANGE, "transfer-encoding: chunked")
    client.send(b"1\r\n \r\n" * 5_000 + b"1\r\nx\r\n0\r\n\r\n")
    assert (await in_short_turns(client.answer()))[0] == 400


@pytest.mark.slow
async def test_websocket_is_read_in_bounded_steps() -> None:
    async with serve(V3_6) as server:
        socket = await opened(server, WATCH)
        socket.writer.write(b"\x81\x80\0\0\0\0" * 5_000)  # empty text messages
        socket.send(TextMessage(BAD_FILTERS))
        assert "invalid value for enum" in str(await in_short_turns(socket.line()))


@pytest.mark.slow
async def test_small_and_large_messages_of_a_stream_keep_their_order(server) -> None:
    padding = '"' + "x" * decoder.MAX_INLINE_BYTES + '"'
    ids = range(1, 3001)
    body = "".join(f'{{"ID":{n},"x":{0 if n % 200 else padding}}}' for n in ids)
    assert len(body) > 4 * SIZE_MAX  # more than one message may have
    client = await server.connect()
    _, answer = await in_short_turns(client.ask(KEEP_ALIVE, body))
    assert [int(json.loads(line)["result"]["ID"]) for line in answer.splitlines()] == list(ids)


@pytest.mark.slow
@pytest.mark.parametrize("version", [V3_5, V3_6])
async def test_worker_decodes_like_event_loop(
    version: Version, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = base64.b64encode(b"k" * (SIZE_MAX + 1)).decode()
    samples = [
        b'"a2V5"',
        b'"\xff"',
        b"7",
        b'"7"',
        b"null",
        b"[1]",
        b"{}",
        b"x",
        b'"%b"' % large.encode(),
    ]
    async with serve(version) as server:
        for seed in seeds(40):
            rng = random.Random(seed)
            path, names = rng.choice([(RANGE, [b"key", b"limit"]), (KEEP_ALIVE, [b"ID", b"x"])])
            body = b'{"%b":%b}' % (rng.choice(names), rng.choice(samples))
            answers = []
            for inline_bytes in (-1, 10 * SIZE_MAX):
                monkeypatch.setattr(decoder, "MAX_INLINE_BYTES", inline_bytes)
                client = await server.connect()
                answers.append(await client.ask(path, body))
                client.writer.close()
            assert answers[0] == answers[1]


@pytest.mark.slow
async def test_worker_that_dies_or_is_idle_is_replaced(
    monkeypatch: pytest.MonkeyPatch, server
) -> None:
    body = '{"key":"a2V5"}' + " " * decoder.MAX_INLINE_BYTES
    client = await server.connect()
    workers: Any = server.gateway.decoder
    assert (await client.ask(RANGE, body))[0] == 200
    workers._worker._process.kill()
    await async_wait_until(lambda: not workers._worker.is_usable)
    monkeypatch.setattr(decoder, "WORKER_IDLE_S", 0)
    assert (await client.ask(RANGE, body))[0] == 200
    await async_wait_until(lambda: workers._worker._process.poll() is not None)
    assert (await client.ask(RANGE, body))[0] == 200


@pytest.mark.slow
async def test_worker_outlives_cancelled_callers_unless_it_hangs(
    monkeypatch: pytest.MonkeyPatch, server
) -> None:
    workers: Any = server.gateway.decoder

    async def worker_that_decodes() -> Any:
        raw = await asyncio.wait_for(workers.decode_later(RangeRequest, b'{"limit":1}'), TIMEOUT_S)
        assert RangeRequest.FromString(raw).limit == 1
        return workers._worker._process

    async def give_up() -> None:
        task = workers.decode_later(RangeRequest, b'{"limit":2}')
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])

    first = await worker_that_decodes()
    first.send_signal(signal.SIGSTOP)
    for _ in range(3):
        await give_up()
    first.send_signal(signal.SIGCONT)
    assert await worker_that_decodes() is first

    async def already_done(work):
        """Like `to_thread` on a busy machine: the thread ends first, so the loop gets no turn."""
        return work()

    monkeypatch.setattr(asyncio, "to_thread", already_done)
    monkeypatch.setattr(decoder, "WORKER_IDLE_S", 0)
    first.send_signal(signal.SIGSTOP)
    await give_up()
    assert await worker_that_decodes() is not first


async def test_stream_that_yields_after_every_message_answers_all(
    monkeypatch: pytest.MonkeyPatch, server
) -> None:
    monkeypatch.setattr(stream, "STEP_S", -1)
    socket = await opened(server, KEEP_ALIVE)
    for number in range(1, 50):
        socket.send(TextMessage(f'{{"ID":{number}}}{{"ID":{number}}}'))
    for number in range(2, 100):
        assert await socket.line() == {"result": {"ID": str(number // 2), "TTL": "60"}}


def test_values_do_not_depend_on_scan_size(monkeypatch: pytest.MonkeyPatch) -> None:
    def split(body: bytes, scan_bytes: int) -> list[bytes]:
        monkeypatch.setattr(values, "SCAN_BYTES", scan_bytes)
        reader, found = ValueReader(1000), []
        reader.feed(body)
        while (text := reader.take(ended=True)) is not None or reader.is_behind:
            found += [] if text is None else [text]
        return found

    for seed in seeds(300):
        rng = random.Random(seed)
        body = bytes(rng.choices(b'{}[]""\\  1a,', k=40))
        assert split(body, rng.randint(2, 9)) == split(body, 1000)


@pytest.mark.parametrize("version", [V3_5, V3_6])
@pytest.mark.parametrize("body", ['{"limit":%s}', '{"x":%s,"key":1}', '{"limit":"%s"}'])
async def test_number_of_5000_digits_is_bad_request(version: Version, body: str) -> None:
    async with serve(version) as server:
        status, answer = await (await server.connect()).ask(RANGE, body % ("9" * 5000))
        assert (status, json.loads(answer)["code"]) == (400, 3)


async def test_large_request_right_after_response_is_served(
    monkeypatch: pytest.MonkeyPatch, server
) -> None:
    monkeypatch.setattr(stream, "monotonic_s", lambda: 0.0)  # the first is answered at once
    client = await server.connect()
    assert (await client.ask(RANGE, "{}"))[0] == 200
    (connection,) = server.listener.connections
    head = f"POST {KEEP_ALIVE} HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n"
    for padding in (0, WAITING_BYTES_MAX):  # in one turn of the loop
        body = '{"ID":1}' + " " * padding
        connection.data_received((head % len(body) + body).encode())
    assert [(await client.answer())[0] for _ in range(2)] == [200, 200]
