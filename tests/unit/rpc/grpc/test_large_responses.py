"""An answer in parts leaves at the pace of its client, and its memory is given back in any case."""

import asyncio
from types import SimpleNamespace

import pytest

from kvorum.http2.errors import ErrorCode
from kvorum.http2.frames import DATA, frame
from kvorum.mvcc.response_body import Chunks, ResponseBody, Rows
from kvorum.mvcc.revision import PUT_ROW_BYTES
from kvorum.rpc.grpc import large_responses
from kvorum.server.scheduling.long_response import LongResponse
from tests.support.mvcc.stores import open_client
from tests.support.rpc.peer import LATER, STREAM, H2Client, grpc_frame, messages_in
from tests.support.waiting import async_wait_until

PART_BYTES = 100_000
PARTS = [bytes([number]) * PART_BYTES for number in range(60)]
SIZE = PART_BYTES * len(PARTS)


class Asked:
    """A client that has asked and is being answered."""

    def __init__(self, *, reads: bool) -> None:
        self.held_bytes = SIZE
        self.others_wait = False
        self.reasons = []
        self.client = H2Client()
        self.client.reads = reads
        self.stream = self.client.open(LATER)
        self.client.send(self.stream, end=True)
        self.client.exchange()

    def resolve(self, parts: list[bytes], rows=None, store=None) -> None:
        chunks = Chunks(parts, 1, rows or {}, 1)
        body = ResponseBody(store or SimpleNamespace(reloads=0), b"", chunks)
        response = LongResponse(body, self._freed, lambda: self.others_wait, self.reasons.append)
        self.client.server.methods.futures.pop().set_result(response)

    async def answer(self, parts: list[bytes] = PARTS) -> None:
        self.resolve(parts)
        await asyncio.sleep(0)
        self.client.exchange()

    def _freed(self) -> None:
        self.held_bytes = 0


async def test_reading_client_gets_whole_response() -> None:
    asked = Asked(reads=True)
    await asked.answer()
    response = asked.client.responses[asked.stream]
    assert response.body == grpc_frame(b"".join(PARTS))
    assert (response.status[0], response.ended) == ("0", True)
    assert asked.held_bytes == 0
    assert not asked.client.server.methods.app.deadlines


@pytest.mark.parametrize("is_replaced", [True, False])
async def test_response_whose_rows_are_gone_is_reset(is_replaced: bool) -> None:
    """After a leader's snapshot, that is no damage."""
    asked = Asked(reads=True)
    with open_client(7, 8) as empty:
        asked.resolve([b"head", b""], {1: Rows(bytes(PUT_ROW_BYTES), 100, False)}, empty.store)
        empty.store.backend.on_damage = (reports := []).append
        if is_replaced:
            empty.put(b"k")
            empty.store.compact(2)
            empty.store.reload(empty.store.backend)
        await async_wait_until(lambda: asked.reasons)
    asked.client.exchange()
    response = asked.client.responses[asked.stream]
    assert (response.reset, response.ended) == (ErrorCode.REFUSED_STREAM, False)
    reason = "was replaced or closed" if is_replaced else "is damaged"
    assert (asked.reasons, bool(reports)) == ([f"the database {reason}"], not is_replaced)
    await async_wait_until(lambda: asked.held_bytes == 0)


async def test_slow_client_has_bounded_buffer() -> None:
    asked = Asked(reads=False)
    await asked.answer()
    connection = asked.client.server.connection
    assert 0 < connection.unsent_bytes <= large_responses.UNSENT_BYTES_MAX + PART_BYTES
    assert asked.held_bytes == SIZE
    asked.client.h2.increment_flow_control_window(SIZE * 2)
    asked.client.h2.increment_flow_control_window(SIZE * 2, asked.stream)
    asked.client.exchange()
    assert asked.client.responses[asked.stream].body == grpc_frame(b"".join(PARTS))
    assert asked.held_bytes == 0


