"""Clients that are slow to take large responses cost no one else, and get theirs in the end."""

import asyncio
from contextlib import AsyncExitStack, closing, suppress
from urllib.parse import urlsplit

import pytest
from google.protobuf.json_format import MessageToJson
from h2.connection import H2Connection
from h2.events import DataReceived, StreamEnded, StreamReset

from kvorum.client import Client
from kvorum.embed import Member
from kvorum.errors import CompactedError
from kvorum.mvcc import long_reads
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse
from kvorum.rpc.gateway.encode import to_json
from kvorum.rpc.grpc import large_responses
from kvorum.server.scheduling import unsent
from tests.support.rpc.peer import grpc_frame
from tests.support.server.members import DEADLINE_S, put_nowait
from tests.support.waiting import async_wait_until
from tests.unit.embed.test_member_range_stream import config_of
from tests.unit.server.scheduling.test_long_reads import budget

KEYS = 1200
BUDGET_BYTES = 2_000_000
"""Five lists."""
SPAN = {"key": b"k", "range_end": b"l"}
LIST = RangeRequest(**SPAN)
REQUESTS = {
    "list": LIST,
    "keys only": RangeRequest(**SPAN, keys_only=True),
    "sorted": RangeRequest(**SPAN, sort_target="MOD", sort_order="DESCEND", min_mod_revision=9),
    "txn": TxnRequest(
        success=[
            {"request_range": SPAN | more}
            for more in ({"revision": 99}, {}, {"limit": 1}, {"key": b"kz"})
        ]
    ),
}


@pytest.fixture
async def member(tmp_path, monkeypatch):
    monkeypatch.setattr(long_reads, "STEP_BYTES", 10_000)
    monkeypatch.setattr(unsent, "STEP_BYTES", 10_000)
    monkeypatch.setattr(large_responses, "UNSENT_BYTES_MAX", 10_000)
    async with Member(config_of(tmp_path)) as member:
        puts = (put_nowait(member.server, b"k%0250d" % n, b"%050d" % n) for n in range(KEYS))
        await asyncio.gather(*puts)
        budget(member.server, BUDGET_BYTES)
        yield member


@pytest.fixture
async def client(member):
    async with Client(member.client_urls) as client:
        yield client


class SlowCall:
    """A call on its own connection, which grants no window until `finish`."""

    def __init__(self, reader, writer, request, as_json):
        self._reader, self._writer, self._h2 = reader, writer, H2Connection()
        self.body, self.has_ended = b"", False
        method = type(request).__name__.removesuffix("Request")
        path, kind = f"/etcdserverpb.KV/{method}", "application/grpc"
        body = grpc_frame(request.SerializeToString())
        if as_json:
            path, kind = f"/v3/kv/{method.lower()}", "application/json"
            body = MessageToJson(request).encode()
        headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path}
        self._h2.initiate_connection()
        self._h2.send_headers(1, [*headers.items(), ("content-type", kind)])
        self._h2.send_data(1, body, end_stream=True)

    async def receive(self):
        self._writer.write(self._h2.data_to_send())
        data = await asyncio.wait_for(self._reader.read(1 << 20), DEADLINE_S)
        assert data
        for event in self._h2.receive_data(data):
            if isinstance(event, StreamReset):
                raise ConnectionResetError
            self.has_ended |= isinstance(event, StreamEnded)
            if isinstance(event, DataReceived):
                self.body += event.data

    async def finish(self):
        for stream in (None, 1):
            self._h2.increment_flow_control_window(1 << 30, stream)
        while not self.has_ended:
            await self.receive()
        return self.body


@pytest.fixture
async def begin(member):
    """Return a function that starts a `SlowCall`, and waits for the start of its response."""
    url = urlsplit(member.client_urls[0])

    async def begin(request, *, as_json=False):
        reader, writer = await asyncio.open_connection(url.hostname, url.port)
        stack.callback(writer.close)
        call = SlowCall(reader, writer, request, as_json)
        while not call.body:
            await call.receive()
        return call

    async with AsyncExitStack() as stack:
        yield begin


