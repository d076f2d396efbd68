"""Transactions. Random ones are compared with stock in tests/interop/test_stock_hash.py."""

import sys
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.errors import (
    AnswerTooLargeError,
    CompactedError,
    FutureRevisionError,
    KeyNotFoundError,
    LeaseNotFoundError,
    RequestError,
    TransientError,
    from_wire,
)
from kvorum.mvcc import requests
from kvorum.mvcc.checks import check_txn
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.txn import apply_txn, is_serializable
from kvorum.proto import strict
from kvorum.proto.rpc_pb2 import Compare, RequestOp, ResponseHeader, TxnRequest, TxnResponse
from tests.support.mvcc.stores import Client, delete_op, open_client, put_op, range_op, txn_op
from tests.support.odd_requests import nested_txn

EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
VERSION, CREATE, MOD, VALUE, LEASE = range(5)


def holds(client: Client, key: bytes, target: int, result: int, **fields: Any) -> bool:
    compare = Compare(key=key, target=target, result=result, **fields)
    return client.txn(compare=[compare]).succeeded


def test_empty_txn_succeeds_and_changes_nothing(client: Client) -> None:
    response = client.txn()
    assert response.succeeded
    assert not response.responses
    assert client.store.revision == 1


@pytest.mark.parametrize(
    ("target", "field", "actual"),
    [
        (VERSION, "version", 2),
        (CREATE, "create_revision", 2),
        (MOD, "mod_revision", 3),
        (LEASE, "lease", 7),
    ],
)
def test_numeric_compares(client: Client, target: int, field: str, actual: int) -> None:
    client.put(b"a", b"m")
    client.put(b"a", b"m", lease=7)
    for wanted in (actual - 1, actual, actual + 1):
        value = {field: wanted}
        assert holds(client, b"a", target, EQUAL, **value) == (actual == wanted)
        assert holds(client, b"a", target, GREATER, **value) == (actual > wanted)
        assert holds(client, b"a", target, LESS, **value) == (actual < wanted)
        assert holds(client, b"a", target, NOT_EQUAL, **value) == (actual != wanted)


def test_compares_of_values_are_by_bytes(client: Client) -> None:
    client.put(b"a", b"m\x80")
    for wanted in (b"", b"m", b"m\x80", b"m\xff", b"n"):
        assert holds(client, b"a", VALUE, EQUAL, value=wanted) == (wanted == b"m\x80")
        assert holds(client, b"a", VALUE, GREATER, value=wanted) == (wanted < b"m\x80")
        assert holds(client, b"a", VALUE, LESS, value=wanted) == (wanted > b"m\x80")
        assert holds(client, b"a", VALUE, NOT_EQUAL, value=wanted) == (wanted != b"m\x80")


def test_missing_key_has_zeros_but_no_value(client: Client) -> None:
    for target, field in ((VERSION, "version"), (CREATE, "create_revision"), (LEASE, "lease")):
        assert holds(client, b"x", target, EQUAL, **{field: 0})
        assert not holds(client, b"x", target, GREATER, **{field: 0})
        assert holds(client, b"x", target, LESS, **{field: 1})
    for result in range(4):
        assert not holds(client, b"x", VALUE, result, value=b"")
        assert not holds(client, b"x", VALUE, result, value=b"z")


def test_compare_of_range_is_of_every_key_in_it(client: Client) -> None:
    client.put(b"a")
    client.put(b"b")
    client.put(b"b")
    assert holds(client, b"a", VERSION, GREATER, version=0, range_end=b"\0")
    assert not holds(client, b"a", VERSION, EQUAL, version=1, range_end=b"\0")
    assert holds(client, b"a", VERSION, EQUAL, version=1, range_end=b"b")
    # No key in it: as one that is missing.
    assert holds(client, b"x", VERSION, EQUAL, version=0, range_end=b"z")
    assert not holds(client, b"x", VALUE, NOT_EQUAL, value=b"v", range_end=b"z")


def test_compare_with_mismatched_target_uses_zero(client: Client) -> None:
    client.put(b"a", b"v")
    assert not holds(client, b"a", VERSION, EQUAL, value=b"v")
    assert holds(client, b"a", VERSION, GREATER, value=b"v")
    assert holds(client, b"a", VALUE, GREATER, version=5)


