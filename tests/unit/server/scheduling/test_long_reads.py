"""Reads of many keys: clients take turns, memory has a budget, equal reads share an answer."""

import asyncio
import gc
import random
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.errors import (
    CompactedError,
    LongReadRefusedError,
    PermissionDeniedError,
    StatusError,
    StoppedError,
)
from kvorum.mvcc.long_reads import Steps
from kvorum.mvcc.pins import Pins
from kvorum.mvcc.response_body import Chunks, Rows
from kvorum.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from kvorum.server.scheduling import long_reads, time_budget
from kvorum.server.scheduling.inline_reads import SHORT_RANGE_KEYS_MAX
from kvorum.server.scheduling.long_reads import LongRead, LongReads
from kvorum.server.scheduling.long_response import LongResponse, abandon
from kvorum.server.server import EtcdServer
from tests.support.seeds import seeds
from tests.support.server.members import DEADLINE_S, ask, running
from tests.support.waiting import async_wait_until

KEYS = 3000
CLIENTS = 5
ALL = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[EtcdServer]:
    async with running(tmp_path, max_txn_ops=KEYS) as started:
        puts = [PutRequest(key=b"k%05d" % number, value=b"v" * 100) for number in range(KEYS)]
        await ask(started.api.txn, TxnRequest(success=[RequestOp(request_put=put) for put in puts]))
        yield started


async def done(response: Any) -> Any:
    return await asyncio.wait_for(response, DEADLINE_S)


def read(server: EtcdServer, **fields: Any) -> LongRead:
    found = server.api.range(RangeRequest(**(ALL | fields)))
    assert isinstance(found, LongRead)
    return found


@pytest.fixture(autouse=True)
def one_step_per_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_budget, "TIME_SLICE_S", 0)
    monkeypatch.setattr(time_budget, "TURN_S_MAX", 0)  # or a stall of the process lengthens a turn


@pytest.fixture(autouse=True)
def without_garbage_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


def budget(server: EtcdServer, bytes_max: int) -> LongReads:
    """Let the server's long reads have another budget."""
    reads = server.reads.long
    reads._bytes_max, reads._starting_bytes_max = bytes_max, bytes_max // 4
    reads._unsent._bytes_max = bytes_max // 2
    return reads


async def taken(future: asyncio.Future[LongResponse]) -> bytes:
    with await done(future) as response:
        return bytes(response)


def deny() -> None:
    raise PermissionDeniedError


async def test_response_is_complete_and_releases_memory(server: EtcdServer) -> None:
    answer = await done(read(server).start("client"))
    response = RangeResponse.FromString(bytes(answer))
    assert [kv.key for kv in response.kvs] == [b"k%05d" % number for number in range(KEYS)]
    assert (response.count, response.header.revision) == (KEYS, server.state.store.revision)
    assert server.reads.long.held_bytes == len(answer)
    answer.release()
    assert server.reads.long.held_bytes == 0


@pytest.mark.parametrize("part", ["compare", "success", "failure"])
async def test_transaction_with_a_list_joins_long_work(server: EtcdServer, part: str) -> None:
    def read_txn(keys: int) -> Any:
        span = {"key": b"k", "range_end": b"k%05d" % keys}
        operation = {"request_range": span | {"serializable": True}}
        request = TxnRequest(**{part: [span if part == "compare" else operation]})
        return server.api.txn(request, request.SerializeToString())

    await async_wait_until(lambda: not time_budget.has_long_work())
    inline = read_txn(SHORT_RANGE_KEYS_MAX + 1)
    time_budget.call_in_turn(lambda: None)
    short, deferred = read_txn(SHORT_RANGE_KEYS_MAX), read_txn(SHORT_RANGE_KEYS_MAX + 1)
    assert (type(inline), type(short), type(deferred)) == (bytes, bytes, LongRead)
    assert bytes(await done(deferred.start("client"))) == inline


@pytest.mark.parametrize("fields", [{"count_only": True}, {"limit": 1}])
async def test_range_at_a_past_revision_joins_long_work(server: EtcdServer, fields: dict) -> None:
    past, put = server.state.store.revision, PutRequest(key=b"new")
    await ask(server.api.put, put)
    time_budget.call_in_turn(lambda: None)
    assert isinstance(server.api.range(RangeRequest(**ALL, **fields)), bytes)
    response = await done(read(server, revision=past, **fields).start("client"))
    assert RangeResponse.FromString(bytes(response)).count == KEYS


