"""No step of a read does much, whatever is stored. The tests count what the store hands out."""

import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kvorum.mvcc import key_count_log
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.long_reads import long_txn, txn_inline
from kvorum.mvcc.range_stream import RangeChunks
from kvorum.mvcc.requests import range_inline
from kvorum.mvcc.txn import apply_txn
from kvorum.proto.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest
from kvorum.storage.backend import Backend
from tests.support.mvcc.stores import Client, open_client, put_op, range_op
from tests.support.rounds import rounds
from tests.support.rows import apply_range
from tests.support.seeds import seeds

pytestmark = [pytest.mark.pure, pytest.mark.slow]

DEAD_KEYS = 40_000
STEP_MAX = 10_000
"""Index keys, KiB of values and (a quarter each) logged changes."""


class Meter:
    """Counts work independently of `Store.work`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.count = 0
        self._monkeypatch = monkeypatch
        self._wrap(KeyIndex, "records_of", len)
        self._wrap(Backend, "get", lambda value: len(value or b"") // 1024)
        self._wrap(Backend, "revisions_within", lambda values: sum(map(len, values)) // 1024)
        self._wrap(key_count_log._Chunk, "_names", lambda keys: len(keys) // 4)

    def _wrap(self, owner: type, name: str, cost: Callable[[Any], int]) -> None:
        original = getattr(owner, name)

        def counted(*arguments: Any) -> Any:
            result = original(*arguments)
            self.count += cost(result)
            return result

        self._monkeypatch.setattr(owner, name, counted)

    def step(self, function: Callable[..., Any], *arguments: Any) -> Any:
        self.count = 0
        try:
            return function(*arguments)
        finally:
            assert self.count < STEP_MAX


@pytest.fixture(scope="module")
def queue() -> Iterator[Client]:
    """Keys that lived at revision 3 and are deleted at 4, beside small and large live ones."""
    with open_client() as client:
        large = [put_op(b"large/%02d" % number, b"v" * 1_000_000) for number in range(12)]
        client.txn(*large, *(put_op(b"live/%04d" % number) for number in range(1500)))
        client.txn(*(put_op(b"jobs/%05d" % number) for number in range(DEAD_KEYS)))
        client.delete(b"jobs/", b"jobs0")
        client.put(b"z")
        client.backend.commit()
        yield client


@pytest.fixture
def meter(queue: Client, monkeypatch: pytest.MonkeyPatch) -> Meter:
    for chunk in queue.store.index.key_counts._chunks:
        chunk._born = None  # as if nobody had counted yet
    return Meter(monkeypatch)


def random_range(rng: random.Random) -> RangeRequest:
    key, end = rng.choice(
        [(b"jobs/", b"\0"), (b"jobs/", b"jobs0"), (b"large/00", b""), (b"l", b"m")]
    )
    request = RangeRequest(key=key, range_end=end, revision=rng.choice([0, 2, 4]), keys_only=True)
    request.limit = rng.choice([0, 1, 20])
    request.count_only = rng.random() < 0.2
    return request


def test_newest_revision_visits_no_deleted_key(queue: Client, meter: Meter) -> None:
    request = TxnRequest(success=[range_op(b"jobs/", b"large/", limit=1)] * 128)
    assert meter.step(txn_inline, queue.store, request) is not None
    request = TxnRequest(success=[range_op(b"jobs/", b"\0", limit=1, keys_only=True)] * 2)
    meter.step(apply_txn, queue.store, request)


def test_count_at_an_old_revision_is_not_done_inline(queue: Client, meter: Meter) -> None:
    request = RangeRequest(key=b"a", range_end=b"\0", revision=2, count_only=True)
    assert meter.step(range_inline, queue.store, request, b"") is None


@rounds(2, 10)
def test_random_read_only_txn_takes_bounded_steps_and_answers_alike(
    count: int, queue: Client, meter: Meter
) -> None:
    for seed in seeds(count):
        rng = random.Random(seed)
        compares = [
            Compare(
                key=b"large/00", target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"%d" % n
            )
            for n in range(rng.choice([0, 30]))
        ]
        operations = [RequestOp(request_range=random_range(rng)) for _ in range(3)]
        request = TxnRequest(compare=compares, success=operations)
        inline = meter.step(txn_inline, queue.store, request)
        steps = meter.step(long_txn, queue.store, request)
        try:
            while True:
                meter.step(next, steps)
        except StopIteration as end:
            answer = b"".join(end.value.parts)
        expected = [queue.range(**fields_of(one.request_range)) for one in operations]
        responses = queue.txn(*operations, compare=compares).responses
        assert [list(one.response_range.kvs) for one in responses] == [
            list(one.kvs) for one in expected
        ]
        assert answer == apply_txn(queue.store, request)
        assert inline in {None, answer}


def fields_of(request: RangeRequest) -> dict[str, Any]:
    return {field.name: value for field, value in request.ListFields()}


def test_random_range_stream_takes_bounded_steps_and_answers_alike(
    queue: Client, meter: Meter
) -> None:
    for seed in seeds(12):
        request = random_range(random.Random(seed))
        chunks, answer = RangeChunks(queue.store, request, 1_500_000), b""
        steps = iter(chunks)
        while not chunks.is_last:
            answer += meter.step(next, steps)
        assert answer == apply_range(queue.store, request)
