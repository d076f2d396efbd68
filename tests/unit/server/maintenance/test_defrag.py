"""The member's side of defragmentation: workers, and one run at a time."""

import asyncio
import errno
import logging
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from kvorum.datadir.defrag import defragment_at_start
from kvorum.errors import StatusError, StoppedError
from kvorum.logs.outputs import stdlib_logger
from kvorum.server.maintenance.defrag import Defragmenter
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.workers.pool import DatabaseWorkers
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import CONSISTENT_INDEX, KEY, META, encode_u64
from kvorum.storage.online_defrag import Rewrite
from tests.support.exhaustion import no_thread_left
from tests.support.rows import revision_key

pytestmark = pytest.mark.usefixtures("forked_workers")

DEADLINE_S = 60.0
ROWS = 3000


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    with Backend.open(tmp_path / "db", fsync=False, batch_interval_s=0) as opened:
        for number in range(2, ROWS):
            opened.put(KEY, revision_key(number, 0), b"v" * 100)
        opened.put(META, CONSISTENT_INDEX, encode_u64(7))
        opened.commit()
        for number in range(2, ROWS, 2):
            opened.delete(KEY, revision_key(number, 0))
        opened.commit()
        yield opened


@pytest.fixture
async def workers(backend: Backend) -> AsyncIterator[DatabaseWorkers]:
    made = DatabaseWorkers(backend)
    yield made
    await made.stop()


@pytest.fixture
async def defragmenter(backend: Backend, workers: DatabaseWorkers) -> AsyncIterator[Defragmenter]:
    made = Defragmenter(
        backend, workers, partial(asyncio.sleep, 0), MemberCounters(), stdlib_logger()
    )
    yield made
    await workers.stop()
    await made.stop()


async def until_running(defragmenter: Defragmenter, *, running: bool = True) -> None:
    changed = asyncio.Event()
    defragmenter.listeners.append(changed.set)
    while defragmenter.is_running is not running:
        changed.clear()
        await changed.wait()


async def test_defrag_rewrites_database(backend: Backend, defragmenter: Defragmenter) -> None:
    before, rows = backend.size(), backend.range(KEY, b"", None)
    told: list[bool] = []
    defragmenter.listeners.append(lambda: told.append(defragmenter.is_running))
    async with asyncio.timeout(DEADLINE_S):
        await defragmenter.defragment()
    assert backend.size() < before
    assert backend.range(KEY, b"", None) == rows
    assert told == [True, False]
    assert sorted(path.name for path in backend.path.parent.iterdir()) == ["db"]


async def test_defrag_keeps_concurrent_writes(backend: Backend, defragmenter: Defragmenter) -> None:
    running = asyncio.ensure_future(defragmenter.defragment())
    number = ROWS
    async with asyncio.timeout(DEADLINE_S):
        while not running.done():
            number += 1
            backend.put(KEY, revision_key(number, 0), b"meanwhile")
            backend.delete(KEY, revision_key(min(number - ROWS, ROWS), 0))
            backend.maybe_commit_nowait()
            # At full speed the writes would outrun the worker.
            await asyncio.sleep(0 if number % 10 else 0.005)
        await running
    assert number > ROWS + 10
    backend.commit()
    found = [key for key, _ in backend.range(KEY, revision_key(ROWS, 0), None)]
    assert found == [revision_key(one, 0) for one in range(ROWS + 1, number + 1)]


