"""Backups follow the cluster's history, and its stores, whatever the clock and the quorum do."""

import asyncio
import os
import shutil
from functools import partial
from pathlib import Path
from threading import Event

import pytest

from kvorum.client import Client
from kvorum.datadir.inputs import open_input
from kvorum.ops.backup.catalog import timeline
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import read_catalog
from kvorum.ops.backup.full import backup as full
from kvorum.ops.backup.stores import fanout
from kvorum.ops.backup.stores.store import DirectoryStore
from kvorum.ops.recovery.point_in_time import RestoreTarget
from kvorum.ops.recovery.sources import StoreSource
from kvorum.runtime.clock import unix_ms
from kvorum.storage.buckets import AUTH_USERS
from tests.runbook.test_backup_failures import STORE_BYTES
from tests.runbook.test_backup_integrity import serving, stored
from tests.support.backups import DEADLINE_S, backup_service, backups_of, job_of
from tests.support.calls import Calls
from tests.support.cluster import start_cluster, start_member
from tests.support.commands import output_of
from tests.support.ops_cli import answer_of, kvorum
from tests.support.params import extended
from tests.support.servers import start_server
from tests.support.small_disk import small_disk
from tests.support.waiting import async_wait_until, wait_until

DAY_MS = 86_400_000

WITHOUT_QUORUM = 4
"""The released exit code."""


def built(store, work_dir, **target):
    """Return the snapshot, its revision, and what the restore printed."""
    goal, lines = RestoreTarget(**target), []
    snapshot = StoreSource(store, goal, Unpacker(), lines.append).snapshot(work_dir)
    return snapshot.path, snapshot.baseline.revision, "\n".join(lines)


def users_in(snapshot):
    with open_input(snapshot) as database:
        return [name for rows in database.rows(AUTH_USERS.name) for name, _ in rows]


def lose_quorum(server):
    output_of(
        f"--endpoints={server.target}", "member", "add", "x", "--peer-urls=http://127.0.0.1:1"
    )


def test_backup_without_quorum_exits_with_4_and_hides_nothing(tmp_path):
    store = DirectoryStore(tmp_path)
    with start_server() as server:
        once = [
            "backup",
            "--once",
            "--keep=1",
            f"--store={tmp_path}",
            f"--endpoints={server.target}",
        ]
        with Calls(server.target) as calls:
            revision = calls.put(b"acknowledged").header.revision
        good = answer_of(*once)
        server.kill9()  # it comes back as a member that missed the write, and is cut off
        shutil.rmtree(server.data_dir)
        server.restart()
        lose_quorum(server)
        assert "there is no quorum" in kvorum(*once, "--dry-run").stderr
        stale = answer_of(*once, code=WITHOUT_QUORUM)
    assert (good["without_quorum"], stale["without_quorum"]) == (False, True)
    assert stale["revision"] < revision == built(store, tmp_path)[1]
    assert "without a quorum" in built(store, tmp_path, backup=stale["name"])[2]
    flags = (f"--store={tmp_path}", f"--backup={stale['name']}", f"--data-dir={tmp_path / 'new'}")
    assert answer_of("restore", *flags, "--dry-run")["without_quorum"]


@pytest.mark.extended
def test_service_that_starts_without_quorum_takes_a_new_backup_when_it_returns(tmp_path):
    with start_cluster(["stock3.6"] * 3) as cluster:
        cluster.kill(1), cluster.kill(2)
        at, log = f"--endpoints={cluster.targets[0]}", tmp_path / "log"
        with backup_service(str(tmp_path), at, log=log) as service:
            wait_until(lambda: "may be stale" in log.read_text(), "a backup", timeout_s=120)
            cluster.restart(1)
            wait_until(lambda: log.read_text().count("stored 0") == 2, "another one", timeout_s=120)
            service.terminate()
            assert service.wait(DEADLINE_S) == 0, log.read_text()
    assert [one.without_quorum for one in backups_of(str(tmp_path))] == [True, False]


