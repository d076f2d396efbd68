"""Reads of many keys: clients take turns, memory has a budget, equal reads share an answer."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.errors import LongReadRefusedError, StatusError, StoppedError
from kvorum.mvcc.long_reads import Chunks, Steps
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest
from kvorum.server.interfaces import read_scheduler, time_budget
from kvorum.server.interfaces.read_scheduler import LongRead, LongResponse, ReadScheduler
from kvorum.server.server import EtcdServer
from tests.seeds import seeds
from tests.unit.server.members import DEADLINE_S, running
from tests.waiting import async_wait_until, in_time

KEYS = 3000
FEW = 1500
ALL = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[EtcdServer]:
    async with running(tmp_path, max_txn_ops=KEYS) as started:
        puts = [PutRequest(key=b"k%05d" % number, value=b"v" * 100) for number in range(KEYS)]
        request = TxnRequest(success=[RequestOp(request_put=put) for put in puts])
        await done(started.api.txn(request, request.SerializeToString()))
        yield started


async def done(response: Any) -> Any:
    return await in_time(response, DEADLINE_S)


def read(server: EtcdServer, **fields: Any) -> LongRead:
    found = server.api.range(RangeRequest(**(ALL | fields)))
    assert isinstance(found, LongRead)
    return found


@pytest.fixture(autouse=True)
def few_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reads of 1,500 keys are of few, those of all are not."""
    monkeypatch.setattr(read_scheduler, "FEW_KEYS", FEW)
    monkeypatch.setattr(
        time_budget, "TIME_SLICE_S", 0
    )  # one step a turn, however quick the machine is


def budget(server: EtcdServer, bytes_max: int) -> ReadScheduler:
    """Let the server's long reads have another budget."""
    server.reads.long = ReadScheduler(server.state.store, lambda *_: None, bytes_max)
    return server.reads.long


async def test_response_is_complete_and_releases_memory(server: EtcdServer) -> None:
    answer = await done(read(server).start("client"))
    response = RangeResponse.FromString(bytes(answer))
    assert [kv.key for kv in response.kvs] == [b"k%05d" % number for number in range(KEYS)]
    assert (response.count, response.header.revision) == (KEYS, server.state.store.revision)
    assert server.reads.long.held_bytes == len(answer)
    del answer
    await async_wait_until(lambda: server.reads.long.held_bytes == 0)


@pytest.mark.parametrize("part", ["compare", "success", "failure"])
async def test_transaction_with_a_list_joins_long_work(server: EtcdServer, part: str) -> None:
    def read_txn(keys: int) -> Any:
        span = {"key": b"k", "range_end": b"k%05d" % keys}
        operation = {"request_range": span | {"serializable": True}}
        request = TxnRequest(**{part: [span if part == "compare" else operation]})
        return server.api.txn(request, request.SerializeToString())

    await async_wait_until(lambda: not time_budget.has_long_work())
    inline = read_txn(65)
    time_budget.call_in_turn(lambda: None)
    short, deferred = read_txn(64), read_txn(65)
    assert (type(inline), type(short), type(deferred)) == (bytes, bytes, LongRead)
    assert bytes(await done(deferred.start("client"))) == inline


@pytest.mark.parametrize("fields", [{"count_only": True}, {"limit": 1}])
async def test_range_at_a_past_revision_joins_long_work(server: EtcdServer, fields: dict) -> None:
    past, put = server.state.store.revision, PutRequest(key=b"new")
    await done(server.api.put(put, put.SerializeToString()))
    time_budget.call_in_turn(lambda: None)
    assert isinstance(server.api.range(RangeRequest(**ALL, **fields)), bytes)
    response = await done(read(server, revision=past, **fields).start("client"))
    assert RangeResponse.FromString(bytes(response)).count == KEYS


async def test_equal_reads_share_response(server: EtcdServer) -> None:
    first, second = (read(server).start(client) for client in "ab")
    assert await done(first) is await done(second)
    assert await done(read(server).start("a")) is not first.result(), "it was read before"


