"""Parsing in steps, against the library's parsing in one call."""

import asyncio
from collections.abc import Callable
from random import Random
from unittest.mock import Mock

import pytest
from google.protobuf.message import DecodeError

from kvorum.errors import StatusError
from kvorum.proto import strict
from kvorum.proto.rpc_pb2 import MemberAddRequest, RangeRequest, TxnRequest, WatchRequest
from kvorum.proto.versions import Version
from kvorum.proto.wire import delimited
from kvorum.rpc.gateway.decoder import Decoder
from kvorum.rpc.gateway.jsonpb import TOO_DEEP
from kvorum.rpc.grpc import large_requests
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from tests.support.rpc.peer import ECHO, LATER, H2Client, messages_in
from tests.support.seeds import seeds
from tests.support.waiting import async_wait_until

EMPTY_COMPARE = b"\x0a\x00"
FIELDS = (
    EMPTY_COMPARE,
    b"\x8a\x00\x80\x00",  # the same, padded
    b"\x0a\x03\x1a\x01k",
    b"\x12\x00",
    b"\x1a\x05\x12\x03\x0a\x01k",
    b"\x08\x01",  # the wrong wire type
    b"\x2b\x0a\x00\x2b\x2c\x2c",  # unknown groups
    b"\x35abcd",
    b"\xb1\x01abcdefgh",
    b"\xa8\x00\xff\xff\x01",
    delimited(b"\x2a", bytes(40)),
)


def nest(txn: bytes) -> bytes:
    return delimited(b"\x12", delimited(b"\x22", txn))


def random_txn(random: Random, depth: int = 0) -> bytes:
    fields = random.choices(FIELDS, k=random.randrange(8))
    for _ in range(random.randrange(3 - depth)):
        # An operation may set its oneof repeatedly.
        kinds = random.choices((b"\x22", b"\x22", b"\x0a"), k=random.randrange(1, 4))
        operation = b"".join(delimited(kind, random_txn(random, depth + 1)) for kind in kinds)
        fields.append(delimited(random.choice((b"\x12", b"\x1a", b"\x92\x00")), operation))
    random.shuffle(fields)
    return b"".join(fields)


def outcome(parse: Callable[..., TxnRequest], *arguments: object) -> bytes | str:
    try:
        return parse(*arguments).SerializeToString()
    except DecodeError as error:
        return str(error)


def in_steps(raw: bytes, step_bytes: int) -> TxnRequest:
    request = TxnRequest()
    for _ in strict.merge_in_steps(request, raw, step_bytes):
        pass
    return request


def test_steps_equal_one_call_for_valid_and_damaged_requests() -> None:
    for seed in seeds(1000):
        random = Random(seed)
        damaged = bytearray(random_txn(random))
        for _ in range(random.randrange(3) if damaged else 0):
            damaged[random.randrange(len(damaged))] = random.randrange(256)
        raw = bytes(damaged)
        expected = outcome(TxnRequest.FromString, raw)
        assert outcome(in_steps, raw, random.randrange(1, 60)) == expected


def test_steps_keep_the_depth_limit() -> None:
    raw, kinds = EMPTY_COMPARE * 20, set()
    for _ in range(55):
        raw = nest(raw)
        expected = outcome(TxnRequest.FromString, raw)
        assert outcome(in_steps, raw, 30) == expected
        kinds.add(type(expected))
    assert kinds == {bytes, str}


