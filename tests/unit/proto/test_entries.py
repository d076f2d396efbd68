"""Parsing the data of Raft entries."""

from typing import Any

import pytest
from google.protobuf.message import DecodeError as ProtobufDecodeError
from hypothesis import given
from hypothesis import strategies as st

from kvorum.cluster import v2requests
from kvorum.errors import DecodeError
from kvorum.proto import entries, strict
from kvorum.proto.etcdserver_pb2 import Request as V2Request
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.rpc_pb2 import Compare, PutRequest, RequestOp, TxnRequest
from kvorum.proto.versions import Version
from kvorum.proto.wire import delimited
from tests.support.odd_requests import nested_txn, odd_requests, unknown_groups

PUT = PutRequest(key=b"k", value=b"v")
RAW_PUT = PUT.SerializeToString()


@pytest.mark.parametrize("depth", [0, 48, 49, 128, 5000])
def test_deeply_nested_txn_is_parsed(depth: int) -> None:
    entry = entries.decode(entries.encode(entries.TXN, nested_txn(depth, RAW_PUT), 7))
    assert isinstance(entry, InternalRaftRequest)
    assert entry.header.ID == 7
    txn: TxnRequest = entry.txn
    for _ in range(depth):
        txn = txn.success[0].request_txn
    assert txn.success[0].request_put == PUT


def test_v2_request_is_recognized_by_method() -> None:
    data = v2requests.publish_version(7, Version(3, 5))
    assert isinstance(entries.decode(data), V2Request)


@pytest.mark.parametrize(
    "data",
    [
        entries.encode(entries.PUT, RAW_PUT, 7)[:-1],
        delimited(entries.PUT, b"\x08\x05\x0f"),
        entries.encode(entries.TXN, nested_txn(60, RAW_PUT)[:-1], 7),
    ],
)
def test_unparsable_entry_is_an_error_not_a_v2_request(data: bytes) -> None:
    with pytest.raises(DecodeError, match="is not a request"):
        entries.decode(data)


KINDS = {"Put": PutRequest, "Txn": TxnRequest}


@pytest.mark.parametrize(
    "request_",
    [
        PUT,
        PutRequest(key=b"k"),
        PutRequest(key=b"k" * 200, value=b"v" * 20_000),
        PutRequest(key=b"k", value=b"v", lease=-5, prev_kv=True),
        TxnRequest(success=[RequestOp(request_put=PUT)], compare=[Compare(key=b"k", version=0)]),
    ],
    ids=lambda request: type(request).__name__,
)
def test_client_request_bytes_are_preserved(request_: Any) -> None:
    raw = request_.SerializeToString()
    assert entries.canonical(type(request_).FromString(raw), raw) == raw


@pytest.mark.parametrize(
    ("more", "fault"),
    [
        (b"\x1a\x02ab", "wrong wireType = 2 for field Lease"),
        (b"\x1d\1\2\3\4", "wrong wireType = 5 for field Lease"),
        (b"\x08\x01", "wrong wireType = 0 for field Key"),
    ],
)
def test_field_of_the_wrong_type_is_rejected(more: bytes, fault: str) -> None:
    raw = RAW_PUT + more
    with pytest.raises(DecodeError, match=fault):
        entries.canonical(PutRequest.FromString(raw), raw)


@given(st.integers())
def test_both_parsers_agree_on_encoded_entries(seed: int) -> None:
    for method, raw in odd_requests(seed, 5):
        kind = KINDS[method]
        try:
            request = kind.FromString(raw)
            written = entries.canonical(request, raw)
        except ProtobufDecodeError, DecodeError:
            continue
        by_stock = strict.read(kind, written)
        assert by_stock == request == kind.FromString(written)
        assert by_stock.SerializeToString() == written


def test_unknown_fields_are_dropped() -> None:
    raw = RAW_PUT + unknown_groups(100)
    assert entries.canonical(PutRequest.FromString(raw), raw) == RAW_PUT