async def test_shared_read_sees_earlier_puts(server: EtcdServer) -> None:
    budget(server, bytes_max=100_000)
    api, put = server.api, PutRequest(key=b"new")
    answer = await done(read(server).start("slow client"))
    early = read(server).start("a")
    await done(api.put(put, put.SerializeToString()))
    late = read(server).start("b")
    del answer
    assert RangeResponse.FromString(bytes(await done(late))).kvs[-1].key == b"new"
    assert await done(early) is late.result()


async def test_clients_are_served_round_robin(server: EtcdServer) -> None:
    ended: list[str] = []

    def start(client: str, limit: int) -> asyncio.Future[LongResponse]:
        future = read(server, limit=limit).start(client)
        future.add_done_callback(lambda _: ended.append(client))
        return future

    greedy = [start("greedy", 2000 + number) for number in range(20)]
    modest = start("modest", 1999)
    await done(asyncio.gather(modest, *greedy))
    assert "modest" in ended[: 2 * read_scheduler.RUNNING_MAX], ended


async def test_reads_wait_for_memory_budget(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)  # one answer has four times as much
    held: list[int] = []

    async def take(limit: int) -> None:
        answer = await read(server, limit=limit).start(limit)
        held.append(reads.held_bytes)
        del answer

    answer = await done(read(server).start("slow client"))
    size = len(answer)
    others = [asyncio.ensure_future(take(2000 + number)) for number in range(5)]
    for _ in range(50):
        await asyncio.sleep(0)
    assert not held
    del answer
    await done(asyncio.gather(*others))
    assert len(held) == 5
    assert max(held) < size + 100_000