async def test_equal_reads_share_response_until_both_have_released_it(server: EtcdServer) -> None:
    first, second = await done(asyncio.gather(*(read(server).start(client) for client in "ab")))
    assert first.parts is second.parts
    for _ in range(2):
        first.release()
        assert server.reads.long.held_bytes == len(second) == len(bytes(second))
    later = await done(read(server).start("a"))
    assert later.parts is not second.parts, "it was read before"


async def test_denied_read_does_not_keep_the_response_of_an_equal_one(server: EtcdServer) -> None:
    denied = read(server)
    denied.check = deny
    futures = denied.start("a"), read(server).start("b")
    with pytest.raises(PermissionDeniedError):
        await done(futures[0])
    assert len(RangeResponse.FromString(await taken(futures[1])).kvs) == KEYS
    assert (server.reads.long.held_bytes, len(server.state.store.pins)) == (0, 0)


async def test_shared_read_sees_earlier_puts(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)
    api, put = server.api, PutRequest(key=b"new")
    answer = await done(read(server).start("slow client"))
    early = read(server).start("a")
    await until_idle(reads)
    await ask(api.put, put)
    late = read(server).start("b")
    answer.release()
    assert RangeResponse.FromString(bytes(await done(late))).kvs[-1].key == b"new"
    assert (await done(early)).parts is late.result().parts


@pytest.mark.parametrize("bytes_max", [10**9, 10**6], ids=["without slots", "with slots"])
async def test_clients_are_served_round_robin(server: EtcdServer, bytes_max: int) -> None:
    budget(server, bytes_max)
    ended: list[str] = []

    async def take(client: str, limit: int) -> None:
        await taken(read(server, limit=limit).start(client))
        ended.append(client)

    await asyncio.gather(*(take("greedy", 2000 + n) for n in range(20)), take("modest", 1999))
    assert "modest" in ended[: long_reads.SLOTS], ended


@pytest.mark.slow
@pytest.mark.parametrize("client", ["same", "other"])
@pytest.mark.parametrize("kind", ["compares", "deleted keys", "large"])
async def test_short_read_does_not_wait_for_the_end_of_a_long_one(
    server: EtcdServer, kind: str, client: str
) -> None:
    """The number of live keys says nothing of the work of the first two kinds."""
    budget(server, bytes_max=10**6)
    past = server.state.store.revision
    if kind == "deleted keys":
        await ask(server.api.delete_range, DeleteRangeRequest(key=b"k00100", range_end=b"l"))

    def long_read(number: int) -> LongRead:
        if kind != "compares":
            return read(server, revision=past, limit=KEYS + number)
        less = {"target": "MOD", "result": "LESS", **ALL}
        request = TxnRequest(
            compare=[Compare(mod_revision=99 + number + n, **less) for n in (0, 50)]
        )
        return server.api.txn(request, request.SerializeToString())

    long = [long_read(number).start("same") for number in range(3 * long_reads.SLOTS)]
    short = await taken(read(server, limit=100).start(client))
    assert len(RangeResponse.FromString(short).kvs) == 100
    assert not any(future.done() for future in long)
    await asyncio.gather(*map(taken, long))


async def test_reads_wait_for_memory_budget(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)  # one answer has four times as much
    held: list[int] = []

    async def take(limit: int) -> None:
        answer = await read(server, limit=limit).start(limit)
        held.append(reads.held_bytes)
        answer.release()

    answer = await done(read(server).start("slow client"))
    size = len(answer)
    others = [asyncio.ensure_future(take(2000 + number)) for number in range(5)]
    await until_idle(reads)
    assert not held
    answer.release()
    await done(asyncio.gather(*others))
    assert len(held) == 5
    assert max(held) < size + 100_000


async def test_starved_read_is_rejected_after_timeout(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)
    answer = await done(read(server).start("slow client"))
    future = read(server, limit=2000).start("other")
    await until_idle(reads)
    now_s = long_reads.monotonic_s()
    reads.expire(now_s)
    assert not future.done()
    reads.expire(now_s + long_reads.WAIT_S_MAX + 0.001)
    with pytest.raises(LongReadRefusedError, match=r"read fewer keys at a time \(limit\)"):
        await done(future)
    assert reads.refused_total == 1
    answer.release()
    await done(read(server, limit=2000).start("other"))  # the next one is served


