"""Copies of a database on a small disk: they need room for the pages in use, and never fill it."""

import asyncio
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest

from kvorum.client import Client
from kvorum.datadir.defrag import defrag
from kvorum.errors import ConfigError, WireError
from kvorum.wal.segments import SEGMENT_BYTES
from tests.robustness.test_cluster_disk_full import MIB
from tests.support.programs import run_python
from tests.support.server.members import put, running
from tests.support.servers import start_server
from tests.support.small_disk import small_disk
from tests.support.waiting import async_wait_until

VALUE = bytes(MIB)
RESERVE_MIB = 16 + 5


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", 600 * MIB) as mounted:
        yield mounted


def leave_free(disk: Path, free_mib: int) -> None:
    with (disk / "other").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - free_mib * MIB)


async def write_history(client: Client) -> None:
    """Leave 5 MiB in use, in a file of 40."""
    for number in range(40):
        revision = (await client.kv.put(b"%d" % (number % 5), VALUE)).header.revision
    await client.kv.compact(1, physical=True)  # commits the writes
    await client.kv.compact(revision, physical=True)


async def test_online_copy_needs_the_pages_in_use_and_the_reserve(disk: Path) -> None:
    with start_server(data_dir=disk / "data") as server:
        async with Client([server.target]) as client:
            await write_history(client)
            leave_free(disk, RESERVE_MIB + 3)
            with pytest.raises(WireError, match=f"needs up to 6 MiB, plus {RESERVE_MIB} MiB"):
                await client.maintenance.defragment(server.target)
            leave_free(disk, RESERVE_MIB + 7)
            await client.maintenance.defragment(server.target)
            assert (await client.maintenance.status(server.target)).dbSize < 6 * MIB


SLOW_WORKER = """
import sys
from kvorum.server.workers import defrag

defrag._copy = lambda *_: sys.stdin.read()  # with the live file's pages pinned
defrag.main(sys.argv[1:])
"""


async def test_copy_is_discarded_before_writes_fill_the_disk(disk, tmp_path, monkeypatch) -> None:
    (tmp_path / "slow_worker.py").write_text(SLOW_WORKER)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("kvorum.server.maintenance.defrag.WORKER", "slow_worker")
    async with running(disk / "data") as server:
        await async_wait_until(lambda: shutil.disk_usage(disk).used > 2 * SEGMENT_BYTES)
        leave_free(disk, 60)
        call = asyncio.ensure_future(server.maintenance.defragmenter.defragment())
        await async_wait_until(lambda: list(disk.rglob("db.tmp*")))
        while not call.done():
            await put(server, b"meanwhile", VALUE[: MIB // 8])
            server.state.backend.commit()
        with pytest.raises(WireError, match="not enough disk space"):
            await call
        assert not list(disk.rglob("db.tmp*"))
        assert server.state.backend.open_readers() == 1
        await put(server, b"afterwards", VALUE)


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_reserve_includes_the_writes_that_await_their_commit(disk: Path, is_sealed) -> None:
    async with running(disk / "data", backend_batch_interval_s=3600) as server:
        await async_wait_until(lambda: shutil.disk_usage(disk).used > 2 * SEGMENT_BYTES)
        backend, slow_disk = server.state.backend, Event()
        for _ in range(30):
            await put(server, b"burst", VALUE)
        leave_free(disk, 40)
        try:
            if is_sealed:
                backend.before_commit = lambda backend: backend.commit_after(slow_disk.wait)
                backend.expedite()
                backend.maybe_commit_nowait()
            with pytest.raises(WireError, match="plus 46 MiB for writes"):
                await server.maintenance.defragmenter.defragment()
        finally:
            slow_disk.set()


@pytest.mark.parametrize("kind", ["kvorum", "stock"])
async def test_offline_copies_need_no_room_for_free_pages(disk: Path, kind: str) -> None:
    with start_server(kind, data_dir=disk / "data") as server:
        async with Client([server.target]) as client:
            await write_history(client)
        server.stop()
    leave_free(disk, 155)  # a new WAL and the spare room take 138
    restore = "restore", disk / "data/member/snap/db", "--skip-hash-check", f"--data-dir={disk}/new"
    done = run_python("-m", "kvorum.cli.etcdutl", "snapshot", *restore)
    assert done.returncode == 0, done.stderr
    leave_free(disk, 4)
    with pytest.raises(ConfigError, match="needs 6 MiB"):
        defrag(disk / "data")
    leave_free(disk, 6)
    assert defrag(disk / "data").after_bytes < 6 * MIB
