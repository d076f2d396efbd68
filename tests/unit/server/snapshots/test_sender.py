"""Snapshots built by a process of their own, from a database that is written all the time."""

import asyncio
import contextlib
import os
import signal
import stat
from collections.abc import AsyncIterator, Iterator
from hashlib import sha256
from itertools import chain
from pathlib import Path
from random import Random

import pytest

from kvorum.errors import Code, StatusError, StoppedError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.alarms import DATABASE_DAMAGED
from kvorum.proto.raftpb import Message, MessageType, Snapshot
from kvorum.server.snapshots import sender as snapshot_sending
from kvorum.server.snapshots.sender import (
    CHUNK_BYTES,
    CLIENTS_MAX,
    PACE_BYTES,
    SnapshotSource,
    SnapshotSources,
)
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import CONSISTENT_INDEX, KEY, META, TERM, encode_u64
from tests.support.rows import revision_key
from tests.support.seeds import SEED
from tests.support.server.members import running
from tests.support.servers import workers_of
from tests.support.waiting import async_wait_until

ROWS_COUNT = 3_000


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    rng = Random(SEED)
    with Backend.open(tmp_path / "db", fsync=False, batch_interval_s=3600) as one:
        for n in range(2, ROWS_COUNT + 2):
            one.put(KEY, revision_key(n, 0), rng.randbytes(1500))
        one.put(META, CONSISTENT_INDEX, encode_u64(41))
        one.put(META, TERM, encode_u64(7))
        yield one


@pytest.fixture
async def sources(backend: Backend) -> AsyncIterator[SnapshotSources]:
    one = SnapshotSources(backend, NO_LOG)
    yield one
    await one.stop()
    assert children() == []


def children() -> list[int]:
    """Processes that this one has started and that still run."""
    return list(workers_of(os.getpid(), "kvorum.server.workers.snapshot"))


async def read_all(source: SnapshotSource) -> bytes:
    chunks = []
    while piece := await source.read():
        assert len(piece) <= CHUNK_BYTES
        chunks.append(piece)
    return b"".join(chunks)


async def read_at_pace(source: SnapshotSource, piece_s: float) -> int:
    """Read all, a piece in each `piece_s`; how many bytes that was."""
    size_bytes = 0
    while piece := await source.read():
        size_bytes += len(piece)
        await asyncio.sleep(piece_s)
    return size_bytes


async def test_snapshot_contains_earlier_writes(
    backend: Backend, sources: SnapshotSources, tmp_path: Path
) -> None:
    """The batch is neither old nor large: it is committed because a snapshot is asked for."""
    assert backend.settled_count == 0
    source = await sources.open()
    backend.put(KEY, revision_key(99_999, 0), b"later")
    data = await read_all(source)
    assert len(data) == source.size_bytes
    assert sha256(data).digest() == source.digest
    assert (source.consistent_index, source.term) == (41, 7)
    await source.close()
    (tmp_path / "snapshot").write_bytes(data)
    with BoltFile.open(tmp_path / "snapshot") as bolt:
        assert bolt.check() == []
        keys = [key for key, _ in chain.from_iterable(bolt.rows(b"key"))]
    assert keys == [revision_key(n, 0) for n in range(2, ROWS_COUNT + 2)]


async def test_snapshot_excludes_concurrent_writes(
    backend: Backend, sources: SnapshotSources
) -> None:
    first = await sources.open()
    expected = backend.range(KEY, b"", None)
    begun = await first.read()
    for number in range(5):
        for n in range(2, ROWS_COUNT + 2):
            backend.put(KEY, revision_key(n, 0), b"%d" % number * 300)
        backend.commit()
    data = begun + await read_all(first)
    await first.close()
    at = 0
    for _, value in expected:
        at = data.index(value, at)
    assert b"4" * 300 not in data


async def test_closed_snapshot_leaks_nothing(backend: Backend, sources: SnapshotSources) -> None:
    source = await sources.open()
    await source.read()
    assert len(children()) == 1
    assert backend.open_readers() == 2
    await source.close()
    await source.close()
    assert children() == []
    assert backend.open_readers() == 1


async def test_pages_are_reused_after_worker_is_killed(
    backend: Backend, sources: SnapshotSources
) -> None:
    source = await sources.open()
    os.kill(children()[0], 9)
    await source.close()
    sizes = []
    for number in range(12):
        for n in range(2, ROWS_COUNT + 2):
            backend.put(KEY, revision_key(n, 0), bytes([number]) * 1000)
        backend.commit()
        sizes.append(backend.size())
    assert (backend.open_readers(), sizes[-1]) == (1, sizes[5])


async def test_worker_death_is_error_instead_of_eof(sources: SnapshotSources) -> None:
    source = await sources.open()
    await source.read()
    os.kill(children()[0], 9)
    with pytest.raises(
        StatusError, match=r"could not be built: its process exited with code -9"
    ) as one:
        await read_all(source)
    assert one.value.status is Code.INTERNAL
    await source.close()


async def test_damaged_database_is_reported(backend: Backend, sources: SnapshotSources) -> None:
    backend.commit()
    with backend.path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes(100_000), backend.size() // 2)
    backend.on_damage = (reports := []).append
    with pytest.raises(StatusError, match=DATABASE_DAMAGED):
        await sources.open()
    assert [(one.path, one.reason[:5]) for one in reports] == [(backend.path, "page ")]
    assert (children(), backend.open_readers()) == ([], 1)


