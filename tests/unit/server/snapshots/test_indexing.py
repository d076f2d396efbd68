"""The key index that is built during a download equals the one built from the finished file."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest

from kvorum.errors import CorruptionError
from kvorum.mvcc.restore import StoredIndex, build_index
from kvorum.mvcc.revision import row_key
from kvorum.server.snapshots import indexing
from kvorum.server.snapshots.indexing import DownloadIndexer
from kvorum.server.workers.snapshot import Format
from kvorum.storage.buckets import AUTH_USERS, LEASE, MEMBERS
from kvorum.storage.layouts import SPLIT
from kvorum.storage.lmdb_file import LmdbFile
from tests.support.mvcc.stores import Client, open_client
from tests.support.seeds import SEED, seeds
from tests.support.server.members import put_many, running
from tests.support.waiting import async_wait_until
from tests.unit.mvcc.test_saved_index import assert_equal
from tests.unit.server.snapshots.test_receiver import download

pytestmark = pytest.mark.usefixtures("forked_workers")


@pytest.fixture(autouse=True)
def short_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexing, "POLL_S", 0)
    monkeypatch.setattr(indexing, "STEP_ROWS", 20)


def fill(client: Client, rng: Random, count: int) -> None:
    for _ in range(count):
        key, chance = b"%d" % rng.randrange(count // 4 + 1), rng.random()
        if chance < 0.2:
            client.delete(key)
        elif chance < 0.205:
            client.compact(client.store.revision)
            client.put(key)
        else:
            size = rng.choice([0, 100, 100, 2000, 2100, 5000, 30_000])
            client.put(key, rng.randbytes(size), lease=rng.choice([0, 7, 8]))
    client.backend.put(LEASE, bytes(8), b"a table after the keys")


def copy_of(client: Client, folder: Path) -> bytes:
    """Return the database as a leader sends it."""
    client.backend.commit()
    client.backend._environment._env.copy(str(folder / "copy"), compact=True)
    content = (folder / "copy").read_bytes()
    (folder / "copy").unlink()
    return content


async def arrive(path: Path, content: bytes, rng: Random) -> None:
    with path.open("ab", buffering=0) as file:
        while (at := file.tell()) < len(content):
            file.write(content[at : at + rng.choice([1, 4096, 10_000, 200_000])])
            for _ in range(rng.randrange(4)):
                await asyncio.sleep(0)


async def indexed(content: bytes, folder: Path, rng: Random) -> StoredIndex | None:
    path = folder / "download"
    path.write_bytes(b"")
    indexer = DownloadIndexer(path, SPLIT)
    try:
        await arrive(path, content, rng)
        with LmdbFile.open(path) as database:
            return await indexer.result(database)
    finally:
        indexer.close()


@pytest.mark.slow
async def test_index_is_complete_however_the_bytes_arrive(tmp_path: Path) -> None:
    for seed in seeds(12):
        rng = Random(seed)
        with open_client(7, 8) as client:
            fill(client, rng, rng.choice([0, 1, 30, 600, 600]))
            stored = await indexed(copy_of(client, tmp_path), tmp_path, rng)
            assert_equal(stored, build_index(client.backend))


@pytest.mark.parametrize(("bucket", "main"), [(AUTH_USERS, 1), (AUTH_USERS, 999), (MEMBERS, 999)])
async def test_row_of_another_table_that_looks_like_a_revision_is_never_indexed(
    tmp_path: Path, bucket, main: int
) -> None:
    rng = Random(main)
    with open_client(7, 8) as client:
        fill(client, rng, 100)
        client.backend.put(bucket, row_key(main), b"\x0a\x05ghost")
        assert await indexed(copy_of(client, tmp_path), tmp_path, rng) is None


async def test_indexing_starts_before_the_end_and_stops_with_the_download(tmp_path: Path) -> None:
    rng, path = Random(SEED), tmp_path / "download"
    with open_client(7, 8) as client:
        fill(client, rng, 600)
        content = copy_of(client, tmp_path)
    path.write_bytes(content[: len(content) // 2])
    indexer = DownloadIndexer(path, SPLIT)
    records = indexer._restorer.index.records
    await async_wait_until(lambda: records)
    indexer.close()
    await async_wait_until(lambda: indexer._task.done() and not records)


@pytest.mark.slow
async def test_member_rejects_any_lost_page_and_indexes_a_sound_file_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, path = Random(SEED), tmp_path / "data/member/snap/tmp-received"
    async with running(tmp_path / "data") as server:

        async def take(content: bytes) -> None:
            path.touch()
            with server.installer.indexing(path):
                await arrive(path, content, rng)
                await server.installer.take(path, 1234)

        await put_many(server, 2500)
        await download(await server.snapshot_sources.open(form=Format.LMDB), tmp_path / "whole")
        whole = (tmp_path / "whole").read_bytes()
        for at in range(4096, len(whole), 4096):
            overwritten = whole[:at] + rng.randbytes(4096) + whole[at + 4096 :]
            for damaged in (overwritten, whole[: at + rng.randrange(4096)]):
                with pytest.raises(CorruptionError):
                    await take(damaged)
                assert {one.name for one in path.parent.iterdir()} == {"db", "db-lock"}
        monkeypatch.delattr("kvorum.server.snapshots.receiver.read_index")
        await take(whole)
        assert len(server.installer._indexes[1234].index.live) == 2500
