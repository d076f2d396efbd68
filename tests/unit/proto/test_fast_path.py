"""The hand-written request parsers agree with the protobuf library."""

import random
from typing import Any

import pytest

from kvorum.proto import entries
from kvorum.proto.fast_path import parse_fast_entry, parse_fast_get, parse_fast_put, parse_fast_txn
from kvorum.proto.fast_requests import FastGet, FastPut, FastTxn
from kvorum.proto.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from kvorum.server.metrics.request_text import compact
from tests.support.cases import for_each
from tests.support.mvcc.stores import delete_op, put_op, range_op
from tests.support.rounds import slow
from tests.support.seeds import seeds


@for_each("key_bytes", [1, 16, 127])
@for_each("value_bytes", [1, 127, 128, 129, 300, 16_383])
def test_common_put_matches_protobuf(key_bytes: int, value_bytes: int) -> None:
    key, value = b"k" * key_bytes, b"v" * value_bytes
    put = parse_fast_put(PutRequest(key=key, value=value).SerializeToString())
    assert type(put) is FastPut
    assert (put.key, put.value) == (key, value)
    assert isinstance(put, PutRequest)


PUT = PutRequest(key=b"key", value=b"v" * 200)


@for_each(
    "raw",
    [
        b"",
        b"\x0a",
        PutRequest(key=b"key").SerializeToString(),
        PutRequest(value=b"value").SerializeToString(),
        PutRequest(key=b"k" * 128, value=b"value").SerializeToString(),
        PutRequest(key=b"key", value=b"v" * 16_384).SerializeToString(),
        PutRequest(key=b"key", value=b"value", lease=1).SerializeToString(),
        PutRequest(key=b"key", value=b"value", prev_kv=True).SerializeToString(),
        PUT.SerializeToString()[:-1],
        PUT.SerializeToString() + b"\x00",
        b"\x12\x01v\x0a\x01k",  # the value first
        b"\x0a\x01k\x12\x81\x00v",  # a length with a digit too many
        b"\x0a\x01k\x12",
        b"\x0a\x01k\x12\x80",
    ],
)
def test_other_puts_fall_back_to_protobuf(raw: bytes) -> None:
    assert parse_fast_put(raw) is None


def test_common_get_matches_protobuf() -> None:
    for size, serializable in (
        (1, False),
        (127, False),
        (128, False),
        (9000, False),
        (1, True),
        (125, True),
    ):
        request = RangeRequest(key=b"k" * size, serializable=serializable)
        get = parse_fast_get(request.SerializeToString())
        assert type(get) is FastGet
        assert (get.key, get.serializable) == (request.key, serializable)
        assert isinstance(get, RangeRequest)
        assert compact(get) == compact(request)


@for_each(
    "fields",
    [
        {},
        {"key": b"k" * 16_384},
        {"key": b"k" * 128, "revision": 1},
        {"key": b"a", "range_end": b"b"},
        {"key": b"a", "serializable": True, "keys_only": True},
        {"serializable": True},
        {"key": b"a", "revision": 1},
        {"range_end": b"b"},
    ],
)
def test_other_gets_fall_back_to_protobuf(fields: dict[str, Any]) -> None:
    assert parse_fast_get(RangeRequest(**fields).SerializeToString()) is None


def by_mod(key: bytes = b"a", revision: int = 0, **more: Any) -> Compare:
    return Compare(key=key, target=Compare.MOD, mod_revision=revision, **more)


def kube_txn(
    key: bytes = b"a", revision: int = 0, value: bytes = b"v", lease: int = 0, gets: bool = True
) -> TxnRequest:
    """What kube-apiserver writes with."""
    return TxnRequest(
        compare=[by_mod(key, revision)],
        success=[put_op(key, value, lease=lease)],
        failure=[range_op(key)] * gets,
    )


def written_again(txn: FastTxn) -> bytes:
    return kube_txn(txn.key, txn.revision, txn.value, txn.lease, txn.gets).SerializeToString()


