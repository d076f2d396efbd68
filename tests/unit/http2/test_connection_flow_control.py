"""Flow control in both directions, and backpressure."""

import asyncio
import random

from kvorum.errors import AnswerDroppedError, Code
from kvorum.http2.errors import ErrorCode
from kvorum.http2.frames import Limits
from kvorum.http2.streams import Pending
from kvorum.proto.rpc_pb2 import RangeRequest
from tests.support.rpc.peer import (
    DATA,
    ECHO,
    HEADERS,
    LATER,
    RST,
    SETTINGS,
    SIZED,
    STREAM,
    UPDATE,
    H2Client,
    RawClient,
    grpc_frame,
    http2_frame,
    messages_in,
    setting,
    u32,
)
from tests.support.seeds import seeds


def sized(client: RawClient, stream: int, size: int) -> bytes:
    message = RangeRequest(limit=size).SerializeToString()
    return client.open(stream, SIZED) + http2_frame(DATA, 1, stream, grpc_frame(message))


def data_bytes(frames: list[tuple[int, int, int, bytes]], stream: int | None = None) -> int:
    return sum(
        len(payload) for kind, _, of, payload in frames if kind == DATA and stream in {None, of}
    )


def with_window(size: int, limits: Limits | None = None) -> RawClient:
    client = RawClient(limits)
    client.receive(http2_frame(SETTINGS, 0, 0, setting(4, size)))
    return client


def test_response_waits_for_the_streams_window() -> None:
    client = with_window(10)
    found = client.receive(sized(client, 1, 20))
    assert {kind for kind, *_ in found} == {HEADERS, DATA}
    assert data_bytes(found) == 10
    found = client.receive(http2_frame(UPDATE, 0, 1, u32(10)))
    assert (len(found), data_bytes(found)) == (1, 10)
    found = client.receive(http2_frame(UPDATE, 0, 1, u32(10)))
    assert [kind for kind, *_ in found] == [DATA, HEADERS]
    assert data_bytes(found) == 5
    assert not client.server.connection.unsent_bytes


def test_response_waits_for_the_connections_window() -> None:
    client = with_window(1 << 20)
    found = client.receive(sized(client, 1, 100_000))
    assert data_bytes(found) == 65_535
    assert data_bytes(client.receive(http2_frame(UPDATE, 0, 0, u32(1000)))) == 1000
    found = client.receive(http2_frame(UPDATE, 0, 0, u32(1 << 20)))
    assert data_bytes(found) == 100_005 - 66_535
    assert found[-1][:2] == (HEADERS, 5)


def test_streams_share_connection_window() -> None:
    client = with_window(1 << 24)
    client.receive(sized(client, 1, 1 << 20) + sized(client, 3, 1 << 20))
    served = set()
    for _ in range(4):
        found = client.receive(http2_frame(UPDATE, 0, 0, u32(50_000)))
        served |= {stream for kind, _, stream, _ in found if kind == DATA}
    assert served == {1, 3}


def test_window_may_be_made_negative_by_settings() -> None:
    """6.9.2: then nothing is sent until updates have brought it above 0."""
    client = with_window(100)
    assert data_bytes(client.receive(sized(client, 1, 300))) == 100
    client.receive(http2_frame(SETTINGS, 0, 0, setting(4, 0)))
    assert client.server.connection.streams[1].window == -100
    assert data_bytes(client.receive(http2_frame(UPDATE, 0, 1, u32(100)))) == 0
    assert data_bytes(client.receive(http2_frame(UPDATE, 0, 1, u32(7)))) == 7
    assert data_bytes(client.receive(http2_frame(SETTINGS, 0, 0, setting(4, 10)))) == 10


def test_only_the_last_of_many_window_settings_counts() -> None:
    client = RawClient()
    client.receive(http2_frame(SETTINGS, 0, 0, setting(4, 9) + setting(4, 10)))
    assert data_bytes(client.receive(sized(client, 1, 300))) == 10


def test_settings_may_not_overflow_a_window() -> None:
    client = RawClient()
    client.receive(http2_frame(SETTINGS, 0, 0, setting(4, 0)) + client.open(1, STREAM))
    client.receive(http2_frame(UPDATE, 0, 1, u32(2**31 - 1)))
    data = http2_frame(SETTINGS, 0, 0, setting(4, 1))
    assert client.goaway(data) == ErrorCode.FLOW_CONTROL_ERROR


def test_window_is_renewed_for_compliant_client() -> None:
    client = H2Client(Limits(stream_window=70_000))
    stream = client.open(STREAM)
    for _ in range(50):
        client.send(stream, key=b"x" * 10_000)  # h2 refuses to send beyond a window
        client.exchange()
    assert len(client.server.methods.calls[0].keys) == 50
    assert messages_in(client.responses[stream].body) == [b"x" * 10_000] * 50