def test_compare_handles_unknown_enum_values(client: Client) -> None:
    client.put(b"a", b"v")
    assert holds(client, b"a", 9, EQUAL, version=5)
    assert not holds(client, b"a", 9, NOT_EQUAL, version=5)
    assert holds(client, b"a", VERSION, 9, version=5)


@pytest.fixture
def looked_at(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Keys that were looked at, each time."""
    keys: list[bytes] = []

    def live_range(index: KeyIndex, start: bytes, end: bytes) -> Iterator[bytes]:
        for key in all_keys(index, start, end):
            keys.append(key)
            yield key

    all_keys = KeyIndex.live_range
    monkeypatch.setattr(KeyIndex, "live_range", live_range)
    return keys


@pytest.mark.pure
def test_equal_range_compares_are_evaluated_once(client: Client, looked_at: list[bytes]) -> None:
    """A request of 2 kB with 128 of them held a member for 44 s."""
    client.txn(*(put_op(b"k%d" % number) for number in range(9)))
    created = Compare(key=b"k", range_end=b"l", target=CREATE, result=GREATER)
    nested = txn_op(put_op(b"yes"), compare=[created])
    assert client.txn(nested, compare=[created] * 128).succeeded
    assert client.get(b"yes")
    assert len(looked_at) == 9


@pytest.mark.pure
def test_range_compare_stops_at_first_mismatch(client: Client, looked_at: list[bytes]) -> None:
    client.txn(*(put_op(b"k%d" % number) for number in range(9)))
    client.put(b"k2")
    compare = Compare(key=b"k", range_end=b"l", target=VERSION, version=1)
    assert not client.txn(compare=[compare]).succeeded
    assert looked_at == [b"k0", b"k1", b"k2"]


@pytest.mark.parametrize(
    "txn",
    [
        TxnRequest(compare=[Compare(key=b"k0", target=VALUE, result=NOT_EQUAL, value=b"?")] * 100),
        TxnRequest(success=[put_op(b"k%d" % number) for number in range(100)]),
        TxnRequest(success=[{"request_delete_range": {"key": b"k", "range_end": b"l"}}]),
    ],
    ids=["compares", "puts", "deletion"],
)
def test_txn_lets_other_threads_run(client: Client, txn: TxnRequest) -> None:
    """Or no heartbeat goes out, and a long one costs a compiled member the lead."""
    client.txn(*(put_op(b"k%d" % number) for number in range(100)))
    called: list[tuple[str, str]] = []
    sys.setprofile(lambda frame, event, _: called.append((event, frame.f_code.co_name)))
    try:
        apply_txn(client.store, txn)
    finally:
        sys.setprofile(None)
    assert called.count(("call", "let_threads_run")) >= 100


def test_all_compares_must_hold(client: Client) -> None:
    client.put(b"a")
    yes = Compare(key=b"a", target=VERSION, version=1)
    no = Compare(key=b"a", target=VERSION, version=2)
    response = client.txn(put_op(b"yes"), compare=[yes, no], failure=[put_op(b"no")])
    assert not response.succeeded
    assert client.keys(b"\0", b"\0") == [b"a", b"no"]


def test_operations_see_earlier_operations(client: Client) -> None:
    response = client.txn(
        range_op(b"a"),
        put_op(b"a", b"1"),
        range_op(b"a"),
        delete_op(b"x"),
        txn_op(put_op(b"b", b"2")),
        range_op(b"a", b"c", count_only=True),
    )
    before, put, after, deleted, nested, count = response.responses
    assert (before.response_range.header.revision, before.response_range.count) == (1, 0)
    assert put.response_put.header == ResponseHeader(revision=2)
    assert after.response_range.header.revision == 2
    assert after.response_range.kvs[0].mod_revision == 2
    assert deleted.response_delete_range.header.revision == 2
    assert nested.response_txn.HasField("header")
    assert nested.response_txn.header.revision == 0
    assert nested.response_txn.succeeded
    assert nested.response_txn.responses[0].response_put.header.revision == 2
    assert count.response_range.count == 2
    assert client.store.revision == 2


def test_nested_compare_sees_state_before_txn(client: Client) -> None:
    exists = Compare(key=b"a", target=VERSION, result=GREATER, version=0)
    response = client.txn(
        put_op(b"a"),
        txn_op(range_op(b"a"), compare=[exists], failure=[delete_op(b"a")]),
    )
    nested = response.responses[1].response_txn
    assert not nested.succeeded
    assert nested.responses[0].response_delete_range.deleted == 1


def test_older_revision_inside_of_txn_does_not_see_its_writes(client: Client) -> None:
    client.put(b"a", b"old")
    response = client.txn(put_op(b"a", b"new"), range_op(b"a", revision=2), range_op(b"a"))
    assert response.responses[1].response_range.kvs[0].value == b"old"
    assert response.responses[2].response_range.kvs[0].value == b"new"


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        (range_op(b"a", revision=4), FutureRevisionError),
        (range_op(b"a", revision=1), CompactedError),
        (range_op(b"a", revision=-1), CompactedError),
        (put_op(b"b", lease=99), LeaseNotFoundError),
        (put_op(b"b", ignore_value=True), KeyNotFoundError),
        (put_op(b"b", ignore_lease=True), KeyNotFoundError),
        (put_op(b"b", ignore_value=True, lease=99), KeyNotFoundError),
    ],
)
def test_failing_txn_is_rejected_atomically(
    client: Client, operation: RequestOp, error: type[Exception]
) -> None:
    client.put(b"a")
    client.put(b"a")
    client.compact(2)
    for operations in ([put_op(b"z"), operation], [put_op(b"z"), txn_op(operation)]):
        with pytest.raises(error):
            client.txn(*operations)
        assert client.store.revision == 3
        assert client.keys(b"\0", b"\0") == [b"a"]
    # What the other branch would do is not looked at.
    assert client.txn(put_op(b"z"), failure=[operation]).succeeded


def test_puts_are_checked_before_ranges(client: Client) -> None:
    with pytest.raises(LeaseNotFoundError):
        client.txn(range_op(b"a", revision=99), put_op(b"b", lease=99))


def test_negative_revision_is_newest_until_there_was_compaction(client: Client) -> None:
    client.put(b"a")
    assert client.txn(range_op(b"a", revision=-1)).responses[0].response_range.count == 1
    with pytest.raises(CompactedError):
        client.txn(range_op(b"a", revision=-2))


def test_quirk_a_put_deleted_from_a_key_on_in_one_txn(client: Client) -> None:
    client.put(b"b")
    response = client.txn(put_op(b"c"), delete_op(b"a", b"\0"))
    assert response.responses[1].response_delete_range.deleted == 2
    assert client.keys(b"\0", b"\0") == []
    client.restart()
    assert client.keys(b"\0", b"\0") == []


def test_quirk_a_key_deleted_and_put_again_in_one_txn(client: Client) -> None:
    client.put(b"a", b"1")
    client.txn(delete_op(b"a", b"\0"), put_op(b"a", b"2"))
    kv = client.get(b"a")
    assert (kv.create_revision, kv.version, kv.value) == (3, 1, b"2")


def test_ignore_options_fail_on_key_deleted_in_txn(client: Client) -> None:
    """Stock panics here."""
    client.put(b"a", b"1")
    for nested in (False, True):
        deletion = delete_op(b"a", b"\0")
        with pytest.raises(KeyNotFoundError):
            client.txn(txn_op(deletion) if nested else deletion, put_op(b"a", ignore_value=True))
    assert client.store.revision == 2


def test_empty_operation_gets_empty_response(client: Client) -> None:
    """It cannot come from a client, but an entry of the log must have an answer."""
    response = client.txn(RequestOp(), put_op(b"a"))
    assert response.responses[0].WhichOneof("response") is None
    assert response.responses[1].response_put.header.revision == 2


def test_range_only_txn_is_read_only() -> None:
    reads = TxnRequest(success=[range_op(b"a", serializable=True)], failure=[range_op(b"b")])
    assert not check_txn(reads)
    assert not is_serializable(reads)
    reads.failure[0].request_range.serializable = True
    assert is_serializable(reads)
    assert check_txn(TxnRequest(failure=[put_op(b"a")]))
    assert check_txn(TxnRequest(success=[txn_op(range_op(b"a"))]))
    assert not check_txn(TxnRequest())


@pytest.mark.parametrize("limit", [2**63 - 1, 2**62, 3])
def test_unreached_range_has_no_limit(client: Client, limit: int) -> None:
    """Stock adds one to the limit of such a range. A number that cannot be one must not end every
    member that finds it in its log."""
    for key in (b"a", b"b"):
        client.put(key)
    operation = range_op(b"a", b"\0", limit=limit, sort_target=1)
    response = client.txn(put_op(b"c"), operation)
    found = response.responses[1].response_range
    assert [kv.key for kv in found.kvs] == [b"a", b"b", b"c"]
    assert (found.count, found.more) == (3, False)


def test_txn_nesting_may_exceed_recursion_limit(client: Client) -> None:
    depth = 3000
    request = strict.parse(TxnRequest, nested_txn(depth, b"\x0a\x01k"))
    response = strict.parse(TxnResponse, apply_txn(client.store, request))
    for _ in range(depth):
        assert response.succeeded
        response = response.responses[0].response_txn
    assert response.responses[0].response_put.header.revision == 2
    assert client.keys(b"k") == [b"k"]


@pytest.mark.parametrize("nested", [False, True])
def test_write_with_oversized_response_is_still_applied(client: Client, nested: bool) -> None:
    """Members that make no answer must come to the same state."""
    client.txn(*(put_op(b"k%d" % number, b"v" * 1000) for number in range(9)))
    operations = [
        put_op(b"a"),
        range_op(b"k", b"l"),
        range_op(b"k", b"l"),
        txn_op(put_op(b"b")),
        delete_op(b"k1", b"k5", prev_kv=True),
        put_op(b"c"),
    ]
    request = TxnRequest(success=[txn_op(*operations), put_op(b"d")] if nested else operations)
    with pytest.raises(AnswerTooLargeError) as raised:
        apply_txn(client.store, request, max_response_bytes=10_000)
    received = from_wire(raised.value.code, raised.value.message)
    assert (type(received), received.revision) == (AnswerTooLargeError, 2)
    assert not isinstance(received, TransientError)
    keys = client.keys(b"\0", b"\0")
    assert keys == [b"a", b"b", b"c", *[b"d"] * nested, b"k0", b"k5", b"k6", b"k7", b"k8"]
    assert client.store.revision == 3


@pytest.mark.pure
def test_prev_kvs_count_toward_response_size(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.txn(*(put_op(b"k%d" % number, b"v" * 1000) for number in range(9)))
    with pytest.raises(AnswerTooLargeError):
        apply_txn(
            client.store,
            TxnRequest(success=[delete_op(b"k", b"k5", prev_kv=True)]),
            max_response_bytes=4000,
        )
    assert client.keys(b"\0", b"\0") == [b"k5", b"k6", b"k7", b"k8"]
    monkeypatch.setattr(requests, "WRITE_RESPONSE_BYTES_MAX", 3000)
    with pytest.raises(AnswerTooLargeError):
        client.delete(b"k", b"l", prev_kv=True)
    assert client.keys(b"\0", b"\0") == []


KEYS = st.sampled_from([b"a", b"b", b"c"])
ENDS = st.sampled_from([b"", b"c", b"\0"])
IGNORES = st.fixed_dictionaries({}, optional={"ignore_value": st.just(value=True)})
PUTS = st.builds(
    lambda key, lease, options: put_op(key, lease=lease, prev_kv=True, **options),
    KEYS,
    st.sampled_from([0, 7, 99]),
    IGNORES,
)
RANGES = st.builds(
    lambda key, end, at: range_op(key, end, revision=at), KEYS, ENDS, st.integers(0, 5)
)
DELETIONS = st.builds(lambda key, end: delete_op(key, end, prev_kv=True), KEYS, ENDS)
OPERATIONS = st.recursive(
    st.one_of(PUTS, RANGES, DELETIONS),
    lambda inner: st.lists(inner, max_size=3).map(lambda operations: txn_op(*operations)),
)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.lists(st.lists(OPERATIONS, max_size=4), max_size=6))
def test_unawaited_txn_has_same_effects_and_errors(
    txns: list[list[RequestOp]],
) -> None:
    """One member answers, the others do not, and all must come to the same state."""

    def run(*, awaited: bool) -> tuple[list[type[Exception] | None], list[tuple[bytes, bytes]]]:
        with open_client(7) as client:
            refusals: list[type[Exception] | None] = []
            for operations in txns:
                try:
                    apply_txn(client.store, TxnRequest(success=operations), awaited=awaited)
                except RequestError as error:
                    refusals.append(type(error))
                else:
                    refusals.append(None)
            return refusals, client.rows()

    assert run(awaited=True) == run(awaited=False)
