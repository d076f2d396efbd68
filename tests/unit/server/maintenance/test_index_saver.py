"""A member keeps the index of its keys beside the database, and starts from it."""

import asyncio
from pathlib import Path

import pytest

from kvorum.datadir.defrag import defrag
from kvorum.logs.logger import NO_LOG
from kvorum.mvcc.restore import build_index
from kvorum.mvcc.saved_index import NAME
from kvorum.proto.rpc_pb2 import CompactionRequest, TxnRequest
from kvorum.server.maintenance import index_saver
from kvorum.server.server import EtcdServer
from kvorum.storage.buckets import KEY
from tests.support.mvcc.stores import put_op
from tests.support.server.members import Clock, ask, crashed_copy, put, put_many, rows, running
from tests.support.waiting import async_wait_until


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_saver, "ROWS_MIN", 100)
    monkeypatch.setattr(index_saver, "CHANGES_MIN", 500)
    monkeypatch.setattr(index_saver, "PAUSE_FACTOR", 0)
    monkeypatch.setattr(index_saver, "PAUSE_S_MIN", 0)
    monkeypatch.setattr("kvorum.server.maintenance.maintenance.INDEX_ROUND_S", 0.02)


def saved_file(folder: Path) -> Path:
    return folder / "member" / "snap" / NAME


def is_equal_to_its_rows(server: EtcdServer) -> bool:
    server.state.backend.commit()
    store, built = server.state.store, build_index(server.state.backend)
    return dict(store.index.items()) == built.index.records and store.leases == built.leases


async def test_pause_after_a_save_ignores_its_waits_for_other_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()

    async def slow_turn(_: object) -> None:
        clock.now_s += 10

    monkeypatch.setattr(index_saver, "PAUSE_FACTOR", 20)
    monkeypatch.setattr(index_saver, "monotonic_s", clock)
    monkeypatch.setattr(index_saver, "next_turn", slow_turn)
    async with running(tmp_path) as server:
        for _ in range(2):
            await put_many(server, 600)
            store = server.state.store
            await async_wait_until(lambda store=store: store.saved_revision == store.revision)


async def test_index_saved_at_stop_is_used_at_start(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await put_many(server, 300)
        before, revision = rows(server), server.state.store.revision
        assert not saved_file(tmp_path).exists()
    assert saved_file(tmp_path).stat().st_mode & 0o777 == 0o600
    async with running(tmp_path) as server:
        assert server.state.store.saved_revision == revision
        assert rows(server) == before
        await put(server, b"k000007", b"new")
        assert is_equal_to_its_rows(server)
        made = saved_file(tmp_path).stat()
    assert saved_file(tmp_path).stat() == made, "one change is not worth a new file"


async def test_save_threshold_counts_keys_of_large_revisions(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        request = TxnRequest(success=[put_op(b"%d" % number) for number in range(120)])
        await ask(server.api.txn, request)
    assert saved_file(tmp_path).exists()


async def test_save_threshold_counts_rows_before_crash(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    async with running(folder) as server:
        await put_many(server, 200)
    async with running(folder) as server:
        request = TxnRequest(success=[put_op(b"%d" % number) for number in range(120)])
        await ask(server.api.txn, request)
        server.state.backend.commit()
        copy = crashed_copy(folder, tmp_path / "copy")
    for behind in (1, 0):
        async with running(copy) as server:
            assert server.state.store.revision - server.state.store.saved_revision == behind


async def test_start_after_crash_uses_newest_saved_index(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    async with running(folder) as server:
        store = server.state.store
        await put_many(server, 600)
        await async_wait_until(lambda: store.saved_revision >= 600)
        first = store.saved_revision
        await put_many(server, 600, b"k")
        await async_wait_until(lambda: store.saved_revision > first)
        await put_many(server, 50, b"later")
        server.state.backend.commit()
        before, saved = rows(server), store.saved_revision
        copy = crashed_copy(folder, tmp_path / "copy")
    async with running(copy) as server:
        assert server.state.store.saved_revision == saved
        assert rows(server) == before
        assert is_equal_to_its_rows(server)


async def test_compaction_beyond_saved_index_triggers_save(server: EtcdServer) -> None:
    store = server.state.store
    await put_many(server, 200)
    assert not store.saved_revision
    await ask(server.api.compact, CompactionRequest(revision=store.revision, physical=True))
    await async_wait_until(lambda: store.saved_revision == store.revision)


async def test_no_save_hurries_a_compaction(tmp_path: Path) -> None:
    async with running(tmp_path, compaction_batch_limit=7, compaction_sleep_interval_s=999) as one:
        store = one.state.store
        for _ in range(2):
            await put_many(one, 120)
        one.state.backend.commit()
        store.compact(store.revision).step(7)
        one.maintenance.index_saver.round()
        await put(one, b"later", b"")
    assert store.counters.rows_compacted <= 14
    async with running(tmp_path) as server:
        await async_wait_until(lambda: not server.state.store.compactions)
        assert len(server.state.backend.range(KEY, b"", None)) == 121
        assert is_equal_to_its_rows(server)


async def test_stop_while_the_file_is_created_closes_and_removes_it(tmp_path, monkeypatch) -> None:
    files, loop = {}, asyncio.get_running_loop()

    def create_after_stop(path: Path, mode: str, **options):
        loop.call_soon_threadsafe(saving.cancel)
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0.01), loop).result()
        return files.setdefault(path, open(path, mode, **options))

    monkeypatch.setattr(index_saver, "open", create_after_stop, raising=False)
    async with running(tmp_path) as server:
        store, path = server.state.store, saved_file(tmp_path)
        saver = index_saver.IndexSaver(store, path, fsync=False, failed=print, log=NO_LOG)
        saving = asyncio.create_task(saver._save())
        await async_wait_until(lambda: files and saving.done())
    assert [(path.exists(), file.closed) for path, file in files.items()] == [(False, True)]


async def test_failed_save_does_not_affect_member(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        saved_file(tmp_path).mkdir()
        await put_many(server, 600)
    saved_file(tmp_path).rmdir()
    async with running(tmp_path) as server:
        assert len(rows(server)) == 600


async def test_defragmented_database_keeps_its_saved_index(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await put_many(server, 300)
        revision = server.state.store.revision
    async with running(tmp_path) as server:
        await server.maintenance.defragmenter.defragment()
        before = rows(server)
    await asyncio.to_thread(defrag, tmp_path)
    async with running(tmp_path) as server:
        assert server.state.store.saved_revision == revision
        assert rows(server) == before
        assert is_equal_to_its_rows(server)