async def delete_all_and_compact(client, *, physical):
    deleted = await client.kv.delete(b"k", range_end=b"l")
    await client.kv.compact(deleted.header.revision, physical=physical)


@pytest.mark.extended
@pytest.mark.parametrize("kind", REQUESTS)
async def test_slow_readers_beyond_the_budget_all_get_their_response(member, client, begin, kind):
    reads, store = member.server.reads.long, member.server.state.store
    expected = await (await begin(REQUESTS[kind])).finish()
    calls = [await begin(REQUESTS[kind]) for _ in range(10)]
    assert reads.held_bytes < BUDGET_BYTES / 2 < len(calls) * len(expected) / 3
    await member.server.api.defragment()  # they go on in another file
    await delete_all_and_compact(client, physical=False)
    freeing = asyncio.ensure_future(member.server.api.defragment())  # it waits for the compaction
    for call in calls:
        assert await call.finish() == expected
    await freeing
    assert store.backend.defragmented_rows == KEYS  # the tombstones at the compacted revision
    await async_wait_until(lambda: not (reads.held_bytes or store.pins or store.compactions))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["list", "txn"])
async def test_slow_gateway_readers_stay_within_the_budget(member, client, begin, kind):
    reads, store = member.server.reads.long, member.server.state.store
    message = (await (await begin(REQUESTS[kind])).finish())[5:]
    expected = to_json((TxnResponse if kind == "txn" else RangeResponse).FromString(message))
    calls = [await begin(REQUESTS[kind], as_json=True) for _ in range(5)]
    assert 0 < reads.held_bytes < BUDGET_BYTES / 2
    await delete_all_and_compact(client, physical=False)
    for call in calls:
        assert await call.finish() == expected
    await async_wait_until(lambda: not (reads.held_bytes or store.pins))


async def test_silent_gateway_reader_is_cancelled(member, begin, monkeypatch):
    monkeypatch.setattr(large_responses, "POLL_INTERVAL_S", 0.01)
    reads = member.server.reads.long
    with suppress(ConnectionResetError):
        await begin(LIST, as_json=True)
    await async_wait_until(lambda: reads.refused_total and not reads.held_bytes)


async def test_whole_response_delays_no_compaction_and_then_keeps_its_bytes(member, client, begin):
    expected = await (await begin(LIST)).finish()
    overtaken = await begin(LIST)
    assert not member.server.state.store.pins
    await delete_all_and_compact(client, physical=True)
    await asyncio.gather(*(put_nowait(member.server, b"k%d" % n, bytes(600)) for n in range(KEYS)))
    await begin(LIST)
    assert len(expected) < member.server.reads.long.held_bytes < BUDGET_BYTES / 2
    assert await overtaken.finish() == expected


async def test_response_of_row_keys_survives_a_snapshot_that_has_its_rows(member, begin):
    calls = [await begin(LIST) for _ in range(3)]
    state = member.server.state
    assert len(state.store.pins) == 1
    state.store.reload(state.backend)
    assert len({await call.finish() for call in calls}) == 1


async def test_equal_reads_of_one_connection_stay_within_its_share(member, client, monkeypatch):
    monkeypatch.setattr(long_reads, "HELD_BYTES_MAX", 0)
    monkeypatch.setattr(unsent, "STEP_BYTES", BUDGET_BYTES // 8)
    reads = member.server.reads.long
    futures = [member.server.api.range(LIST).start("slow", streamed=True) for _ in range(10)]
    for future in futures:
        with await asyncio.wait_for(future, DEADLINE_S):
            assert reads.held_bytes < BUDGET_BYTES


async def test_cancelled_http_1_0_response_ends_with_a_reset(member, client, monkeypatch):
    def lose_rows(_):
        raise CompactedError

    monkeypatch.setattr("kvorum.rpc.gateway.large_responses._next_data", lose_rows)
    url, body = urlsplit(member.client_urls[0]), MessageToJson(LIST).encode()
    reader, writer = await asyncio.open_connection(url.hostname, url.port)
    head = b"POST /v3/kv/range HTTP/1.0\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
    writer.write(head % len(body) + body)
    with closing(writer), pytest.raises(ConnectionResetError):
        await asyncio.wait_for(reader.read(), DEADLINE_S)