def test_window_violation_stops_client() -> None:
    client = RawClient(Limits(stream_window=50_000, stream_buffer_bytes=1000))
    client.receive(http2_frame(SETTINGS, 0, 0, setting(4, 0)) + client.open(1, STREAM))
    message = grpc_frame(RangeRequest(key=b"x" * 5000).SerializeToString())
    resets: list[tuple[int, int]] = []
    for _ in range(12):
        resets += client.reset(http2_frame(DATA, 0, 1, message))
    assert resets == [(1, ErrorCode.FLOW_CONTROL_ERROR)]
    assert client.server.methods.calls[0].closes == 1
    assert client.server.connection.held_bytes == client.server.connection.unsent_bytes == 0


def test_client_that_never_reads_is_paused() -> None:
    """Its messages wait unread, its window closes; when it reads, all of them are answered."""
    limits = Limits(stream_window=100_000, stream_buffer_bytes=2000)
    client = H2Client(limits, window=0)
    stream, sent = client.open(STREAM), 0
    while client.h2.local_flow_control_window(stream) > 200:
        client.send(stream, key=b"%0100d" % sent)
        client.exchange()
        sent += 1
    handler = client.server.methods.calls[0]
    assert len(handler.keys) * 105 <= 2000 + 210
    assert client.server.connection.held_bytes > 80_000
    client.h2.increment_flow_control_window(1 << 20, stream)
    client.h2.increment_flow_control_window(1 << 20)
    client.exchange()
    assert handler.keys == [b"%0100d" % n for n in range(sent)]
    assert messages_in(client.responses[stream].body) == handler.keys
    assert handler.writables >= 1
    assert client.server.connection.held_bytes == 0
    assert client.h2.local_flow_control_window(stream) > 200
    client.h2.end_stream(stream)
    client.exchange()
    assert handler.halves == 1
    assert client.responses[stream].status == ("0", "")


def test_end_stream_during_backpressure_is_remembered() -> None:
    client = H2Client(Limits(stream_buffer_bytes=100), window=0)
    stream = client.open(STREAM)
    client.send(stream, key=b"x" * 200)
    client.send(stream, key=b"y", end=True)
    client.exchange()
    handler = client.server.methods.calls[0]
    assert (handler.keys, handler.halves) == ([b"x" * 200], 0)
    client.h2.increment_flow_control_window(1000, stream)
    client.exchange()
    assert (handler.keys, handler.halves) == ([b"x" * 200, b"y"], 1)
    assert messages_in(client.responses[stream].body) == handler.keys


def test_large_window_does_not_grow_output_buffer() -> None:
    """Windows of 2 GB and a socket that is not read: the streams are told to wait."""
    client = with_window(2**31 - 1, Limits(output_bytes=100_000, stream_buffer_bytes=100_000))
    client.receive(http2_frame(UPDATE, 0, 0, u32(2**31 - 1 - 65_535)))
    client.receive(client.open(1, STREAM) + http2_frame(DATA, 0, 1, grpc_frame(b"\x0a\x01k")))
    connection = client.server.connection
    stream = connection.streams[1]
    while stream.send(b"x" * 10_000):
        assert connection.unsent_bytes < 200_000
    # Not even when more and more window comes.
    connection.receive(http2_frame(UPDATE, 0, 0, u32(1000)) * 100)
    assert sum(map(len, connection.output)) < 110_000
    assert data_bytes(client.receive(b"")) > 200_000
    assert not stream.is_paused


def congested(limits: Limits) -> RawClient:
    """A client that has taken nothing of the responses on streams 1, 3 and 5."""
    client = with_window(0, limits)
    for stream in (1, 3, 5):
        client.receive(sized(client, stream, 40_000))
    return client


def test_congested_connection_delays_further_calls_until_there_is_room() -> None:
    client = congested(Limits(unsent_bytes=100_000))
    calls = client.server.methods.calls
    for stream in (7, 9, 11):
        assert client.receive(client.request(stream, STREAM, b"%d" % stream)) == []
    client.receive(http2_frame(RST, 0, 9, u32(8)))
    assert not calls
    for stream in (1, 3, 5):
        client.receive(http2_frame(RST, 0, stream, u32(8)))
    assert [(call.keys, call.halves) for call in calls] == [([b"7"], 1), ([b"11"], 1)]
    assert client.server.connection.held_bytes == 0
    client.receive(http2_frame(SETTINGS, 0, 0, setting(4, 1000)))
    assert client.server.connection.unsent_bytes == 0
    assert client.is_well(13)


