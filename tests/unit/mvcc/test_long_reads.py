"""Reads in steps: the answer is that of the same read in one go, whatever happens in between."""

from collections.abc import Callable
from itertools import count
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvorum.errors import CompactedError, FutureRevisionError
from kvorum.mvcc import long_reads
from kvorum.mvcc.long_reads import Steps, long_range, long_txn, txn_inline
from kvorum.mvcc.requests import range_inline
from kvorum.mvcc.txn import apply_txn
from kvorum.proto.rpc_pb2 import Compare, RangeRequest, TxnRequest
from tests.support.mvcc.stores import Client, open_client, put_op, range_op
from tests.support.rounds import extended, slow
from tests.support.rows import apply_range

ALL = {"key": b"\0", "range_end": b"\0"}


def answer(steps: Steps, between: Callable[[], object] = lambda: None) -> bytes:
    """The whole answer; `between` is called after each step."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return b"".join(end.value.parts)
        between()


def fill(client: Client, keys: int, value: bytes = b"") -> None:
    """Keys whose order is not that of their revisions, some put again, some deleted."""
    for first in range(0, keys, 100):
        numbers = [number * 7919 % keys for number in range(first, min(first + 100, keys))]
        client.txn(*(put_op(b"k%05d" % number, value or b"%d" % number) for number in numbers))
    for number in range(0, keys, 3):
        client.put(b"k%05d" % number, value or b"again %d" % (number * 31 % 101))
    client.delete(b"k00010", b"k00020")


SORTS = [
    {"sort_order": order, "sort_target": target}
    for order in (RangeRequest.NONE, RangeRequest.ASCEND, RangeRequest.DESCEND)
    for target in range(5)
]
FILTERS: list[dict[str, Any]] = [
    {},
    {"min_mod_revision": 20, "max_mod_revision": 600},
    {"min_create_revision": 5, "max_create_revision": 9},
]


@pytest.fixture(scope="module")
def filled() -> Any:
    with open_client(7, 8) as client:
        fill(client, 2000)
        yield client


@pytest.mark.parametrize("limit", [700, *slow(0), *extended(1, 5000)])
@pytest.mark.parametrize("filters", FILTERS, ids=str)
@pytest.mark.parametrize("sort", SORTS, ids=str)
def test_long_range_equals_inline_range(
    filled: Client,
    sort: dict[str, Any],
    filters: dict[str, Any],
    limit: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(long_reads, "RUN_KEYS", 500)  # several runs to merge
    for more in ({}, {"revision": 300}, {"keys_only": True}, {"count_only": True}):
        request = RangeRequest(**ALL, limit=limit, **sort, **filters, **more)
        assert answer(long_range(filled.store, request)) == apply_range(filled.store, request)


@pytest.mark.extended
@settings(max_examples=60, suppress_health_check=[HealthCheck.too_slow], deadline=None)
@given(data=st.data())
def test_long_range_is_isolated_from_concurrent_changes(data: st.DataObject) -> None:
    with open_client() as client:
        fill(client, 1200)
        revision = data.draw(st.sampled_from([0, client.store.revision - 100]))
        sort = data.draw(st.sampled_from(SORTS))
        request = RangeRequest(**ALL, revision=revision, **sort)
        expected = apply_range(client.store, request)
        numbers = count()

        def disturb() -> None:
            kind = data.draw(st.sampled_from(["put", "delete", "compact", "nothing"]))
            number = next(numbers)
            if kind == "put":
                client.put(b"k%05d" % data.draw(st.integers(0, 1300)), b"new %d" % number)
            elif kind == "delete":
                first = data.draw(st.integers(0, 1200))
                client.delete(b"k%05d" % first, b"k%05d" % (first + 50))
            elif kind == "compact" and client.store.revision > client.store.compact_revision:
                client.store.compact(client.store.revision)
            client.store.step_compaction()

        assert answer(long_range(client.store, request), disturb) == expected
        client.finish_compactions()
        assert not client.store.compactions, "a read that has ended holds a compaction up"


def test_compaction_waits_only_for_older_reads(client: Client) -> None:
    fill(client, 600)
    older = long_range(client.store, RangeRequest(**ALL))
    next(older)
    client.put(b"k", b"newest")
    client.store.compact(client.store.revision)
    newer = long_range(client.store, RangeRequest(**ALL))
    next(newer)
    assert not client.store.step_compaction(), "rows of the older read would go"
    older.close()
    assert client.store.step_compaction(), "the newer read wants none of them"


def test_revision_that_cannot_be_read_is_rejected_before_first_step(client: Client) -> None:
    fill(client, 30)
    client.compact(10)
    with pytest.raises(CompactedError):
        long_range(client.store, RangeRequest(**ALL, revision=9))
    with pytest.raises(FutureRevisionError):
        long_range(client.store, RangeRequest(**ALL, revision=10_000))


def test_step_reads_few_keys_and_few_bytes(client: Client) -> None:
    fill(client, 3000, b"short")
    for number in range(40):
        client.put(b"long%d" % number, b"v" * 400_000)
    steps = long_range(client.store, RangeRequest(**ALL))
    grown = list(steps)
    assert len(grown) > 3000 / long_reads.STEP_KEYS
    assert max(grown) <= long_reads.STEP_BYTES + 400_100


def test_expensive_range_is_not_read_inline(client: Client) -> None:
    fill(client, 1500)
    whole = RangeRequest(**ALL)
    assert range_inline(client.store, whole, b"") is None
    page = RangeRequest(**ALL, limit=500)
    assert range_inline(client.store, page, b"") == apply_range(client.store, page)
    last = RangeRequest(**ALL, limit=1, sort_order=RangeRequest.DESCEND)
    last.revision = client.store.revision - 1
    assert range_inline(client.store, last, b"") is None, "all keys have to be looked at"
    for number in range(30):
        client.put(b"long%02d" % number, b"v" * 1_000_000)
    few = RangeRequest(key=b"k01499", range_end=b"lonh")
    assert range_inline(client.store, few, b"") is None, "the values are long, but for the first"


def test_scan_over_deleted_keys_is_not_inline(client: Client) -> None:
    fill(client, 3000)
    client.delete(b"k00000", b"k02990")
    revision = client.store.revision
    client.put(b"z")
    page = RangeRequest(**ALL, revision=revision, limit=5)
    assert range_inline(client.store, page, b"") is None
    page.key = b"k02500"
    assert range_inline(client.store, page, b"") == apply_range(client.store, page)


def test_sort_keys_count_with_their_size(client: Client) -> None:
    for number in range(20):
        client.put(b"%d" % number, b"%d" % number + b"v" * 400_000)
    request = RangeRequest(**ALL, sort_target=RangeRequest.VALUE, keys_only=True)
    held = peak = 0
    for grown in long_range(client.store, request):
        held += grown
        peak = max(peak, held)
    assert peak > 20 * 400_000
    assert held < 10_000, "the answer has the keys alone"


def test_long_txn_equals_inline_txn(client: Client) -> None:
    fill(client, 1100)
    request = TxnRequest(
        compare=[Compare(key=b"k00001", target=Compare.VERSION, version=1)],
        success=[
            range_op(b"k", b"l"),
            range_op(b"k00005"),
            range_op(b"none"),
            range_op(b"k", b"l", revision=20, sort_target=RangeRequest.MOD, limit=99),
            range_op(b"k", b"l", count_only=True),
        ],
        failure=[range_op(b"k00003", b"k00005")],
    )
    assert txn_inline(client.store, request) is None
    assert answer(long_txn(client.store, request)) == apply_txn(client.store, request)
    request.compare[0].version = 5
    assert answer(long_txn(client.store, request)) == apply_txn(client.store, request)
    few = TxnRequest(success=[range_op(b"k00003", b"k00009"), range_op(b"k", b"l", limit=5)])
    assert txn_inline(client.store, few) == apply_txn(client.store, few)


COMPARED: list[dict[str, Any]] = [
    {"target": Compare.VERSION, "version": 1},
    {"target": Compare.CREATE, "create_revision": 8},
    {"target": Compare.MOD, "mod_revision": 8},
    {"target": Compare.VALUE, "value": b"5"},
    {"target": Compare.LEASE, "lease": 7},
    {"target": 9},
]


@pytest.mark.parametrize("compared", COMPARED, ids=str)
def test_stepwise_compares_equal_inline_compares(client: Client, compared: dict[str, Any]) -> None:
    client.txn(*(put_op(b"k%03d" % number, b"5") for number in range(600)))
    client.put(b"k500", b"6", lease=7)
    found = set()
    for start, end in ((b"k", b"l"), (b"k", b"k5"), (b"k500", b""), (b"k500", b"\0"), (b"x", b"y")):
        for result in (*Compare.CompareResult.values(), 9):
            compare = Compare(key=start, range_end=end, result=result, **compared)  # type: ignore[arg-type]
            request = TxnRequest(compare=[compare], success=[range_op(b"k000")])
            expected = apply_txn(client.store, request)
            steps = long_txn(client.store, request)
            assert answer(steps, lambda: client.put(b"k001", b"between")) == expected
            client.put(b"k001", b"5")
            found.add(expected)
    assert len(found) > 1


def test_transaction_that_compares_many_keys_is_done_in_steps(client: Client) -> None:
    fill(client, 3000)
    created = Compare(key=b"k", range_end=b"l", target=Compare.CREATE, result=Compare.GREATER)
    request = TxnRequest(compare=[created], success=[range_op(b"k00001")])
    assert txn_inline(client.store, request) is None
    assert len(list(long_txn(client.store, request))) > 2900 / long_reads.STEP_KEYS
    assert txn_inline(client.store, TxnRequest(compare=[Compare(key=b"k00001")])) is not None


def test_only_the_branch_that_is_taken_must_be_readable(client: Client) -> None:
    client.put(b"a")
    compare = Compare(key=b"a", version=1)
    request = TxnRequest(compare=[compare], failure=[range_op(b"a", revision=99)])
    assert answer(long_txn(client.store, request)) == apply_txn(client.store, request)
    request.compare[0].version = 2
    with pytest.raises(FutureRevisionError):
        answer(long_txn(client.store, request))
