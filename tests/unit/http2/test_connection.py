"""Rules of HTTP/2 that a client may break, one by one; numbers are sections of RFC 9113."""

import pytest

from kvorum.http2.errors import ErrorCode
from kvorum.http2.frames import PREFACE, Limits
from kvorum.http2.pings import SETTINGS_FRAMES_MAX
from tests.support.rpc.peer import (
    CONTINUATION,
    DATA,
    EAGER,
    ECHO,
    GOAWAY,
    HEADERS,
    LATER,
    PING,
    PRIORITY,
    PUSH,
    RST,
    SETTINGS,
    STREAM,
    UPDATE,
    RawClient,
    Server,
    grpc_frame,
    http2_frame,
    setting,
    u32,
)

OPEN_FLAG_END = 0x5


@pytest.fixture
def client() -> RawClient:
    return RawClient()


def test_server_preface_has_its_settings() -> None:
    server = Server(Limits(concurrent_streams=7, stream_window=70_000))
    (settings, update) = server.receive(b"")
    assert settings[0] == SETTINGS
    assert setting(3, 7) in settings[3]
    assert setting(4, 70_000) in settings[3]
    assert update == (UPDATE, 0, 0, u32(16 * 1024 * 1024 - 65_535))


def test_preface_may_arrive_byte_by_byte() -> None:
    server = Server()
    server.output()
    found = []
    for byte in PREFACE + http2_frame(SETTINGS, 0, 0):
        found += server.receive(bytes((byte,)))
    assert found == [(SETTINGS, 1, 0, b"")]


@pytest.mark.parametrize(
    "data",
    [
        b"PRI * HTTP/2.0\r\n\r\nXX",
        b"GET / HTTP/1.1\r\n\r\n",
        PREFACE + http2_frame(PING, 0, 0, b"\0" * 8),
    ],
)
def test_missing_preface_closes_connection(data: bytes) -> None:
    server = Server()
    server.output()
    (found,) = server.receive(data)
    assert found[0] == GOAWAY
    assert server.connection.closing
    assert server.receive(b"\0" * 100_000) == []
    assert not server.connection._buffer


CONNECTION_ERRORS = {
    ErrorCode.PROTOCOL_ERROR: {
        "5.1.1 data on 0": http2_frame(DATA, 0, 0, b"x"),
        "5.1 idle": http2_frame(DATA, 0, 9, b"x"),
        "6.1 padding": http2_frame(DATA, 8, 1, b"\5abc"),
        "6.4 idle": http2_frame(RST, 0, 9, u32(0)),
        "6.4 on 0": http2_frame(RST, 0, 0, u32(0)),
        "6.5 stream": http2_frame(SETTINGS, 0, 1),
        "6.5.2 push": http2_frame(SETTINGS, 0, 0, setting(2, 2)),
        "6.5.2 frame": http2_frame(SETTINGS, 0, 0, setting(5, 100)),
        "6.6 push": http2_frame(PUSH, 4, 1, b"abcd"),
        "6.7 stream": http2_frame(PING, 0, 1, b"a" * 8),
        "6.9 zero": http2_frame(UPDATE, 0, 0, u32(0)),
        "6.9 idle": http2_frame(UPDATE, 0, 9, u32(1)),
        "6.10 alone": http2_frame(CONTINUATION, 4, 1),
        "6.3 on 0": http2_frame(PRIORITY, 0, 0, b"a" * 5),
        "5.1.1 even": http2_frame(HEADERS, 4, 2, b"\x82"),
        "6.2 on 0": http2_frame(HEADERS, 4, 0, b"\x82"),
        "8.1 no end": http2_frame(HEADERS, 4, 1, b"\x82"),
        "4.3 interrupted": http2_frame(HEADERS, 0, 3) + http2_frame(DATA, 0, 1),
        "6.10 other stream": http2_frame(HEADERS, 0, 3) + http2_frame(CONTINUATION, 0, 5, b"a"),
    },
    ErrorCode.FRAME_SIZE_ERROR: {
        "6.4 size": http2_frame(RST, 0, 1, b"abc"),
        "6.5 size": http2_frame(SETTINGS, 0, 0, b"a"),
        "6.5 ack": http2_frame(SETTINGS, 1, 0, b"a"),
        "6.7 size": http2_frame(PING, 0, 0, b"a"),
        "6.9 size": http2_frame(UPDATE, 0, 0, b"a"),
        "6.2": http2_frame(HEADERS, 0x24, 3, b"ab"),
        "4.2 too large": b"\0\x40\x01" + b"\0" * 6,
    },
    ErrorCode.FLOW_CONTROL_ERROR: {
        "6.5.2 window": http2_frame(SETTINGS, 0, 0, setting(4, 2**31)),
        "6.9.1 connection overflow": http2_frame(UPDATE, 0, 0, u32(2**31 - 1)),
    },
    ErrorCode.COMPRESSION_ERROR: {
        "4.3": http2_frame(HEADERS, 4, 3, b"\xff"),
    },
}


