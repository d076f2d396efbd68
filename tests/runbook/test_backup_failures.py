"""What can go wrong with backups: full disks, lost history, clocks, and damaged copies."""

import asyncio
import contextlib
import random
import signal
import subprocess
import threading
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.logs.logger import NO_LOG
from kvorum.ops.backup.catalog.fetch import revisions_of
from kvorum.ops.backup.catalog.layout import Backup
from kvorum.ops.backup.catalog.timeline import Timestamp
from kvorum.ops.backup.full import backup as full
from kvorum.ops.backup.full.backup import VerificationError, take_backup
from kvorum.ops.backup.full.sources import compare_hash, member_hash
from kvorum.ops.backup.service import service as service_module
from kvorum.ops.backup.service.incremental import IncrementalOptions
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.service import Service
from kvorum.ops.backup.stores.store import DirectoryStore
from kvorum.ops.backup.workdir import work_directory
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.verify.verdict import Verdict
from kvorum.rules.schedule import Schedule
from tests.runbook.test_backup_integrity import serving
from tests.support.backups import (
    DEADLINE_S,
    History,
    backup_service,
    backups_of,
    job_of,
    keys_in,
    newest_of,
)
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.ops.backup.sample import BACKUP
from tests.support.ops_cli import KVORUM, answer_of, kvorum
from tests.support.params import extended
from tests.support.programs import run_python, start_program
from tests.support.servers import start_server
from tests.support.small_disk import small_disk
from tests.support.waiting import async_wait_until, wait_until


async def has_hash_of(member: Client, snapshot: Path) -> Verdict:
    compacted, revision = revisions_of(snapshot)
    return await compare_hash(
        await member_hash(member, revision, compacted), snapshot, None, revision
    )


STORE_BYTES = 256 * 1024


def test_backup_to_full_store_keeps_data_and_resumes(tmp_path: Path) -> None:
    with (
        small_disk(tmp_path / "store", STORE_BYTES) as store,
        start_server() as server,
        Calls(server.target) as calls,
    ):
        flags = [f"--store={store}", f"--endpoints={server.target}"]
        with backup_service(str(store), flags[1], log=tmp_path / "log"):
            wait_until(lambda: newest_of(str(store)), "a full backup")
            other = store / "other"
            with contextlib.suppress(OSError), other.open("wb", buffering=0) as file:
                while file.write(bytes(4096)):
                    pass
            done = kvorum("backup", "--once", *flags)
            assert (done.returncode, len(backups_of(str(store)))) == (1, 1)
            assert "No space left on device" in done.stderr
            calls.put(b"key", b"v" * 100)
            log = tmp_path / "log"
            wait_until(lambda: "No space left on device" in log.read_text(), "the failure is told")
            other.unlink()
            wait_until(lambda: newest_of(str(store)) == 2, "the change is stored")


@pytest.mark.parametrize("kills", [3, extended(10)])
def test_killed_backup_is_complete_or_absent(kills: int, tmp_path: Path) -> None:
    store, snapshot = tmp_path / "store", tmp_path / "snapshot.db"
    store.mkdir()
    with start_server() as server, Calls(server.target) as calls:
        flags = [f"--store={store}", f"--endpoints={server.target}"]
        begun_s = time.monotonic()
        answer_of("backup", "--once", *flags)
        took_s = time.monotonic() - begun_s
        for number in range(kills):
            calls.put(b"key", b"%d" % number)
            with (
                start_program(*KVORUM, "backup", "--once", *flags) as process,
                contextlib.suppress(subprocess.TimeoutExpired),
            ):
                process.wait(random.uniform(0.4, 1.1) * took_s)
            newest = backups_of(str(store))[-1].revision
            answer_of("restore", flags[0], f"--save-snapshot={snapshot}")
            assert keys_in(snapshot) == ({b"key": b"%d" % (newest - 2)} if newest > 1 else {})
            snapshot.unlink()


