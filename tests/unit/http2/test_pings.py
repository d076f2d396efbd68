"""The ping policy, on a fake clock."""

import pytest

from kvorum.http2.errors import ErrorCode, Http2Error
from kvorum.http2.pings import (
    IDLE_PING_INTERVAL_S,
    SETTINGS_FRAMES_MAX,
    SETTINGS_PERIOD_S,
    KeepAlive,
    PingPolicy,
)
from kvorum.proto.rpc_pb2 import RangeRequest
from tests.support.rpc.peer import (
    DATA,
    ECHO,
    PING,
    SIZED,
    STREAM,
    Clock,
    RawClient,
    grpc_frame,
    http2_frame,
)

A_PING = http2_frame(PING, 0, 0, b"12345678")


def policy(min_time_s: float = 5.0) -> tuple[PingPolicy, Clock]:
    clock = Clock(100.0)
    return PingPolicy(KeepAlive(min_time_s=min_time_s), clock), clock


@pytest.mark.parametrize(
    ("has_streams", "interval_s"), [(True, 5.0), (False, IDLE_PING_INTERVAL_S)]
)
def test_pings_at_allowed_rate_are_accepted(has_streams: bool, interval_s: float) -> None:
    pings, clock = policy()
    for _ in range(100):
        assert not pings.too_many(has_streams)
        clock.now_s += interval_s


@pytest.mark.parametrize(
    ("has_streams", "interval_s"), [(True, 4.9), (False, IDLE_PING_INTERVAL_S - 1)]
)
def test_third_early_ping_is_rejected(has_streams: bool, interval_s: float) -> None:
    pings, clock = policy()
    judged = []
    for _ in range(4):
        judged.append(pings.too_many(has_streams))
        clock.now_s += interval_s
    assert judged == [False, False, False, True]


def test_sent_data_resets_ping_strikes() -> None:
    pings, _ = policy()
    for _ in range(100):
        pings.note_sent()
        assert not pings.too_many(True)
        assert not pings.too_many(True)


def test_settings_rate_is_limited_per_minute() -> None:
    pings, clock = policy()
    for _ in range(3):
        for _ in range(SETTINGS_FRAMES_MAX):
            pings.note_settings()
        clock.now_s += SETTINGS_PERIOD_S
    for _ in range(SETTINGS_FRAMES_MAX):
        pings.note_settings()
    with pytest.raises(Http2Error) as caught:
        pings.note_settings()
    assert caught.value.code == ErrorCode.ENHANCE_YOUR_CALM


def test_ping_ack_echoes_payload() -> None:
    client = RawClient()
    assert client.receive(A_PING) == [(PING, 1, 0, b"12345678")]
    assert client.receive(http2_frame(PING, 1, 0, b"12345678")) == []


def test_ping_flood_closes_connection() -> None:
    client = RawClient(keep_alive=KeepAlive(min_time_s=1.0))
    client.receive(client.open(1, STREAM))
    assert client.goaway(A_PING * 1000) == ErrorCode.ENHANCE_YOUR_CALM


def test_pings_during_calls_are_accepted() -> None:
    client = RawClient()
    for stream in range(1, 201, 2):
        assert client.goaway(client.request(stream, ECHO) + A_PING + A_PING) is None


def test_bandwidth_ping_ack_is_delayed_unless_response_is_large() -> None:
    client = RawClient()

    def answers(data: bytes) -> int:
        return sum(kind == PING for kind, *_ in client.receive(data))

    assert answers(client.request(1, ECHO) + A_PING) == 1
    assert answers(client.request(3, ECHO) + A_PING) == 0
    long = grpc_frame(RangeRequest(limit=100_000).SerializeToString())
    assert answers(client.open(5, SIZED) + http2_frame(DATA, 1, 5, long)) == 1
    assert answers(A_PING) == 1  # the response waits for a larger window