@pytest.mark.parametrize(
    ("code", "case"), [(code, case) for code, cases in CONNECTION_ERRORS.items() for case in cases]
)
def test_connection_error_closes_connection(client: RawClient, code: ErrorCode, case: str) -> None:
    client.receive(client.open(1, STREAM))
    assert client.goaway(CONNECTION_ERRORS[code][case]) == code
    client.server.connection.lost()
    assert [call.closes for call in client.server.methods.calls] == [1]


@pytest.mark.parametrize(
    ("data", "code"),
    [
        pytest.param(http2_frame(UPDATE, 0, 1, u32(0)), ErrorCode.PROTOCOL_ERROR, id="zero"),
        pytest.param(
            http2_frame(UPDATE, 0, 1, u32(2**31 - 1)), ErrorCode.FLOW_CONTROL_ERROR, id="overflow"
        ),
    ],
)
def test_stream_error_resets_only_that_stream(
    client: RawClient, data: bytes, code: ErrorCode
) -> None:
    client.receive(client.open(1, STREAM))
    assert client.reset(data) == [(1, code)]
    assert client.server.methods.calls[0].closes == 1
    assert not client.server.methods.app.open_calls
    assert client.is_well(3)


@pytest.mark.parametrize(
    "late", [http2_frame(DATA, 0, 1, b"x"), http2_frame(HEADERS, 5, 1, b"\x82")]
)
def test_frame_after_end_stream_resets_it(client: RawClient, late: bytes) -> None:
    call = client.open(1, EAGER)
    client.receive(call)
    handler = client.server.methods.calls[0]
    handler.half_closed = lambda: None  # type: ignore[method-assign]
    client.receive(http2_frame(DATA, 1, 1))
    assert client.reset(late) == [(1, ErrorCode.STREAM_CLOSED)]
    assert handler.closes == 1
    assert client.is_well(3)


def test_frame_after_our_end_stream_is_ignored(client: RawClient) -> None:
    """5.1: the client could not know; its header block still counts for its table."""
    found = client.receive(client.open(1, "/no.Such/Method"))
    assert found[-1] == (RST, 0, 1, u32(ErrorCode.NO_ERROR))
    trailers = http2_frame(HEADERS, 5, 1, client.encoder.encode([("x-new", "entry")]))
    assert client.reset(http2_frame(DATA, 0, 1, b"x") + trailers) == []
    assert client.is_well(3)
    # But a stream id may not be used again.
    assert client.goaway(client.open(3, ECHO)) == ErrorCode.PROTOCOL_ERROR


def test_early_response_resets_stream_with_no_error(client: RawClient) -> None:
    """8.1: a reset without error, behind the whole response, and only then."""
    message = grpc_frame(b"\x0a\x01k")
    found = client.receive(client.open(1, ECHO) + http2_frame(DATA, 0, 1, message))
    assert [(kind, flags) for kind, flags, _, _ in found] == [(1, 4), (0, 0), (1, 5), (3, 0)]
    assert found[-1][3] == u32(ErrorCode.NO_ERROR)
    found = client.receive(client.request(3, ECHO))
    assert [kind for kind, *_ in found] == [1, 0, 1]
    assert not client.server.connection.streams


def test_rejected_request_without_body_needs_no_reset(client: RawClient) -> None:
    found = client.receive(client.open(1, "/no.Such/Method", flags=OPEN_FLAG_END))
    assert [kind for kind, *_ in found] == [HEADERS]


def test_padding_priority_and_unknown_frames_change_nothing(client: RawClient) -> None:
    block = client.block(ECHO)
    padded = http2_frame(HEADERS, 0x4 | 0x8 | 0x20, 1, b"\3" + b"\0" * 5 + block + b"\0" * 3)
    body = http2_frame(DATA, 0x9, 1, b"\4" + grpc_frame(b"\x0a\x01k") + b"\0" * 4)
    other = http2_frame(77, 0xFF, 0, b"?") + http2_frame(PRIORITY, 0, 5, b"\0" * 5)
    found = client.receive(other + padded + other + body)
    assert [kind for kind, *_ in found] == [HEADERS, DATA, HEADERS]


def test_header_block_may_be_fragmented(client: RawClient) -> None:
    block = client.block(ECHO)
    data = http2_frame(HEADERS, 0, 1, block[:1])
    data += b"".join(http2_frame(CONTINUATION, 0, 1, block[n : n + 1]) for n in range(1, 20))
    data += http2_frame(CONTINUATION, 4, 1, block[20:])
    data += http2_frame(DATA, 1, 1, grpc_frame(b"\x0a\x01k"))
    assert [kind for kind, *_ in client.receive(data)] == [HEADERS, DATA, HEADERS]