@pytest.mark.parametrize("depth", [0, 3])
@pytest.mark.parametrize("fields", [EMPTY_COMPARE, FIELDS[1], EMPTY_COMPARE * 40 + FIELDS[6] * 3])
def test_each_step_parses_a_bounded_number_of_compares(fields: bytes, depth: int) -> None:
    raw = fields * (10_000 // len(fields))
    for _ in range(depth):
        raw = nest(raw)
    request, counts = TxnRequest(), [0]

    def count() -> None:
        txn = request
        while txn.success:
            txn = txn.success[0].request_txn
        counts.append(len(txn.compare))
        assert counts[-1] - counts[-2] <= 100

    for _ in strict.merge_in_steps(request, raw, 100):
        count()
    count()
    assert request == TxnRequest.FromString(raw)


@pytest.mark.parametrize("field", [one for one in FIELDS[:-1] if one[0] != 0x2B])
def test_short_fields_take_no_loop_iteration_each(
    field: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    varints = Mock(wraps=strict._varint)
    monkeypatch.setattr(strict, "_varint", varints)
    assert in_steps(field * 10_000, strict.STEP_BYTES) == TxnRequest.FromString(field * 10_000)
    assert varints.call_count < 100


def test_groups_beyond_the_limit_are_rejected() -> None:
    in_steps(b"\x2b\x2c" * strict.GROUPS_MAX, strict.STEP_BYTES)
    with pytest.raises(DecodeError, match="too many unknown groups"):
        in_steps(b"\x2b\x2c" * (strict.GROUPS_MAX + 1), strict.STEP_BYTES)


@pytest.mark.parametrize("kind", [WatchRequest, MemberAddRequest])
def test_large_request_is_rejected_unparsed_only_for_many_fields(kind: type) -> None:
    size = large_requests.INLINE_BYTES_MAX
    large_requests.parse_inline(kind, delimited(b"\x2a", bytes(size)))
    with pytest.raises(StatusError, match="too many fields"):
        large_requests.parse_inline(kind, b"\x0a\x00" * size + b"malformed")


async def test_long_parses_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_requests, "STEP_S", -1.0)  # one step in each slice
    raw, lock = EMPTY_COMPARE * 5 * strict.STEP_BYTES, FairSemaphore(1)
    tasks = [asyncio.ensure_future(large_requests.parse_txn(raw, lock)) for _ in range(2)]
    iterations = 0
    while not tasks[1].done():
        await asyncio.sleep(0)
        iterations += 1
    assert iterations > 15
    assert [await task for task in tasks] == [TxnRequest.FromString(raw)] * 2


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Treat the requests of the test methods as large transactions, and spy on their parsing."""
    spy = Mock(wraps=strict.merge_in_steps)
    monkeypatch.setattr(strict, "merge_in_steps", spy)
    monkeypatch.setattr(large_requests, "TxnRequest", RangeRequest)
    monkeypatch.setattr(large_requests, "INLINE_BYTES_MAX", 10)
    return spy


async def test_call_runs_after_its_steps_unless_cancelled(steps: Mock) -> None:
    client, key = H2Client(), b"k" * 20
    cancelled, echoed = client.open(LATER), client.open(ECHO)
    for stream in (cancelled, echoed):
        client.send(stream, key=key, end=True)
    client.h2.reset_stream(cancelled)
    client.exchange()
    assert not client.responses[echoed].ended
    await async_wait_until(lambda: not client.server.connection.held_bytes)
    client.exchange()
    assert messages_in(client.responses[echoed].body) == [key]
    assert not client.server.methods.futures
    assert steps.call_count == 1


async def test_observers_get_the_request_that_was_parsed_in_steps(steps: Mock) -> None:
    client, calls = H2Client(), []
    with client.server.methods.app.metrics.watched(calls.append):
        client.call(ECHO, key=b"k" * 20)
        await async_wait_until(lambda: calls)
    assert calls[0].request() is steps.call_args.args[0]


async def test_gateway_parses_in_steps(steps: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_requests, "TxnRequest", TxnRequest)
    raw = TxnRequest(compare=[{"key": b"k" * 20}]).SerializeToString()
    decoder = Decoder(Version(3, 6), len(raw))
    assert (await decoder.parse_txn(raw)).compare[0].key == b"k" * 20
    with pytest.raises(StatusError, match=TOO_DEEP):
        await decoder.parse_txn(raw[:-1])
    assert steps.call_count == 2