async def test_restore_to_a_time_after_a_clock_jump_gives_the_state_of_that_time(
    tmp_path, monkeypatch
):
    store, revisions = DirectoryStore(tmp_path), {}
    async with serving(store) as (client, figures):
        for error_ms in (0, DAY_MS, 0, -DAY_MS, 0):
            monkeypatch.setattr(timeline, "unix_ms", lambda error_ms=error_ms: unix_ms() + error_ms)
            revision = await stored(client, figures)
            moment_ms = timeline.unix_ms()
            revisions[moment_ms] = revision
            await async_wait_until(lambda moment_ms=moment_ms: timeline.unix_ms() > moment_ms)
            await stored(client, figures)
    assert figures.full_backups_total == 1
    for time_ms, revision in revisions.items():
        assert built(store, tmp_path, time_ms=time_ms)[1] == revision


async def test_change_of_users_is_backed_up_while_running_and_at_shutdown(tmp_path):
    store = DirectoryStore(tmp_path)
    async with serving(store) as (client, figures):
        await client.auth.user_add("first", "password")
        await async_wait_until(lambda: figures.full_backups_total == 2)
        await client.auth.user_delete("first")
        await client.auth.user_add("second", "password")
    snapshot, _, told = built(store, tmp_path)
    assert (users_in(snapshot), figures.last_error) == ([b"second"], "")
    assert "users and roles are those of revision 1" in told


@pytest.mark.parametrize("kind", [extended("stock3.4"), extended("stock3.5")])
def test_new_user_of_an_older_stock_version_triggers_a_backup(kind, tmp_path):
    with start_member(kind) as server:
        at = f"--endpoints={server.target}"
        with backup_service(str(tmp_path), at, log=tmp_path / "log"):
            wait_until(lambda: backups_of(str(tmp_path)), "a full backup")
            output_of(at, "user", "add", "new:password")
            wait_until(lambda: len(backups_of(str(tmp_path))) == 2, "another one")
    assert users_in(built(DirectoryStore(tmp_path), tmp_path)[0]) == [b"new"]


class SlowStore(DirectoryStore):
    def __init__(self, directory):
        super().__init__(directory)
        self.released, self.puts = Event(), []

    def put(self, name, source):
        self.puts.append(name)
        with source.open("rb") as file:  # as an upload does, it keeps the file that it has begun
            self.released.wait()
            super().put(name, Path(f"/proc/self/fd/{file.fileno()}") if "full" in name else source)


async def test_slow_store_finishes_its_upload_after_the_backup_has_returned(tmp_path, monkeypatch):
    monkeypatch.setattr(full, "run_on_stores", partial(fanout.run_on_stores, grace_s=1))
    stores = [DirectoryStore(tmp_path / "fast"), SlowStore(tmp_path / "slow")]
    for store in stores:
        store.directory.mkdir()
    with start_server() as server:
        async with Client([server.target]) as client:
            taken = await full.take_backup(job_of(client, stores, tmp_path))
    assert (taken.stores, fanout.is_busy(stores[1])) == ({stores[0]}, True)
    stores[1].released.set()
    await asyncio.to_thread(fanout.wait_until_idle, stores[1])
    assert read_catalog(stores[1]) == read_catalog(stores[0])
    assert len(stores[1].puts) == 2


@pytest.mark.parametrize("role", ["store", extended("secondary-store"), extended("service")])
def test_full_store_recovers_with_a_lower_keep(role, tmp_path):
    (tmp_path / "large").mkdir()
    with small_disk(tmp_path / "small", STORE_BYTES) as small, start_server() as server:
        with Calls(server.target) as calls:
            calls.put(b"key", os.urandom(STORE_BYTES // 3))
        at, flags = f"--endpoints={server.target}", [f"--store={small}"]
        if role == "secondary-store":
            flags = [f"--store={tmp_path / 'large'}", f"--secondary-store={small}"]
        first = answer_of("backup", "--once", at, *flags)["name"]
        second = answer_of("backup", "--once", at, *flags)["name"]
        killed = small / first / "full.db.zst.00000000.part"
        killed.write_bytes(bytes(STORE_BYTES // 8))
        if role == "service":
            with backup_service(str(small), at, "--keep=1", log=tmp_path / "log"):
                wait_until(lambda: not (small / second).exists(), "a backup, and retention")
        else:
            answer_of("backup", "--once", at, "--keep=1", *flags)
        (left,) = backups_of(str(small))
        assert (left.directory > second, list(small.glob("*/*.part"))) == (True, [])