@pytest.mark.parametrize("piece", [b"", b"x" * 16_384])
def test_endless_header_block_is_cut_off(client: RawClient, piece: bytes) -> None:
    data = http2_frame(HEADERS, 0, 1, b"\x82") + http2_frame(CONTINUATION, 0, 1, piece) * 6
    assert client.goaway(data) == ErrorCode.ENHANCE_YOUR_CALM


def test_excess_streams_get_refused_stream() -> None:
    client = RawClient(Limits(concurrent_streams=2))
    client.receive(client.open(1, STREAM) + client.open(3, STREAM))
    assert client.reset(client.open(5, STREAM)) == [(5, ErrorCode.REFUSED_STREAM)]
    client.receive(http2_frame(RST, 0, 1, u32(8)))
    assert client.is_well(7)


@pytest.mark.slow
def test_rapid_reset_leaves_no_state(client: RawClient) -> None:
    """CVE-2023-44487: each costs the client what it costs us, and nothing is kept."""
    for stream in range(1, 20_001, 2):
        client.receive(client.open(stream, STREAM) + http2_frame(RST, 0, stream, u32(8)))
    server = client.server
    assert not server.connection.streams
    assert not server.methods.app.open_calls
    assert all(call.closes == 1 for call in server.methods.calls)
    assert client.is_well(20_001)


def test_closed_stream_history_is_bounded(client: RawClient) -> None:
    for stream in range(1, 10_001, 2):
        client.receive(client.open(stream, "/no.Such/Method"))
    assert len(client.server.connection._late) <= 1024


def test_settings_flood_closes_connection(client: RawClient) -> None:
    flood = http2_frame(SETTINGS, 0, 0) * (SETTINGS_FRAMES_MAX - 1)
    assert client.goaway(flood) is None
    client.server.clock.now_s += 61
    assert client.goaway(flood) is None
    assert client.goaway(http2_frame(SETTINGS, 0, 0) * 2) == ErrorCode.ENHANCE_YOUR_CALM


def test_goaway_keeps_open_streams_and_refuses_new_ones(client: RawClient) -> None:
    client.receive(client.open(1, STREAM))
    client.server.connection.go_away(ErrorCode.NO_ERROR, "graceful_stop")
    (goodbye,) = client.receive(b"")
    assert goodbye == (GOAWAY, 0, 0, u32(1) + u32(0) + b"graceful_stop")
    assert client.reset(client.open(3, ECHO)) == [(3, ErrorCode.REFUSED_STREAM)]
    found = client.receive(http2_frame(DATA, 1, 1, grpc_frame(b"\x0a\x01k")))
    assert [kind for kind, *_ in found] == [HEADERS, DATA, HEADERS]


async def test_connection_loss_cancels_open_streams(client: RawClient) -> None:
    client.receive(client.request(1, LATER) + client.open(3, STREAM))
    server = client.server
    server.connection.lost()
    assert server.methods.calls[0].closes == 1
    assert server.methods.futures[0].cancelled()
    assert client.receive(b"") == []
    assert (server.connection.held_bytes, server.connection.streams) == (0, {})


def test_header_block_may_end_with_an_empty_continuation(client: RawClient) -> None:
    data = http2_frame(HEADERS, 0, 1, client.block(ECHO)) + http2_frame(CONTINUATION, 4, 1)
    data += http2_frame(DATA, 1, 1, grpc_frame(b"\x0a\x01k"))
    assert [kind for kind, *_ in client.receive(data)] == [HEADERS, DATA, HEADERS]


@pytest.mark.parametrize(
    ("place", "field"),
    [
        (2, (":path", STREAM)),
        (5, (":authority", "late")),
        (2, (":unknown", "x")),
        (2, (":status", "200")),
        (5, ("Upper", "x")),
        (5, ("with blank", "x")),
        (5, ("", "x")),
        (5, ("connection", "close")),
        (5, ("transfer-encoding", "chunked")),
        (5, ("note", "line\r\nbreak")),
    ],
    ids=str,
)
def test_malformed_headers_reset_the_stream_each_time(
    client: RawClient, place: int, field: tuple[str, str]
) -> None:
    assert client.reset(client.open(1, STREAM, note="same names")) == []
    fields = [(":method", "POST"), (":scheme", "http"), (":path", STREAM)]
    fields += [("content-type", "application/grpc"), ("te", "trailers")]
    fields.insert(place, field)
    for stream in (3, 5, 7):  # as literals, from the table, and as a block seen before
        data = http2_frame(HEADERS, 4, stream, client.encoder.encode(fields))
        data += http2_frame(DATA, 1, stream, grpc_frame(b"\x0a\x01k"))
        assert client.reset(data) == [(stream, ErrorCode.PROTOCOL_ERROR)]
    assert len(client.server.methods.calls) == 1
    assert client.is_well(9)