async def test_stalled_client_is_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_responses, "POLL_INTERVAL_S", 0.01)
    asked = Asked(reads=False)
    await asked.answer()
    await async_wait_until(lambda: asked.held_bytes == 0)
    asked.client.exchange()
    assert asked.client.responses[asked.stream].reset == ErrorCode.ENHANCE_YOUR_CALM
    assert asked.client.server.connection.unsent_bytes == 0
    assert asked.reasons == ["the client stopped reading"]


async def test_slow_client_is_reset_when_others_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_responses, "POLL_INTERVAL_S", 0.01)
    asked = Asked(reads=False)
    await asked.answer()

    async def read_slowly(rounds: int) -> None:
        for _ in range(rounds):
            if asked.client.responses[asked.stream].reset is not None:
                return
            asked.client.h2.increment_flow_control_window(PART_BYTES)
            asked.client.h2.increment_flow_control_window(PART_BYTES, asked.stream)
            asked.client.exchange()
            await asyncio.sleep(0.005)

    await read_slowly(30)
    assert asked.held_bytes == SIZE, "nobody else wants the memory"
    asked.others_wait = True
    await read_slowly(300)
    assert asked.held_bytes == 0


async def test_client_that_waits_for_the_member_is_not_slow() -> None:
    asked = Asked(reads=False)
    await asked.answer()
    asked.others_wait = True
    connection = asked.client.server.connection
    stream = connection.streams[asked.stream]
    stream.window, connection.awaits_turn = 1, True
    for _ in range(3):
        stream.receiver.expired()
    assert not asked.reasons
    stream.window = 0
    stream.receiver.expired()
    assert asked.reasons


async def test_response_of_a_call_that_was_just_cancelled_is_released() -> None:
    asked = Asked(reads=True)
    asked.resolve(PARTS)
    asked.client.server.connection.lost()
    await asyncio.sleep(0)
    assert asked.held_bytes == 0


async def test_empty_parts_are_not_sent_as_data_frames() -> None:
    """Node.js and Envoy close a connection that has runs of them."""
    asked = Asked(reads=True)
    connection = asked.client.server.connection
    asked.resolve([b"head", *[b""] * 20, b"tail", b""])
    await asyncio.sleep(0)
    assert frame(DATA, 0, asked.stream, b"") not in b"".join(connection.output)
    asked.client.exchange()
    assert asked.client.responses[asked.stream].body == grpc_frame(b"headtail")


async def test_disconnect_releases_memory() -> None:
    asked = Asked(reads=False)
    await asked.answer()
    asked.client.h2.reset_stream(asked.stream)
    asked.client.exchange()
    assert asked.held_bytes == 0
    lost = Asked(reads=False)
    await lost.answer()
    lost.client.server.connection.lost()
    assert lost.held_bytes == 0


async def test_response_holds_its_read_memory_until_flow_control_lets_it_be_sent() -> None:
    asked = Asked(reads=False)
    asked.held_bytes = 2 * PART_BYTES
    await asked.answer(PARTS[:2])
    assert asked.held_bytes == 2 * PART_BYTES
    asked.client.h2.increment_flow_control_window(SIZE)
    asked.client.h2.increment_flow_control_window(SIZE, asked.stream)
    asked.client.exchange()
    assert (asked.client.responses[asked.stream].status[0], asked.held_bytes) == ("0", 0)


@pytest.mark.slow
async def test_stream_message_in_parts_is_one_message_and_is_not_copied() -> None:
    client = H2Client()
    client.reads = False
    stream = client.open(STREAM)
    client.exchange()
    call = client.server.methods.calls[0].call
    assert not call.send_parts([b"head", *map(memoryview, PARTS)])
    call.send(grpc_frame(b"next"))
    assert client.server.connection.streams[stream].pending._chunks[-1].obj is PARTS[-1]
    client.exchange()
    client.reads = True
    client.h2.acknowledge_received_data(len(client.responses[stream].body), stream)
    client.exchange()
    assert messages_in(client.responses[stream].body) == [b"head" + b"".join(PARTS), b"next"]
