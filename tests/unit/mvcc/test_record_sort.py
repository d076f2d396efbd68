"""A range that selects by the index responds alike, and loads only the values that it returns."""

import random
from functools import partial
from typing import Any

import pytest

from kvorum.mvcc import long_reads
from kvorum.mvcc.checks import SINGLE_KEYS_MAX, Lookup, check_txn
from kvorum.mvcc.long_reads import long_range, txn_inline
from kvorum.mvcc.requests import range_inline
from kvorum.mvcc.txn import apply_txn
from kvorum.mvcc.txn_limits import DryRun
from kvorum.mvcc.work import INLINE_WORK_MAX
from kvorum.proto.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest
from kvorum.storage.backend import Backend
from tests.support.mvcc.stores import Client, delete_op, finished, open_client, put_op, range_op
from tests.support.rounds import rounds
from tests.support.rows import apply_range
from tests.support.seeds import seeds
from tests.unit.mvcc.test_long_reads import answer

WAITERS: dict[str, Any] = {"key": b"lock/", "range_end": b"lock0", "limit": 1}
OWNER = WAITERS | {"sort_target": RangeRequest.CREATE, "sort_order": RangeRequest.ASCEND}
PREVIOUS = OWNER | {"sort_order": RangeRequest.DESCEND, "max_create_revision": 5}
FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


def random_writes(rng: random.Random) -> list[RequestOp]:
    """Keys that share a revision, whose sub revisions are not in key order."""
    keys = [b"k%02d" % number for number in rng.sample(range(40), rng.randint(1, 8))]
    return [delete_op(key) if rng.random() < 0.2 else put_op(key, rng.randbytes(2)) for key in keys]


def random_range(rng: random.Random, revision: int) -> RangeRequest:
    fields: dict[str, Any] = {
        name: rng.choice([-1, 2**63 - 1, *(revision - rng.randrange(30) for _ in range(6))])
        for name in rng.sample(FILTERS, rng.choice([0, 0, 1, 1, 2, 4]))
    }
    fields |= {"sort_order": rng.randrange(3), "sort_target": rng.randrange(6)}
    return RangeRequest(
        key=rng.choice([b"k", b"k10"]),
        range_end=rng.choice([b"", b"a", b"k30", b"l", b"\0", b"\0"]),
        limit=rng.choice([-1, 0, 1, 1, 2, rng.randrange(40), 2**63 - 1]),
        keys_only=rng.random() < 0.2,
        count_only=rng.random() < 0.05,
        **fields,
    )


def disturb(client: Client, rng: random.Random) -> None:
    if rng.random() < 0.3:
        client.txn(*random_writes(rng))


@rounds(4, 100)
def test_random_range_equals_the_later_read_of_its_revision(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "STEP_RECORDS", 7)
    monkeypatch.setattr(long_reads, "RUN_KEYS", 10)
    for seed in seeds(count):
        rng = random.Random(seed)
        with open_client() as client:
            client.store.index.loose_max = 20  # the other records are packed
            for number in range(1, 120):
                store = client.store
                request = random_range(rng, store.revision)
                txn = client.txn(*random_writes(rng), RequestOp(request_range=request))
                in_txn, revision = txn.responses[-1].response_range, store.revision
                in_txn.ClearField("header")
                responses = {
                    in_txn.SerializeToString(),
                    range_inline(store, request, b""),
                    answer(long_range(store, request), partial(disturb, client, rng)),
                }
                client.put(b"z")
                request.revision = revision
                assert responses == {apply_range(store, request)}, (seed, request)
                if number % 40 == 0:
                    client.compact(revision)
                if number == 90:
                    client.restart()


def add_waiters(client: Client, count: int) -> None:
    for first in range(10):
        client.txn(*(put_op(b"lock/%05d" % number) for number in range(first, count, 10)))


def dry_run(client: Client, request: TxnRequest) -> DryRun:
    lookups: list[Lookup] = []
    check_txn(request, lookups=lookups)
    return DryRun(client.store, request, lookups)


@pytest.fixture
def loaded(monkeypatch: pytest.MonkeyPatch) -> set[bytes]:
    """The values that the backend has returned."""
    values: set[bytes] = set()

    def record(name: str) -> None:
        original = getattr(Backend, name)

        def read(*arguments: Any) -> Any:
            result = original(*arguments)
            values.update(result if isinstance(result, list) else [result])
            return result

        monkeypatch.setattr(Backend, name, read)

    for name in ("get", "revisions_within"):
        record(name)
    return values


@pytest.mark.pure
@pytest.mark.parametrize("waiters", [1000, 3000])
def test_turn_of_a_lock_is_inline_and_loads_only_what_it_returns(
    client: Client, loaded: set[bytes], waiters: int
) -> None:
    add_waiters(client, waiters)
    acquire = TxnRequest(
        compare=[Compare(key=b"lock/new", target=Compare.CREATE, create_revision=0)],
        success=[put_op(b"lock/new"), range_op(**OWNER)],
        failure=[range_op(b"lock/new"), range_op(**OWNER)],
    )
    check = dry_run(client, acquire)
    assert check.step()
    assert check.work > 2 * waiters
    assert not loaded
    for read in (
        partial(apply_txn, client.store, acquire),
        partial(range_inline, client.store, RangeRequest(**PREVIOUS), b""),
        partial(txn_inline, client.store, TxnRequest(success=[range_op(**PREVIOUS)])),
    ):
        loaded.clear()
        assert read() is not None
        assert len(loaded) == 1


@pytest.mark.pure
def test_sort_in_steps_also_loads_only_the_keys_that_changed_meanwhile(
    client: Client, loaded: set[bytes]
) -> None:
    add_waiters(client, INLINE_WORK_MAX + 1)
    last = RangeRequest(**WAITERS, sort_order=RangeRequest.DESCEND)
    request = RangeRequest(**PREVIOUS)
    assert range_inline(client.store, last, b"") is None
    assert range_inline(client.store, request, b"") is None
    expected = apply_range(client.store, request)
    steps = long_range(client.store, request)
    assert answer(steps, lambda: client.put(b"lock/04000")) == expected
    assert len(loaded) == 2


@pytest.mark.parametrize(("ranges", "names_revision"), [(1, True), (SINGLE_KEYS_MAX + 1, False)])
def test_dry_run_of_sorts_counts_large_values(
    client: Client, ranges: int, names_revision: bool
) -> None:
    client.txn(*(put_op(b"lock/%d" % number, b"v" * 100_000) for number in range(5)))
    read = range_op(**OWNER, revision=client.store.revision if names_revision else 0)
    request = TxnRequest(success=[put_op(b"a"), *[read] * ranges])
    measured = finished(dry_run(client, request)).work
    before = client.store.work
    apply_txn(client.store, request)
    assert client.store.work - before <= measured