async def test_snapshot_has_nothing_of_deleted_rows(
    backend: Backend, sources: SnapshotSources
) -> None:
    secret = b"deleted secret " * 1000
    backend.put(KEY, revision_key(99_999, 0), secret)
    backend.commit()
    backend.delete(KEY, revision_key(99_999, 0))
    data = await read_all(await sources.open())
    assert secret[:30] in backend.path.read_bytes()
    assert secret[:30] not in data


async def test_worker_can_neither_write_nor_keep_the_lock(
    backend: Backend, sources: SnapshotSources
) -> None:
    await sources.open()
    (worker,) = children()
    (link,) = [one for one in Path(f"/proc/{worker}/fd").iterdir() if one.samefile(backend.path)]
    assert not link.lstat().st_mode & stat.S_IWUSR
    backend.close()
    Backend.open(backend.path, lock_wait_s=0).close()


async def test_stalled_reader_pauses_worker(sources: SnapshotSources) -> None:
    source = await sources.open()
    (worker,) = children()
    assert os.getpriority(os.PRIO_PROCESS, worker) == os.getpriority(os.PRIO_PROCESS, 0)

    def waits() -> bool:
        state = Path(f"/proc/{worker}/stat").read_text().rpartition(") ")[2][0]
        return source._reader._size >= 2 * CHUNK_BYTES and state == "S"

    await async_wait_until(waits)
    await asyncio.sleep(0)
    assert source.size_bytes > 8 * CHUNK_BYTES
    assert not source._reader._transport.is_reading()
    read_bytes_max = 256 << 10  # what an event loop takes from a socket at once
    assert source._reader._size < 2 * CHUNK_BYTES + read_bytes_max
    assert len(await read_all(source)) == source.size_bytes
    await source.close()


@pytest.mark.slow
async def test_snapshot_limit_applies_to_clients_only(
    sources: SnapshotSources,
) -> None:
    opened = await asyncio.gather(*(sources.open_for_client() for _ in range(CLIENTS_MAX)))
    with pytest.raises(StatusError, match="too many snapshots") as caught:
        await sources.open_for_client()
    assert caught.value.status is Code.RESOURCE_EXHAUSTED
    for_member = await sources.open()
    assert len(await read_all(for_member)) == for_member.size_bytes
    await opened[0].close()
    again = await sources.open_for_client()
    assert len(await read_all(again)) == again.size_bytes


@pytest.mark.slow
async def test_client_snapshots_do_not_block_member_snapshot(tmp_path: Path) -> None:
    async with running(tmp_path / "data") as server:
        for _ in range(CLIENTS_MAX):
            await server.api.snapshot()
        message = Message(MessageType.SNAP, to=2, from_=server.member_id, snapshot=Snapshot())
        async with server.raft_api.snapshot_bytes(message) as database:
            assert sum([len(piece) async for piece in database]) == database.size_bytes


@pytest.mark.slow
async def test_completed_read_frees_slot(sources: SnapshotSources) -> None:
    """It may hang before it has answered: what is left is on its way."""
    for _ in range(CLIENTS_MAX + 1):
        source = await sources.open_for_client()
        await read_all(source)
    assert children() == []


@pytest.mark.slow
@pytest.mark.usefixtures("idle_clock")
async def test_stalled_or_slow_reader_loses_slot(
    sources: SnapshotSources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_sending, "PACE_S", 0.3)
    hanging = await sources.open_for_client()
    trickling = await sources.open_for_client()
    assert trickling.size_bytes > 2 * PACE_BYTES
    with pytest.raises(StatusError, match="read less than") as caught:
        await read_at_pace(trickling, 0.1)
    assert caught.value.status is Code.DEADLINE_EXCEEDED
    await async_wait_until(lambda: children() == [])
    for _ in range(CLIENTS_MAX):
        await sources.open_for_client()
    with pytest.raises(StatusError, match="read less than"):
        await read_all(hanging)


@pytest.mark.usefixtures("idle_clock")
async def test_reader_at_minimum_pace_is_kept(
    sources: SnapshotSources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_sending, "PACE_S", 1.0)
    monkeypatch.setattr(snapshot_sending, "PACE_BYTES", CHUNK_BYTES)
    source = await sources.open_for_client()
    assert await read_at_pace(source, 0.06) == source.size_bytes


@pytest.mark.usefixtures("idle_clock")
async def test_reader_waiting_for_slow_worker_is_kept(
    sources: SnapshotSources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_sending, "PACE_S", 0.05)
    source = await sources.open_for_client()
    source._process.send_signal(signal.SIGSTOP)
    reading = asyncio.create_task(read_all(source))
    for _ in range(3):
        before = source._pace
        await async_wait_until(lambda before=before: source._pace is not before or reading.done())
    source._process.send_signal(signal.SIGCONT)
    monkeypatch.undo()
    assert len(await reading) == source.size_bytes


async def test_cancelled_open_leaves_no_process(sources: SnapshotSources, backend: Backend) -> None:
    for delay_s in (0.0, 0.005, 0.02, 0.05, 0.1):
        task = asyncio.ensure_future(sources.open())
        await asyncio.sleep(delay_s)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await (await task).close()
        assert children() == []


async def test_stop_ends_workers(sources: SnapshotSources) -> None:
    source = await sources.open()
    await sources.stop()
    assert children() == []
    with pytest.raises(StoppedError):
        await read_all(source)
    with pytest.raises(StoppedError):
        await sources.open()


async def test_worker_exits_when_stdin_closes(sources: SnapshotSources) -> None:
    """Its standard input ends when the member is killed."""
    source = await sources.open()
    stdin = source._process.stdin
    stdin.close()
    with pytest.raises(StatusError):
        await read_all(source)
    await source.close()