def test_lost_history_is_a_recorded_gap_and_followed_by_a_full_backup(tmp_path: Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    with start_server() as server:
        flags = [f"--endpoints={server.target}", "--incremental-interval=1h"]
        with backup_service(str(store), *flags, log=tmp_path / "log") as service:
            # The store lists the backup before the service has begun to continue it.
            wait_until(lambda: "stored 000001" in (tmp_path / "log").read_text(), "a full backup")
            with Calls(server.target) as calls:
                calls.put(b"stable", b"v")
                calls.put(b"read", b"and not stored yet")
            wait_until(lambda: server.metric("etcd_debugging_mvcc_events_total") == 2)
            service.send_signal(signal.SIGSTOP)
            server.restart()
            with Calls(server.target) as calls:
                calls.compact([calls.put(b"key").header.revision for _ in range(5)][-1])
            service.send_signal(signal.SIGCONT)
            wait_until(lambda: len(backups_of(str(store))) == 2, "another full backup")
    (lineage,) = answer_of("backup", "--list", f"--store={store}")["lineages"]
    assert (lineage["ranges"], lineage["gaps"]) == ([[1, 3], [8, 8]], [[4, 7]])
    assert backups_of(str(store))[1].gap == [4, 7]


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.5")])
async def test_backup_verifies_while_member_is_compacted(kind: str, tmp_path: Path) -> None:
    """Kubernetes compacts every few minutes, so that often happens while a backup is taken."""
    with start_member(kind) as server, work_directory(tmp_path) as place:
        with History(server.target) as history:
            wait_until(lambda: history.newest > 150, "some changes")
        async with Client([server.target]) as client:
            stores = [DirectoryStore(tmp_path)]
            taken = await take_backup(job_of(client, stores, place))
            newest = history.newest
            assert taken.backup.revision == newest
            await full.receive_snapshot(client, place / "copy")
            for revision in (*range(newest - 40, newest - 20), newest - 1):
                await client.kv.compact(revision, physical=revision % 2 == 0)
                assert (await has_hash_of(client, place / "copy")).is_same


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.5")])
async def test_backup_directly_after_compaction_is_verified(kind: str, tmp_path: Path) -> None:
    """As after `kvorum defrag --compaction` at night."""
    with start_member(kind) as server, work_directory(tmp_path) as place:
        with Calls(server.target) as calls:
            for value in (b"old", b"new"):
                calls.put(b"key", value)
        async with Client([server.target]) as client:
            newest = (await client.kv.delete(b"nosuch")).header.revision
            await client.kv.compact(newest, physical=True)
            stores = [DirectoryStore(tmp_path)]
            taken = await take_backup(job_of(client, stores, place))
            assert taken.backup.revision == newest
            assert taken.backup.hash_kv is not None


@pytest.mark.parametrize("kind", ["kvorum", "stock3.5"])
async def test_backup_of_fully_compacted_keyspace_succeeds(kind: str, tmp_path: Path) -> None:
    with start_member(kind) as server, work_directory(tmp_path) as place:
        async with Client([server.target]) as client:
            await client.kv.put(b"key", b"value")
            await client.kv.delete(b"key")
            await client.kv.compact(3, physical=True)
            taken = await take_backup(job_of(client, [DirectoryStore(tmp_path)], place))
    assert taken.backup.revision == 3


async def test_backup_overtaken_by_compaction_is_retried_or_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    receive, compactions = full.receive_snapshot, list(range(full.ATTEMPTS_MAX + 1))

    async def overtaken(source: Client, path: Path) -> Timestamp:
        started = await receive(source, path)
        if compactions:
            put = await source.kv.put(b"key", b"%d" % compactions.pop())
            await source.kv.compact(put.header.revision, physical=True)
            await source.kv.put(b"key", b"later")
        return started

    monkeypatch.setattr(full, "receive_snapshot", overtaken)
    store = DirectoryStore(tmp_path)
    with start_server() as server, work_directory() as place:
        async with Client([server.target]) as client:
            with pytest.raises(VerificationError, match="nothing was stored"):
                await take_backup(job_of(client, [store], place))
            assert store.names() == []
            taken = await take_backup(job_of(client, [store], place))
            assert taken.backup.hash_kv == (await client.maintenance.hash_kv()).hash


async def save_snapshot(path: Path, value: bytes) -> Backup:
    """Save the snapshot of a member with one key, and return the record of such a backup."""
    with start_server() as server:
        async with Client([server.target]) as client:
            await client.kv.put(b"key", value)
            await full.receive_snapshot(client, path)
            hash_kv = (await client.maintenance.hash_kv()).hash
    return replace(BACKUP, revision=2, compact_revision=-1, hash_kv=hash_kv)


async def test_verify_restore_rejects_a_copy_with_other_keys(tmp_path: Path) -> None:
    snapshot, other, data_dir = (tmp_path / name for name in ("snapshot", "other", "data"))
    backup = await save_snapshot(snapshot, b"right")
    await save_snapshot(other, b"wrong")
    restore(RestoreOptions(snapshot=other, data_dir=data_dir), NO_LOG)
    with pytest.raises(VerificationError, match="has different keys at revision 2"):
        await full.verify_restore(snapshot, data_dir, backup)


async def test_verify_restore_asks_the_snapshot_if_the_members_hash_differs(tmp_path: Path) -> None:
    snapshot, data_dir = tmp_path / "snapshot", tmp_path / "data"
    backup = await save_snapshot(snapshot, b"value")
    restore(RestoreOptions(snapshot=snapshot, data_dir=data_dir), NO_LOG)
    has_members_hash = await full.verify_restore(snapshot, data_dir, replace(backup, hash_kv=0))
    assert not has_members_hash


async def test_verify_restore_rejects_a_copy_that_does_not_start(tmp_path: Path) -> None:
    snapshot, data_dir = tmp_path / "snapshot", tmp_path / "data"
    backup = await save_snapshot(snapshot, b"value")
    restore(RestoreOptions(snapshot=snapshot, data_dir=data_dir), NO_LOG)
    (data_dir / "member" / "snap" / "db").unlink()
    with pytest.raises(OperationError, match=r"does not start on the data.*snap/db"):
        await full.verify_restore(snapshot, data_dir, backup)


async def test_backup_hash_check_detects_different_data(tmp_path: Path) -> None:
    with start_server() as one, start_server() as other:
        for server, value in ((one, b"right"), (other, b"wrong")):
            with Calls(server.target) as calls:
                calls.put(b"key", value)
        async with Client([one.target]) as client:
            await full.receive_snapshot(client, tmp_path / "copy")
            assert (await has_hash_of(client, tmp_path / "copy")).is_same
        async with Client([other.target]) as client:
            assert (await has_hash_of(client, tmp_path / "copy")).is_diverged


async def test_backup_schedule_survives_clock_going_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = datetime(2026, 12, 17, 13, 45, tzinfo=UTC)
    monkeypatch.setattr(service_module, "utc_now", lambda: now)
    async with serving(DirectoryStore(tmp_path), cron="@hourly") as (_, figures):
        await async_wait_until(lambda: figures.next_full == "2026-12-17T14:00:00Z")
        now -= timedelta(days=1)
        await async_wait_until(lambda: figures.next_full == "2026-12-16T14:00:00Z")
        assert figures.full_backups_total == 1
        now += timedelta(minutes=16)
        await async_wait_until(lambda: figures.full_backups_total == 2)


class HangingStore(DirectoryStore):
    """Takes what is small, until it hangs; then every call does."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.well = threading.Event()
        self.well.set()

    def put(self, name: str, source: Path) -> None:
        self.well.wait()
        super().put(name, source)


async def test_backup_service_stops_despite_hanging_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("FINISH_S_MAX", "END_S_MAX"):
        monkeypatch.setattr(service_module, name, 0.2)
    place = tmp_path / "place"
    place.mkdir()
    figures, ending = ServiceMetrics(healthy_s_max=10), asyncio.Event()
    pace = IncrementalOptions(interval_s=0.1, size_bytes_max=1000, verify_interval_s=1)
    schedule = Schedule("@hourly")
    store = HangingStore(tmp_path)
    with start_server() as server:
        async with Client([server.target]) as client:
            service = Service(job_of(client, [store], place), schedule, pace, figures)
            running = asyncio.create_task(service.run(ending))
            await async_wait_until(lambda: figures.full_backups_total == 1)
            store.well.clear()
            await client.kv.put(b"key", b"value")
            await async_wait_until(lambda: bool(list(place.rglob("*.segment"))))
            ending.set()
            await asyncio.wait_for(running, DEADLINE_S)
    assert "lacks the last changes" in figures.last_error
    store.well.set()


def test_daemon_thread_call_does_not_block_exit() -> None:
    code = (
        "import asyncio, time\n"
        "from kvorum.ops.backup.stores.fanout import to_daemon_thread\n"
        "asyncio.run(asyncio.wait_for(to_daemon_thread(time.sleep, 1000), 0.1))\n"
    )
    done = run_python("-c", code)
    assert done.stderr.endswith("TimeoutError\n")