async def test_starved_read_is_rejected_after_timeout(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = budget(server, bytes_max=100_000)
    answer = await done(read(server).start("slow client"))
    future = read(server, limit=2000).start("other")
    now_s = read_scheduler.monotonic_s()
    reads.expire(now_s)
    assert not future.done()
    reads.expire(now_s + read_scheduler.WAIT_S_MAX + 0.001)
    with pytest.raises(LongReadRefusedError, match=r"read fewer keys at a time \(limit\)"):
        await done(future)
    assert reads.refused_total == 1
    del answer
    await done(read(server, limit=2000).start("other"))  # the next one is served


async def test_full_queue_evicts_client_with_most_reads(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_scheduler, "WAITING_MAX", 3)
    greedy = [read(server, limit=2000 + number).start("greedy") for number in range(3)]
    with pytest.raises(LongReadRefusedError):
        read(server, limit=2500).start("greedy")
    modest = read(server, limit=2501).start("modest")
    with pytest.raises(LongReadRefusedError):
        await done(greedy[-1])
    await done(asyncio.gather(modest, *greedy[:-1]))


async def test_slow_client_does_not_block_small_reads(server: EtcdServer) -> None:
    budget(server, bytes_max=100_000)
    answer = await done(read(server).start("slow client"))
    many = read(server, limit=2000).start("a")
    few = await done(read(server, limit=FEW).start("a client behind it"))
    assert few.keys == FEW
    assert not many.done()
    del answer, few
    await done(many)


async def test_cancelled_read_does_not_block_compaction(server: EtcdServer) -> None:
    reads = budget(server, bytes_max=100_000)
    first = read(server).start("a")
    await async_wait_until(lambda: reads.held_bytes > 0)
    second = read(server, limit=2000).start("b")
    answer = await done(first)  # of four times the budget: the second can not go on
    for _ in range(20):
        await asyncio.sleep(0)
    second.cancel()
    reads.expire(read_scheduler.monotonic_s())
    assert not server.state.store.revisions_read
    assert len(reads) == 0
    del answer


async def test_read_without_waiters_ends(server: EtcdServer) -> None:
    future = read(server).start("a")
    await asyncio.sleep(0)
    assert server.reads.long.held_bytes > 0
    assert future.cancel()
    await async_wait_until(
        lambda: server.reads.long.held_bytes == 0 and not server.state.store.revisions_read
    )


async def test_response_over_grpc_limit_is_rejected(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_scheduler, "MESSAGE_BYTES_MAX", 100_000)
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


def sized_read(reads: ReadScheduler, name: int, keys: int, growth: list[int]) -> LongRead:
    """A read that takes `growth` bytes step by step, and whose answer has what is left."""

    def steps() -> Steps:
        yield from growth
        return Chunks([bytes(sum(growth))], keys)

    return LongRead(reads, RangeRequest(limit=name), keys, lambda _: (b"", steps()))


def scheduler(bytes_max: int) -> ReadScheduler:
    store: Any = SimpleNamespace(reloads=0)
    return ReadScheduler(store, lambda *_: None, bytes_max)


async def until_idle(reads: ReadScheduler) -> None:
    """Return when no read can advance. Freed memory reaches the scheduler a turn later."""
    await asyncio.sleep(0)
    while reads._scheduled:  # noqa: ASYNC110
        await asyncio.sleep(0)


async def test_response_over_budget_leaves_reserve_to_small_reads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(read_scheduler, "RESERVE_BYTES", 100)
    reads = scheduler(1000)
    huge = await done(sized_read(reads, 0, KEYS, [5000]).start("slow client"))
    few = sized_read(reads, 1, 1, [10]).start("other")
    await until_idle(reads)
    assert few.done()
    del huge


async def test_stalled_client_cannot_take_whole_budget() -> None:
    reads = scheduler(1000)
    unsent = [sized_read(reads, name, KEYS, [50]).start("slow client") for name in range(100)]
    await until_idle(reads)
    shared = sized_read(reads, 99, KEYS, [50]).start("other")
    await until_idle(reads)
    assert shared.done()
    assert not unsent[98].done()
    reads.stop(StoppedError())
    await asyncio.gather(*unsent, return_exceptions=True)


async def test_scheduler_makes_progress_with_random_sizes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for seed in seeds(200):
        rng = random.Random(seed)
        reserve = rng.choice([1, 100, 1000])
        monkeypatch.setattr(read_scheduler, "RESERVE_BYTES", reserve)
        await run_random_reads(rng, rng.choice([100, 1000, 5000]), reserve)


async def run_random_reads(rng: random.Random, budget: int, reserve: int) -> None:
    """Start, cancel and send reads at random. Nothing expires, so a deadlock would last."""
    reads = scheduler(budget)
    futures: list[asyncio.Future[LongResponse]] = []
    step_max, steps_max = rng.choice([10, 100, 1000]), 20

    def start(name: int) -> None:
        sizes = random.Random(name)  # equal requests have equal answers
        scale = sizes.choice([0, 1, step_max])
        growth = [sizes.randint(0, scale) for _ in range(sizes.randint(0, steps_max))]
        if sizes.random() < 0.3:
            growth.append(-sizes.randint(0, sum(growth)))  # as a sort frees its keys
        read = sized_read(reads, name, sizes.choice([1, KEYS]), growth)
        futures.append(read.start(rng.randrange(5)))

    async def send_all() -> None:
        futures[:] = [future for future in futures if not future.done()]
        await until_idle(reads)
        assert not futures or any(future.done() for future in futures), "deadlock"

    names = [rng.getrandbits(30) for _ in range(40)]
    for _ in range(rng.randrange(100)):
        action = rng.random()
        if action < 0.5:
            start(rng.choice(names))
        elif action < 0.65 and futures:
            futures.pop(rng.randrange(len(futures))).cancel()  # or sent, if it is done
        elif action < 0.7:
            await send_all()
        for _ in range(rng.randrange(8)):
            await asyncio.sleep(0)
            # Beyond the limits go one read of each class, and one step of any other.
            assert reads.held_bytes <= budget + reserve + (2 * steps_max + 2) * step_max
    while futures:
        await send_all()
    await until_idle(reads)
    assert (len(reads), reads.held_bytes) == (0, 0)