async def test_full_queue_evicts_client_with_most_reads(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "READS_MAX", 3)
    greedy = [read(server, limit=2000 + number).start("greedy") for number in range(3)]
    with pytest.raises(LongReadRefusedError):
        read(server, limit=2500).start("greedy")
    modest = read(server, limit=2501).start("modest")
    with pytest.raises(LongReadRefusedError):
        await done(greedy[-1])
    await done(asyncio.gather(modest, *greedy[:-1]))


async def test_slow_client_does_not_block_small_reads(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)
    answer = await done(read(server).start("slow client"))
    many = read(server, limit=2000).start("a")
    time_budget.call_in_turn(lambda: None)
    few = await done(read(server, limit=150).start("a"))
    assert few.keys == 150
    await until_idle(reads)
    assert not many.done()
    answer.release()
    await done(many)


async def test_read_that_waits_for_a_place_holds_no_memory_and_no_pin(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)
    answer = await done(read(server).start("a"))  # of four times the budget
    second = read(server, limit=2000).start("b")
    await until_idle(reads)
    assert (len(reads), reads.held_bytes, len(server.state.store.pins)) == (1, len(answer), 0)
    second.cancel()
    await asyncio.sleep(0)
    assert len(reads) == 0


async def test_read_without_waiters_ends(server: EtcdServer) -> None:
    future = read(server).start("a")
    await asyncio.sleep(0)
    assert server.reads.long.held_bytes > 0
    assert future.cancel()
    await async_wait_until(
        lambda: server.reads.long.held_bytes == 0 and not server.state.store.pins
    )


async def test_response_over_grpc_limit_is_rejected(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "MESSAGE_BYTES_MAX", 100_000)
    with pytest.raises(StatusError, match="trying to send message larger than max"):
        await done(read(server).start("a"))
    assert server.reads.long.held_bytes == 0


async def test_stop_fails_waiting_reads(server: EtcdServer) -> None:
    future = read(server).start("a")
    await server.stop()
    with pytest.raises(StoppedError):
        await done(future)


async def test_snapshot_restore_restarts_read(
    server: EtcdServer,
) -> None:
    future = read(server).start("a")
    await asyncio.sleep(0)
    server.state.store.reload(server.state.backend)
    response = RangeResponse.FromString(bytes(await done(future)))
    assert len(response.kvs) == KEYS


def sized_read(reads: LongReads, name: int, growth: list[int], *, fails: bool = False) -> LongRead:
    """A read that takes `growth` bytes step by step, and whose answer has what is left."""
    store = reads._store

    def steps() -> Steps:
        pin = store.pins.add(1)
        try:
            for size in growth:
                store.work += long_reads.STEP_WORK
                yield size
        finally:
            pin.release()
        if fails:
            raise CompactedError
        return Chunks([bytes(sum(growth))], 1, {0: Rows(b"", sum(growth), False)}, 1)

    return LongRead(reads, RangeRequest(limit=name), lambda _: (b"", steps()))


def scheduler(bytes_max: int) -> LongReads:
    store: Any = SimpleNamespace(reloads=0, work=0, compact_revision=2, pins=Pins())
    return LongReads(store, lambda *_: None, bytes_max)


async def until_idle(reads: LongReads) -> None:
    """Return when no read can advance."""
    await asyncio.sleep(0)
    while reads._scheduled:  # noqa: ASYNC110
        await asyncio.sleep(0)