@for_each("key_bytes", [1, 113, 122, 128, 400])
@for_each("value_bytes", [1, 120, 128, 16_384, 1_500_000])
def test_common_txn_matches_protobuf(key_bytes: int, value_bytes: int) -> None:
    for number, gets in ((0, False), (128, True), (2**63 - 1, False)):
        request = kube_txn(b"k" * key_bytes, number, b"v" * value_bytes, number, gets)
        txn = parse_fast_txn(request.SerializeToString())
        assert type(txn) is FastTxn
        assert isinstance(txn, TxnRequest)
        assert written_again(txn) == request.SerializeToString()
        assert txn.message() == request


def test_fast_entry_parse_matches_protobuf() -> None:
    for seed in seeds(3):
        rng = random.Random(seed)
        for _ in range(2000):
            tag, request = rng.choice(((entries.PUT, PUT), (entries.TXN, kube_txn(revision=9))))
            request_id, user = rng.getrandbits(rng.randint(1, 64)), rng.choice((b"", b"", b"u"))
            auth = user and entries.auth_header(user, 1)
            data = bytearray(entries.encode(tag, request.SerializeToString(), request_id, auth))
            assert (parse_fast_entry(bytes(data)) is None) == bool(user)
            at = rng.randrange(-20, 8) % len(data)
            data[at : at + rng.randrange(2)] = rng.randbytes(rng.randrange(2))
            if (fast := parse_fast_entry(bytes(data))) is None:
                continue
            entry = entries.decode(bytes(data))
            assert not entry.header.username
            if type(fast) is FastTxn:
                assert [field.name for field, _ in entry.ListFields()] == ["txn", "header"]
                assert entry.txn.SerializeToString() == written_again(fast)
            else:
                assert [field.name for field, _ in entry.ListFields()] == ["put", "header"]
                assert entry.put == PutRequest(key=fast.key, value=fast.value)


@pytest.mark.parametrize("key", [b"key", *slow(b"k" * 130)])
def test_corrupt_txn_is_never_misparsed(key: bytes) -> None:
    """What is read by hand goes into the log as it is, where stock members read it too."""
    raw = kube_txn(key, 300, b"value", 5).SerializeToString()
    taken = 0
    for at in range(len(raw) + 1):
        assert (
            parse_fast_txn(raw[:at]) is None or written_again(parse_fast_txn(raw[:at])) == raw[:at]
        )
        for byte in range(256):
            for rest in (raw[at:], raw[at + 1 :]):
                damaged = raw[:at] + bytes([byte]) + rest
                if (txn := parse_fast_txn(damaged)) is not None:
                    assert written_again(txn) == damaged
                    taken += 1
    assert taken > 1000


@for_each(
    "changed",
    [
        {"compare": []},
        {"compare": [by_mod(), by_mod(b"b")]},
        {"compare": [by_mod(range_end=b"b")]},
        {"compare": [by_mod(result=Compare.GREATER)]},
        {"compare": [by_mod(b"b")]},
        {"compare": [Compare(key=b"a", version=0)]},
        {"compare": [Compare()]},
        {"success": []},
        {"success": [put_op(b"a", b"v"), put_op(b"b")]},
        {"success": [put_op(b"")]},
        {"success": [put_op(b"a", b"v", prev_kv=True)]},
        {"success": [put_op(b"a", b"v", ignore_value=True)]},
        {"success": [put_op(b"a", b"v", ignore_lease=True)]},
        {"success": [delete_op(b"a")]},
        {"failure": [range_op(b"a"), range_op(b"b")]},
        {"failure": [range_op(b"")]},
        {"failure": [range_op(b"b")]},
        {"failure": [range_op(b"a", revision=3)]},
        {"failure": [range_op(b"a", keys_only=True)]},
        {"failure": [put_op(b"a", b"v")]},
        {"failure": [RequestOp()]},
    ],
)
def test_other_txns_fall_back_to_protobuf(changed: dict[str, list[object]]) -> None:
    parts = {"compare": [by_mod()], "success": [put_op(b"a", b"v")], "failure": [range_op(b"a")]}
    assert parse_fast_txn(TxnRequest(**parts).SerializeToString()) is not None
    assert parse_fast_txn(TxnRequest(**parts | changed).SerializeToString()) is None
