"""The log's writer on a real log."""

import asyncio
import os
import threading
from collections.abc import Sequence
from pathlib import Path

import pytest

from kvorum.proto.raftpb import Entry, HardState
from kvorum.server.replication.wal_thread import AppendJob, WalJob, WalWriter
from kvorum.wal import Wal, WalContents, WalSnapshot
from kvorum.wal.writer import WalFailedError
from tests.support.server.members import DEADLINE_S
from tests.support.waiting import async_wait_until


class Bench:
    """A writer, and what it told."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / "wal"
        self.wal = Wal.create(self.folder, b"", fsync=False)
        self.saved: list[list[int]] = []
        """What each write held."""
        self.done: list[object] = []
        self.failures: list[BaseException] = []
        self.writer = WalWriter(self.wal, asyncio.get_running_loop(), self.failures.append)
        self.writer._save = self._save

    def _save(self, state: HardState | None, entries: Sequence[Entry], *, must_sync: bool) -> None:
        self.saved.append([entry.index for entry in entries])
        self.wal.save(state, entries, must_sync=must_sync)

    def submit(self, *indexes: int, state: HardState | None = None) -> None:
        entries = [Entry(0, 1, index, b"data") for index in indexes]
        self.writer.submit(AppendJob(entries, state, True, lambda: self.done.append(indexes)))

    def hold(self) -> threading.Event:
        """Keep the thread busy until the event is set."""
        go_on = threading.Event()
        self.writer.submit(WalJob(lambda: go_on.wait(DEADLINE_S), lambda: self.done.append("held")))
        return go_on

    def read_back(self) -> WalContents:
        wal, contents = Wal.open(self.folder, WalSnapshot(0, 0), fsync=False)
        wal.close()
        return contents


@pytest.fixture
async def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


async def test_queued_appends_are_batched_and_finish_in_order(bench: Bench) -> None:
    go_on = bench.hold()
    for index in range(1, 51):
        bench.submit(index)
    go_on.set()
    await async_wait_until(lambda: len(bench.done) == 51)
    assert bench.done == ["held", *((index,) for index in range(1, 51))]
    assert bench.saved == [list(range(1, 51))]
    await bench.writer.stop(None)
    assert [entry.index for entry in bench.read_back().entries] == list(range(1, 51))


async def test_barrier_splits_no_group_commit_and_needs_no_event_loop(bench: Bench) -> None:
    go_on = bench.hold()
    bench.submit(1)
    wait = bench.writer.barrier()
    bench.submit(2)
    go_on.set()
    wait()
    assert bench.saved == [[1, 2]]
    await bench.writer.stop(None)


@pytest.mark.parametrize("has_ended", [False, True])
async def test_barrier_after_stop_passes_before_the_loop_has_run_any_callback(
    bench: Bench, has_ended: bool
) -> None:
    """Newer Pythons do not yield to the loop when they await a thread that has finished."""
    go_on = bench.hold()
    bench.submit(1)
    stopped = asyncio.ensure_future(bench.writer.stop(None))
    if has_ended:
        go_on.set()
        bench.writer._writer.join()
    wait = bench.writer.barrier()
    go_on.set()
    wait()
    assert bench.done == []
    await stopped
    assert [entry.index for entry in bench.read_back().entries] == [1]


async def test_wal_job_keeps_order_between_appends(bench: Bench) -> None:
    go_on = bench.hold()
    seen: list[int] = []
    bench.submit(1)
    bench.writer.submit(
        WalJob(lambda: seen.append(len(bench.saved)), lambda: bench.done.append("work"))
    )
    bench.submit(2)
    go_on.set()
    await async_wait_until(lambda: len(bench.done) == 4)
    assert bench.done == ["held", (1,), "work", (2,)]
    assert seen == [1]
    await bench.writer.stop(None)


async def test_batch_writes_newest_hard_state(bench: Bench) -> None:
    go_on = bench.hold()
    bench.submit(1, state=HardState(1, 1, 0))
    bench.submit(2, state=HardState(1, 1, 1))
    bench.submit(3)
    go_on.set()
    await bench.writer.stop(None)
    assert bench.read_back().hard_state == HardState(1, 1, 1)


async def test_stop_drains_queue_and_writes_last_hard_state(bench: Bench) -> None:
    bench.submit(1)
    bench.submit(2)
    await bench.writer.stop(HardState(1, 1, 2))
    contents = bench.read_back()
    assert [entry.index for entry in contents.entries] == [1, 2]
    assert contents.hard_state == HardState(1, 1, 2)


async def test_waited_time_is_that_of_the_unfinished_job(bench: Bench) -> None:
    assert bench.writer.waited_s() == 0
    go_on = bench.hold()
    await async_wait_until(lambda: bench.writer.waited_s() > 0.05)
    go_on.set()
    await async_wait_until(lambda: bench.writer.waited_s() == 0)
    await bench.writer.stop(None)


async def test_failed_write_is_reported_and_completes_no_job(bench: Bench) -> None:
    go_on = bench.hold()
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, bench.wal._fd)
    os.close(null)
    bench.submit(1)
    bench.submit(2)
    wait = bench.writer.barrier()
    go_on.set()
    with pytest.raises(WalFailedError):
        await asyncio.to_thread(wait)
    await async_wait_until(lambda: bench.failures)
    assert bench.done == ["held"]
    await asyncio.wait_for(bench.writer.stop(None), DEADLINE_S)