async def test_late_defrag_request_waits_for_next_run(
    defragmenter: Defragmenter, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    async with asyncio.timeout(DEADLINE_S):
        first = asyncio.ensure_future(defragmenter.defragment())
        await until_running(defragmenter)
        await asyncio.gather(*(defragmenter.defragment() for _ in range(5)), first)
    begun = [record for record in caplog.records if record.message.startswith("defragmenting ")]
    assert len(begun) == 2


async def test_cancelled_caller_does_not_stop_defrag(
    backend: Backend, defragmenter: Defragmenter
) -> None:
    before = backend.size()
    call = asyncio.ensure_future(defragmenter.defragment())
    async with asyncio.timeout(DEADLINE_S):
        await until_running(defragmenter)
        call.cancel()
        await until_running(defragmenter, running=False)
    assert backend.size() < before


async def test_stop_during_defrag_keeps_old_file(
    backend: Backend, workers: DatabaseWorkers, defragmenter: Defragmenter
) -> None:
    rows = backend.range(KEY, b"", None)
    call = asyncio.ensure_future(defragmenter.defragment())
    async with asyncio.timeout(DEADLINE_S):
        await until_running(defragmenter)
        await asyncio.sleep(0)
        await workers.stop()
        await defragmenter.stop()
        with pytest.raises((StoppedError, StatusError, asyncio.CancelledError)):
            await call
    assert not list(backend.path.parent.glob("db.tmp*"))
    backend.put(META, b"k", b"goes on")
    backend.commit()
    assert backend.range(KEY, b"", None) == rows


@pytest.mark.pure
@pytest.mark.parametrize("is_copied", [False, True])
async def test_snapshot_received_during_defrag_wins(
    backend: Backend,
    workers: DatabaseWorkers,
    defragmenter: Defragmenter,
    monkeypatch: pytest.MonkeyPatch,
    is_copied: bool,
) -> None:
    """On a member that applies nothing: it waits for just that database."""
    received = backend.path.with_name("received.db")
    with Backend.open(received, fsync=False) as leaders:
        leaders.put(KEY, revision_key(2 * ROWS, 0), b"leader's")
    run = workers.run

    async def run_and_receive(*arguments: str) -> None:
        if not is_copied:
            backend.replace(Engine.open(received))
        await run(*arguments)
        if is_copied:
            backend.replace(Engine.open(received))

    monkeypatch.setattr(workers, "run", run_and_receive)
    async with asyncio.timeout(DEADLINE_S):
        with pytest.raises(StatusError, match="replaced by the leader's"):
            await defragmenter.defragment()
    backend.put(META, b"k", b"goes on")
    backend.maybe_commit_nowait()
    backend.commit()
    assert backend.range(KEY, b"", None) == [(revision_key(2 * ROWS, 0), b"leader's")]
    assert not list(backend.path.parent.glob("db.tmp*"))


async def test_failed_worker_reports_reason(backend: Backend, workers: DatabaseWorkers) -> None:
    with (
        open("/dev/full", "wb") as full,  # noqa: ASYNC230
        pytest.raises(StatusError, match=r"a worker failed: .*No space left"),
    ):
        await workers.run("kvorum.server.workers.defrag", full.fileno())
    assert backend.open_readers() == 1


def test_startup_defrag_follows_threshold(backend: Backend) -> None:
    free = backend.size() - backend.size_in_use()
    rows = backend.range(KEY, b"", None)
    defragment_at_start(backend, free + 1, stdlib_logger())
    assert backend.size() - backend.size_in_use() == free
    defragment_at_start(backend, free, stdlib_logger())
    assert backend.size() - backend.size_in_use() < free
    assert backend.range(KEY, b"", None) == rows


@pytest.mark.pure
@pytest.mark.parametrize("step", [(Engine, "prepare"), (Rewrite, "install")])
async def test_defragment_on_a_full_disk_fails_and_leaves_a_working_database(
    backend: Backend, defragmenter: Defragmenter, monkeypatch: pytest.MonkeyPatch, step: tuple
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    rows = backend.range(KEY, b"", None)
    with monkeypatch.context() as patch:
        patch.setattr(*step, fail)
        with pytest.raises(StatusError, match="No space left"):
            await defragmenter.defragment()
    assert not list(backend.path.parent.glob("db.tmp*"))
    backend.put(META, b"k", b"goes on")
    backend.commit()
    await defragmenter.defragment()
    assert (backend.range(KEY, b"", None), backend.get(META, b"k")) == (rows, b"goes on")


async def test_defrag_at_thread_limit_fails_with_the_reason(defragmenter: Defragmenter) -> None:
    with no_thread_left(), pytest.raises(StatusError, match="cannot start a thread"):
        await defragmenter.defragment()


async def test_thread_limit_just_before_install_loses_no_later_write(
    backend: Backend, defragmenter: Defragmenter, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, released = asyncio.get_running_loop(), threading.Event()

    def exhaust_pool(rewrite: Rewrite, name: str, value: object) -> None:
        object.__setattr__(rewrite, name, value)
        if (name, value) == ("is_final", True):
            limit.enter_context(no_thread_left())
            limit.callback(released.set)
            with suppress(RuntimeError):
                for _ in range(32):
                    loop.run_in_executor(None, released.wait)

    monkeypatch.setattr(Rewrite, "__setattr__", exhaust_pool)
    with ExitStack() as limit:
        outcome = await asyncio.gather(defragmenter.defragment(), return_exceptions=True)
    await loop.shutdown_default_executor()
    backend.put(META, b"later", b"write")
    backend.commit()
    with BoltFile.open(backend.path, lock=False) as file:
        assert file.get(META.name, b"later") == b"write"
    assert outcome == [None]


async def test_worker_that_cannot_start_fails_with_the_reason(
    workers: DatabaseWorkers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()  # a fork needs no executable
    monkeypatch.setattr("sys.executable", "/no/python")
    with pytest.raises(StatusError, match=r"cannot start a worker: .*/no/python"):
        await workers.run("this")
