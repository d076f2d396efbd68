"""The work of a writing transaction is measured, in steps, before it is proposed."""

import random

import pytest

from kvorum.errors import ReadTooLargeError, TooManyKeysError
from kvorum.mvcc import txn_limits
from kvorum.mvcc.checks import Lookup, check_txn
from kvorum.mvcc.txn import apply_txn
from kvorum.mvcc.txn_limits import DryRun
from kvorum.mvcc.work import INLINE_WORK_MAX, OPERATION_WORK, VALUE_WORK
from kvorum.proto.rpc_pb2 import Compare, RangeRequest, TxnRequest
from tests.support.mvcc.stores import (
    Client,
    delete_op,
    finished,
    open_client,
    put_op,
    range_op,
    txn_op,
)
from tests.support.seeds import seeds

VERSIONS = Compare(key=b"k", range_end=b"l", target=Compare.VERSION)
VALUES = Compare(key=b"k", range_end=b"l", target=Compare.VALUE)


def looks_of(request: TxnRequest) -> list[Lookup]:
    looks: list[Lookup] = []
    assert check_txn(request, lookups=looks)
    return looks


def measure(client: Client, request: TxnRequest) -> DryRun:
    return DryRun(client.store, request, looks_of(request))


def test_dry_run_counts_visited_keys(client: Client) -> None:
    client.txn(*(put_op(b"k%d" % number) for number in range(10)))

    def keys(*looks: Lookup) -> int:
        """The work on keys, without that for each operation."""
        ranges = sum(isinstance(look, RangeRequest) for look in looks)
        work = finished(DryRun(client.store, TxnRequest(), looks)).work
        return work - len(looks) * OPERATION_WORK - (ranges and ranges + 1)

    assert keys(VERSIONS, VERSIONS) == 10, "equal ones are looked at once"
    assert keys(VERSIONS, VALUES) == 10 + 10 * VALUE_WORK
    everything = RangeRequest(key=b"k", range_end=b"l")
    assert keys(everything, everything) == 20 * VALUE_WORK
    assert keys(RangeRequest(key=b"k", range_end=b"l", limit=2)) == 2 * VALUE_WORK
    assert keys(RangeRequest(key=b"k", range_end=b"l", limit=99)) == 10 * VALUE_WORK
    last = RangeRequest(key=b"k", range_end=b"l", limit=2, sort_order=RangeRequest.DESCEND)
    assert keys(last) == 10 + 2 * VALUE_WORK
    assert keys(RangeRequest(key=b"k", range_end=b"l", count_only=True)) == 0
    client.delete(b"k", b"l")
    assert keys(everything, VERSIONS) == 0
    assert keys(RangeRequest(key=b"k", range_end=b"l", revision=2)) > 10 * VALUE_WORK


def test_write_visiting_too_many_keys_is_rejected(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.txn(*(put_op(b"k%d" % number) for number in range(10)))
    nested = txn_op(put_op(b"x"), compare=[VERSIONS])
    request = TxnRequest(success=[nested], failure=[range_op(b"k", b"l")])
    assert looks_of(request) == [VERSIONS, RangeRequest(key=b"k", range_end=b"l")]
    monkeypatch.setattr(txn_limits, "WRITE_KEYS_MAX", finished(measure(client, request)).work)
    finished(measure(client, request))
    client.put(b"k")
    with pytest.raises(TooManyKeysError):
        finished(measure(client, request))
    assert not client.store.pins


def test_write_is_rejected_only_if_the_branch_that_runs_returns_too_much(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.txn(*(put_op(b"k%d" % number, b"v" * 10_000) for number in range(10)))
    monkeypatch.setattr(txn_limits, "WRITE_RESPONSE_BYTES_MAX", 70_000)
    read, delete, half = range_op(b"k", b"l"), delete_op(b"k", b"l"), range_op(b"k", b"k5")
    for success in (
        [read, delete],
        [txn_op(read), delete],
        [delete_op(b"k", b"l", prev_kv=True)],
        [delete_op(b"k%d" % number, prev_kv=True) for number in range(10)],
        [put_op(b"k%d" % number, prev_kv=True) for number in range(10)],
        [half, delete_op(b"k", b"k5"), range_op(b"k5", b"l")],
        [delete, range_op(b"k", b"l", revision=2)],
    ):
        with pytest.raises(ReadTooLargeError):
            finished(measure(client, TxnRequest(success=success)))
        finished(measure(client, TxnRequest(success=[half, delete], failure=success)))
    for success in ([delete, read], [range_op(b"k", b"l", keys_only=True), delete]):
        finished(measure(client, TxnRequest(success=success)))
    assert not client.store.pins


def test_many_value_compares_on_large_key_are_rejected_in_steps(client: Client) -> None:
    client.put(b"k", b"v" * 1_400_000)
    compare = Compare(key=b"k", target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"x")
    check = measure(client, TxnRequest(success=[txn_op(compare=[compare] * 64)] * 64))
    assert not check.step()
    assert check.work < 2 * INLINE_WORK_MAX
    with pytest.raises(TooManyKeysError):
        finished(check)


def test_dry_run_bounds_apply_work_of_random_txns() -> None:
    for seed in seeds(12):
        rng = random.Random(seed)
        with open_client() as client:
            client.txn(*(put_op(b"k%03d" % number) for number in range(0, 600, 2)))
            client.put(b"k301", b"v" * 300_000)
            client.delete(b"k000", b"k%03d" % rng.randrange(600))
            client.put(b"z")

            def bounds(rng: random.Random = rng) -> dict[str, bytes]:
                end = rng.choice([b"", b"\0", b"k%03d" % rng.randrange(600)])
                return {"key": rng.choice([b"k", b"k301"]), "range_end": end}

            compares = [
                Compare(**bounds(), target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"x")
                for _ in range(3)
            ]
            puts = [put_op(b"k%03d+" % n, b"v" * 20_000) for n in range(rng.choice([1, 50]))]
            ranges = [
                range_op(
                    **bounds(),
                    revision=rng.choice([0, 2, client.store.revision - 1]),
                    limit=rng.choice([0, 1]),
                    keys_only=True,
                    count_only=rng.random() < 0.2,
                )
                for _ in range(20)
            ]
            request = TxnRequest(compare=compares, success=puts + ranges, failure=puts + ranges)
            measured = finished(measure(client, request)).work
            before = client.store.work
            apply_txn(client.store, request)
            assert client.store.work - before <= measured


def test_dry_run_restarts_after_snapshot_restore(client: Client) -> None:
    client.txn(*(put_op(b"k%04d" % number) for number in range(3000)))
    request = TxnRequest(compare=[VALUES], success=[put_op(b"a")])
    check = measure(client, request)
    assert not check.step()
    client.delete(b"k", b"l")
    client.store.reload(client.backend)
    assert finished(check).work == OPERATION_WORK


@pytest.mark.parametrize("ahead", [-1, 0, 1])
def test_dry_run_counts_deleted_keys_of_historical_range(client: Client, ahead: int) -> None:
    client.txn(*(put_op(b"k%04d" % number) for number in range(3000)))
    client.delete(b"k", b"l")
    client.put(b"z")
    client.put(b"z")
    read = range_op(b"k", b"\0", limit=1, revision=client.store.revision + ahead)
    assert finished(measure(client, TxnRequest(success=[put_op(b"a"), read]))).work > 3000