def set_reserve(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """Set what small reads may take beyond the budget: half while they run, half once done."""
    monkeypatch.setattr(long_reads, "ALLOWANCE_BYTES", max(1, size // 2 // CLIENTS))
    monkeypatch.setattr(long_reads, "SMALL_BYTES_MAX", size // 2 // CLIENTS)
    monkeypatch.setattr(long_reads, "STARTING_BYTES_MAX", size // 2)


async def test_response_over_budget_leaves_reserve_to_small_reads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_reserve(monkeypatch, 100)
    reads = scheduler(1000)
    await done(sized_read(reads, 0, [5000]).start("slow client"))
    few = sized_read(reads, 1, [10]).start("other")
    await until_idle(reads)
    assert few.done()


async def test_small_read_waits_only_for_responses_of_its_own_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_reserve(monkeypatch, 100)
    reads = scheduler(1000)
    for name in range(200):
        slow, fast = (sized_read(reads, name, [10]).start(client) for client in (name, "fast"))
        await until_idle(reads)
        fast.result().release()
    large = sized_read(reads, 200, [10] * 3).start("fast")
    own = [sized_read(reads, name, [10]).start(199) for name in (201, 202)]
    small = sized_read(reads, 203, [1] * 10).start("fast")
    await until_idle(reads)
    assert [future.done() for future in (small, large, *own)] == [True, False, True, False]
    assert slow.result().delays_others()
    abandon(own[0])
    await done(own[1])


async def test_stalled_client_cannot_take_whole_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    set_reserve(monkeypatch, 20)
    reads = scheduler(1000)
    unsent = [sized_read(reads, name, [50]).start("slow client") for name in range(100)]
    await until_idle(reads)
    shared = sized_read(reads, 99, [50]).start("other")
    await until_idle(reads)
    assert shared.done()
    assert not unsent[98].done()
    reads.stop(StoppedError())
    await asyncio.gather(*unsent, return_exceptions=True)


async def test_equal_large_reads_that_began_apart_queue_as_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_reserve(monkeypatch, 100)
    reads, futures = scheduler(10**6), []
    for client in range(20):
        futures.append(sized_read(reads, 0, [10] * 200).start(client))
        await async_wait_until(lambda: len(reads._lanes[long_reads._Stage.STARTING]) < 2)
    responses = await done(asyncio.gather(*futures))
    assert len({id(response.parts) for response in responses}) < len(futures)


@pytest.mark.slow
async def test_random_reads_end_and_release_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in seeds(200):
        rng = random.Random(seed)
        reserve = rng.choice([1, 100, 1000])
        set_reserve(monkeypatch, reserve)
        await run_random_reads(rng, rng.choice([100, 1000, 5000]), reserve)


async def run_random_reads(rng: random.Random, budget: int, reserve: int) -> None:
    """Start, deny, fail, cancel and send reads. Nothing expires, so a deadlock would last."""
    reads = scheduler(budget)
    futures: list[asyncio.Future[LongResponse]] = []
    step_max, steps_max = rng.choice([10, 100, 1000]), 20

    def start(name: int) -> None:
        sizes = random.Random(name)  # equal requests have equal answers
        scale = sizes.choice([0, 1, step_max])
        growth = [sizes.randint(0, scale) for _ in range(sizes.randint(0, steps_max))]
        if sizes.random() < 0.3:
            growth.append(-sizes.randint(0, sum(growth)))  # as a sort frees its keys
        read = sized_read(reads, name, growth, fails=sizes.random() < 0.1)
        read.check = deny if rng.random() < 0.1 else None
        futures.append(read.start(rng.randrange(CLIENTS)))

    async def send_all() -> None:
        for future in [future for future in futures if future.done()]:
            futures.remove(future)
            abandon(future)
        await until_idle(reads)
        assert not futures or any(future.done() for future in futures), "deadlock"

    names = [rng.getrandbits(30) for _ in range(40)]
    for _ in range(rng.randrange(100)):
        action = rng.random()
        if action < 0.5:
            start(rng.choice(names))
        elif action < 0.65 and futures:
            abandon(futures.pop(rng.randrange(len(futures))))
        elif action < 0.7:
            await send_all()
        elif action < 0.72:
            reads._store.reloads += 1
        for _ in range(rng.randrange(8)):
            await asyncio.sleep(0)
            # Beyond the limits go the oldest read in a slot, and one step of any other.
            assert reads.held_bytes <= budget + reserve + (2 * steps_max + 2) * step_max
    while futures:
        await send_all()
    await until_idle(reads)
    assert (len(reads), reads.held_bytes, len(reads._store.pins)) == (0, 0, 0)
    assert not any((reads._joinable, reads._read_count, *reads._lanes.values()))
    assert not reads._unsent.bytes_by_payer
