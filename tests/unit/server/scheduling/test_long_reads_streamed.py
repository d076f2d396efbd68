"""A huge range is read as it is sent, and still shows one revision."""

import asyncio
import random
from pathlib import Path

import pytest

from kvorum.errors import CompactedError, StatusError
from kvorum.mvcc import long_reads, pins
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest
from kvorum.server.scheduling import long_reads as scheduling
from kvorum.server.scheduling import time_budget, unsent
from kvorum.server.scheduling.long_reads import LongRead
from tests.support.rows import apply_range
from tests.support.seeds import seeds
from tests.support.server.members import ask, running
from tests.support.waiting import async_wait_until

KEYS = 120
HELD_BYTES = 2000


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(long_reads, "HELD_BYTES_MAX", HELD_BYTES)
    monkeypatch.setattr(long_reads, "STEP_BYTES", 500)
    monkeypatch.setattr(unsent, "STEP_BYTES", 500)


async def put(server, number, value):
    await ask(server.api.put, PutRequest(key=b"k%03d" % number, value=value))


async def fill(server):
    await asyncio.gather(*(put(server, number, b"v" * 300) for number in range(KEYS)))


def read_all(server, **fields) -> LongRead:
    time_budget.call_in_turn(lambda: None)  # a list joins long work
    found = server.api.range(RangeRequest(key=b"k", range_end=b"l", serializable=True, **fields))
    assert isinstance(found, LongRead)
    return found


async def compact(server):
    request = CompactionRequest(revision=server.state.store.revision)
    if request.revision > server.state.store.compact_revision:
        await ask(server.api.compact, request)


@pytest.mark.slow
@pytest.mark.parametrize("read_ahead_bytes", [0, 2 * HELD_BYTES], ids=["located", "read twice"])
async def test_response_is_unchanged_by_writes_and_compactions(
    tmp_path: Path, monkeypatch, read_ahead_bytes
):
    monkeypatch.setattr(long_reads, "READ_AHEAD_BYTES", read_ahead_bytes)
    async with running(tmp_path, compaction_sleep_interval_s=0.0001) as server:
        store = server.state.store
        for seed in seeds(10):
            rng = random.Random(seed)
            await fill(server)
            store.backend.commit()
            read = read_all(
                server,
                limit=rng.choice((0, 70, 1000)),
                sort_order=rng.randrange(3),
                sort_target=rng.randrange(5),
                min_mod_revision=rng.choice((0, store.revision - 100)),
            )
            expected = apply_range(store, read.request, server.api.header())
            response = await read.start("client", streamed=True)
            assert server.reads.long.held_bytes < len(expected) / 3
            received = []
            for part in filter(None, response):
                received.append(part)
                number = rng.randrange(KEYS)
                if rng.random() < 0.5:
                    await put(server, number, rng.randbytes(rng.randrange(600)))
                else:
                    delete = DeleteRangeRequest(key=b"k%03d" % number, range_end=b"k%03d9" % number)
                    await ask(server.api.delete_range, delete)
                if rng.random() < 0.2:
                    await compact(server)
                    store.backend.commit()
            assert (b"".join(received), len(response)) == (expected, len(expected))
            response.release()
            await async_wait_until(lambda: not (store.compactions or server.reads.long.held_bytes))
            assert not store.pins


async def test_waiting_compaction_does_not_make_a_slow_client_droppable(server):
    await fill(server)
    response = await read_all(server).start("client", streamed=True)
    await put(server, 0, b"")
    await compact(server)
    assert not response.delays_others()


@pytest.mark.pure
async def test_compaction_revokes_the_pin_of_a_response_that_is_never_released(server, monkeypatch):
    await fill(server)
    response = await read_all(server).start("client", streamed=True)
    await fill(server)
    await compact(server)
    store = server.state.store
    assert not store.step_compaction()
    assert not store.counters.rows_compacted
    monkeypatch.setattr(pins, "WAIT_S_MAX", 0.0)
    await async_wait_until(lambda: not store.compactions)
    assert (store.counters.rows_compacted, len(store.pins)) == (KEYS, 0)
    with pytest.raises(CompactedError):
        bytes(response)


async def test_other_callers_get_all_parts_of_an_equal_read(server):
    await fill(server)
    streamed = read_all(server).start("gRPC", streamed=True)
    whole = await read_all(server).start("gateway")
    assert b"".join(whole.parts) == bytes(await streamed)


async def test_unread_rows_count_toward_the_message_limit(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(scheduling, "MESSAGE_BYTES_MAX", 10 * HELD_BYTES)
    async with running(tmp_path) as server:
        await fill(server)
        with pytest.raises(StatusError, match="larger than max"):
            await read_all(server).start("client", streamed=True)
        await async_wait_until(lambda: not server.state.store.pins)
        assert server.reads.long.held_bytes == 0