def test_congested_connection_renews_no_window_until_there_is_room() -> None:
    client = congested(Limits(unsent_bytes=100_000))
    chunk = grpc_frame(RangeRequest(range_end=b"x" * 16_000).SerializeToString())
    for stream in (7, 9, 11):
        data = client.open(stream, STREAM) + http2_frame(DATA, 0, stream, chunk) * 200
        assert client.receive(data) == []
    frames = client.receive(http2_frame(RST, 0, 1, u32(8)))
    assert {stream for kind, _, stream, _ in frames if kind == UPDATE} == {0, 7, 9, 11}
    assert [len(call.keys) for call in client.server.methods.calls] == [200] * 3


def test_congested_connection_refuses_calls_beyond_its_queue_unprocessed() -> None:
    client = congested(Limits(unsent_bytes=100_000, held_bytes=3000))
    data = b"".join(client.request(stream, STREAM) for stream in (7, 9, 11))
    assert client.reset(data) == [(11, ErrorCode.REFUSED_STREAM)]
    client.receive(http2_frame(RST, 0, 1, u32(8)))
    assert len(client.server.methods.calls) == 2


def test_congested_connection_answers_every_call_of_a_random_burst() -> None:
    for seed in seeds(5):
        rng = random.Random(seed)
        client = H2Client(Limits(unsent_bytes=100_000, output_bytes=30_000))
        sizes = {}
        opened = [client.open(SIZED) for _ in range(rng.choice([0, 30]))]  # their data comes late
        for _ in range(60):
            stream = opened.pop() if opened else client.open(SIZED)
            sizes[stream] = rng.choice([1, 20_000, rng.randrange(90_000)])
            client.send(stream, limit=sizes[stream], end=True)
            if rng.random() < 0.05:
                client.exchange()
        client.server.connection.receive(client.h2.data_to_send())
        assert client.server.connection.unsent_bytes < 200_000
        client.exchange()
        for stream, size in sizes.items():
            response = client.responses[stream]
            assert (response.status[0], response.body) == ("0", grpc_frame(b"x" * size))


async def test_congested_connection_never_reports_an_applied_write_as_rejected() -> None:
    client = H2Client(Limits(unsent_bytes=50_000), window=0)
    streams = [client.open(LATER) for _ in range(6)]
    for stream in streams:
        client.send(stream, end=True)
    client.exchange()
    for future, size in zip(client.server.methods.futures, [40_000] * 5 + [30], strict=True):
        future.set_result(b"x" * size)
    await asyncio.sleep(0)
    client.h2.update_settings({4: 65_535})
    client.exchange()
    dropped = (str(int(Code.UNAVAILABLE)), AnswerDroppedError().message)
    statuses = [client.responses[stream].status for stream in streams]
    assert statuses == [("0", "")] * 3 + [dropped] * 2 + [("0", "")]
    assert AnswerDroppedError.maybe_done


def test_unfinished_messages_share_a_limit() -> None:
    client = RawClient(Limits(held_bytes=100_000))
    part = b"\0" + (50_000).to_bytes(4, "big") + b"x" * 15_000
    statuses = b""
    for stream in range(1, 41, 2):
        data = client.open(stream, (STREAM, ECHO)[stream // 2 % 2])
        for frame in client.receive(data + http2_frame(DATA, 0, stream, part)):
            statuses += frame[3]
        assert client.server.connection.held_bytes <= 100_000
    assert b"too many bytes of incomplete messages" in statuses
    for stream in tuple(client.server.connection.streams):
        client.receive(http2_frame(RST, 0, stream, u32(8)))
    assert client.server.connection.held_bytes == 0


def test_small_pending_chunks_are_coalesced() -> None:
    pending = Pending()
    expected = b""
    for n in range(5000):
        pending.add(b"%04d" % n)
        expected += b"%04d" % n
    pending.add(b"L" * 3000)
    pending.add(b"tail")
    expected += b"L" * 3000 + b"tail"
    assert len(pending._chunks) < 5
    taken = b""
    while pending.size:
        taken += b"".join(pending.take(min(pending.size, 777)))
    assert taken == expected


def test_large_response_leaves_room_for_a_small_one() -> None:
    client = with_window(2**31 - 1, Limits())
    client.receive(http2_frame(UPDATE, 0, 0, u32(2**31 - 1 - 65_535)))
    for number in (1, 3):
        client.receive(client.open(number, STREAM))
    connection = client.server.connection
    large, small = connection.streams[1], connection.streams[3]
    large.send(bytes(3_000_000))
    assert connection.needs_refill
    assert sum(map(len, connection.output)) < 300_000
    small.send(b"small")
    assert small.pending is None
    assert data_bytes(client.receive(b"")) == 3_000_005
