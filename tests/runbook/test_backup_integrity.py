"""A backup is called good, and a service healthy, only if a restore gives what the cluster had."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager

import pytest

from kvorum.client import Client, ClientOptions, op_put
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import timeline
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import read_catalog
from kvorum.ops.backup.service import recording
from kvorum.ops.backup.service.incremental import IncrementalOptions, Spool
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.service import Service
from kvorum.ops.backup.stores.errors import MANIFEST, StoreError
from kvorum.ops.backup.stores.store import DirectoryStore
from kvorum.ops.backup.workdir import work_directory
from kvorum.ops.recovery.point_in_time import RestoreTarget
from kvorum.ops.recovery.sources import StoreSource
from kvorum.proto.rpc_pb2 import TxnRequest
from kvorum.rules.schedule import Schedule
from kvorum.runtime.clock import since_boot_s, unix_ms
from tests.support.backups import DEADLINE_S, backup_service, backups_of, job_of, keys_in, newest_of
from tests.support.calls import Calls
from tests.support.cluster import start_cluster, start_member
from tests.support.contents import contents_of
from tests.support.ops_cli import FAILED, answer_of, kvorum
from tests.support.params import extended
from tests.support.random_requests import Connection
from tests.support.servers import start_server
from tests.support.waiting import async_wait_until, wait_until


@asynccontextmanager
async def serving(
    *stores,
    verify_interval_s=3600,
    cron="0 0 29 2 *",
    before=lambda server: None,
    kind="kvorum",
    **options,
):
    """A member and a service in this process, once its first full backup is stored."""
    figures, ending = ServiceMetrics(healthy_s_max=DEADLINE_S), asyncio.Event()
    pace = IncrementalOptions(
        interval_s=0.1, size_bytes_max=1 << 20, verify_interval_s=verify_interval_s
    )
    with start_server(kind) as server, work_directory() as place:
        before(server)
        async with Client([server.target], options=ClientOptions(**options)) as client:
            service = Service(job_of(client, stores, place), Schedule(cron), pace, figures)
            running = asyncio.create_task(service.run(ending))
            try:
                await async_wait_until(lambda: figures.healthy or running.done())
                yield client, figures
            finally:
                ending.set()
                await running


async def stored(client, figures, key=b"key", value=b"value"):
    revision = (await client.kv.put(key, value)).header.revision
    await async_wait_until(lambda: figures.covered_revision >= revision)
    return revision


def restore(store, *flags):
    snapshot = store / "restored.db"
    snapshot.unlink(missing_ok=True)
    answer_of("restore", f"--store={store}", f"--save-snapshot={snapshot}", *flags)
    return snapshot


async def test_backup_keeps_lease_ttls_and_fragmented_revision(tmp_path):
    async with serving(DirectoryStore(tmp_path), receive_bytes_max=3_000_000) as (client, figures):
        granted = await asyncio.gather(*(client.leases.grant(1000 + n) for n in range(400)))
        puts = [op_put(b"%d" % one.ID, b"", lease=one.ID) for one in granted]
        for at in range(0, len(puts), 100):
            await client.kv.commit(TxnRequest(success=puts[at : at + 100]))
        for number in range(4):  # deleted together, they need several watch fragments
            await client.kv.put(b"x%d" % number + b"k" * 1_000_000, b"")
        await client.kv.delete(b"x", b"y")
        await stored(client, figures)
    _, keys, ttls = contents_of(restore(tmp_path))
    assert ttls == {one.ID: one.TTL for one in granted}
    assert len(keys) == len(granted) + 1


@pytest.mark.extended
async def test_service_stores_a_large_delete_of_a_stock_member(tmp_path):
    """In fragments, stock would take minutes to send it."""

    def fill(server):
        with Calls(server.target) as calls:
            for first in range(0, 150_000, 125):
                puts = [op_put(b"/%08d" % number, b"") for number in range(first, first + 125)]
                calls.txn_call(TxnRequest(success=puts), timeout=DEADLINE_S)

    async with serving(DirectoryStore(tmp_path), kind="stock3.6", before=fill) as (client, figures):
        await client.kv.delete(b"/", b"0")
        await stored(client, figures)
        assert figures.full_backups_total == 1
    assert keys_in(restore(tmp_path)) == {b"key": b"value"}


@pytest.mark.parametrize("harm", ["base removed", extended("segment removed"), "segment damaged"])
async def test_service_replaces_a_chain_that_the_store_has_lost(tmp_path, harm):
    async with serving(DirectoryStore(tmp_path), verify_interval_s=0.2) as (client, figures):
        await stored(client, figures)
        (segment,) = tmp_path.glob("*/*.changes.zst")
        if harm == "base removed":
            shutil.rmtree(segment.parent)
        elif harm == "segment removed":
            segment.unlink()
        else:
            segment.write_bytes(segment.read_bytes()[::-1])
        await async_wait_until(lambda: not figures.healthy, interval_s=0.001)
        await async_wait_until(lambda: figures.full_backups_total == 2 and figures.healthy)
        await stored(client, figures, b"later")
    assert keys_in(restore(tmp_path)) == {b"key": b"value", b"later": b"value"}


async def test_segments_that_the_members_hash_refutes_cannot_be_restored(tmp_path, monkeypatch):
    add = Spool.add

    def losing_a_write(spool, revision, events, since_s):
        add(spool, revision, events[:1], since_s)

    monkeypatch.setattr(Spool, "add", losing_a_write)
    async with serving(DirectoryStore(tmp_path), verify_interval_s=0.2) as (client, figures):
        good = await stored(client, figures)
        await async_wait_until(lambda: figures.verified_revision == good)
        await client.kv.commit(TxnRequest(success=[op_put(b"kept", b"1"), op_put(b"lost", b"1")]))
        await async_wait_until(lambda: figures.full_backups_total == 2)
    first, _ = backups_of(str(tmp_path))
    assert (first.newest, len(first.stranded)) == (good, 1)
    assert b"lost" in keys_in(restore(tmp_path, f"--to-revision={good + 1}"))


async def test_idle_service_is_not_healthy_while_its_store_is_gone(tmp_path):
    store = tmp_path / "store"
    store.mkdir()
    async with serving(DirectoryStore(store), verify_interval_s=0.1) as (_, figures):
        figures.healthy_s_max = 1
        store.rename(tmp_path / "away")
        await async_wait_until(lambda: not figures.healthy and figures.lag_seconds < 1)
        (tmp_path / "away").rename(store)
        await async_wait_until(lambda: figures.healthy)
    assert figures.full_backups_total == 1


async def test_time_at_which_the_service_was_cut_off_is_refused(tmp_path, monkeypatch):
    async with serving(DirectoryStore(tmp_path)) as (client, figures):
        known = await stored(client, figures)
        # As if the next revision came a minute after the last poll.
        monkeypatch.setattr(timeline, "unix_ms", lambda: unix_ms() + 60_000)
        monkeypatch.setattr(timeline, "since_boot_s", lambda: since_boot_s() + 60)
        await stored(client, figures, b"missed")
    catalog = read_catalog(DirectoryStore(tmp_path))
    seen, late = catalog.backups[0].segments

    def revision_at(time_ms):
        goal = RestoreTarget(time_ms=time_ms)
        source = StoreSource(DirectoryStore(tmp_path), goal, Unpacker(), print)
        return source.snapshot(tmp_path).baseline.revision

    assert (revision_at(seen.end_ms), revision_at(late.end_ms)) == (known, known + 1)
    with pytest.raises(ConfigError, match=f"disconnected.*Pass --to-revision={known}"):
        revision_at(late.end_ms - 30_000)


async def test_gap_from_before_the_start_is_counted(tmp_path):
    def leave_a_gap(server):
        with Calls(server.target) as calls:
            calls.put(b"stable")
            answer_of("backup", "--once", f"--store={tmp_path}", f"--endpoints={server.target}")
            calls.compact([calls.put(b"key").header.revision for _ in range(5)][-1])

    async with serving(DirectoryStore(tmp_path), before=leave_a_gap) as (_, figures):
        assert figures.gaps_total == 1


class RationedStore(DirectoryStore):
    """Takes so many more segments."""

    room = 10**6

    def put(self, name, source):
        if ".changes" in name:
            if not self.room:
                raise StoreError("it is full")
            self.room -= 1
        super().put(name, source)


async def test_lag_counts_from_the_oldest_write_that_is_not_stored(tmp_path):
    store = RationedStore(tmp_path)
    async with serving(store) as (client, figures):
        store.room = 0
        first = (await client.kv.put(b"first", b"")).header.revision
        await async_wait_until(lambda: figures.failures_total)
        await client.kv.put(b"second", b"")
        written_s = recording.monotonic_s()
        await async_wait_until(lambda: figures.failures_total > 2)
        store.room = 1
        await async_wait_until(lambda: figures.covered_revision == first)
        assert figures.complete_s < written_s
        store.room = 10**6
        await async_wait_until(lambda: figures.complete_s > written_s)


@pytest.mark.parametrize("down", [0, extended(1)], ids=["first store", "second store"])
async def test_store_that_is_down_at_startup_gets_everything_later(tmp_path, down, monkeypatch):
    monkeypatch.setattr("kvorum.ops.backup.service.service.SYNC_INTERVAL_S", 0.2)
    stores = [DirectoryStore(tmp_path / name) for name in ("one", "other")]
    stores[1 - down].directory.mkdir()
    async with serving(*stores) as (client, figures):
        await stored(client, figures)
        assert figures.stores_differ
        stores[down].directory.mkdir()
        await async_wait_until(lambda: not figures.stores_differ)
    assert read_catalog(stores[0]) == read_catalog(stores[1])
    assert figures.last_error == ""


async def test_backup_once_skips_retention_while_a_service_holds_the_store(tmp_path):
    async with serving(DirectoryStore(tmp_path)) as (client, figures):
        flags = [f"--store={tmp_path}", f"--endpoints={client.endpoints[0]}", "--keep=1"]
        done = await asyncio.to_thread(kvorum, "backup", "--once", *flags)
        assert (done.returncode, "retention skipped" in done.stderr) == (0, True)
        await stored(client, figures)
    assert len({one.lineage for one in backups_of(str(tmp_path))}) == 1
    assert keys_in(restore(tmp_path)) == {b"key": b"value"}


async def test_once_prunes_its_own_cluster_beside_the_service_of_another(tmp_path):
    async with serving(DirectoryStore(tmp_path)):
        with start_member("stock3.5", "--initial-cluster-token=other") as other:
            flags = [f"--store={tmp_path}", f"--endpoints={other.target}", "--keep=1"]
            for _ in range(2):
                done = await asyncio.to_thread(kvorum, "backup", "--once", *flags)
    assert (done.returncode, "removed" in done.stderr) == (0, True)
    assert len(backups_of(str(tmp_path))) == 2


async def test_damaged_segment_names_the_nearest_point_that_restores(tmp_path):
    store, snapshot = tmp_path / "store", tmp_path / "snapshot.db"
    store.mkdir()
    async with serving(DirectoryStore(store)) as (client, figures):
        await stored(client, figures)
        revision = await stored(client, figures, b"later")
    (backup,) = backups_of(str(store))
    (segment,) = [one for one in backup.segments if one.first <= revision <= one.last]
    (store / backup.directory / segment.name).write_bytes(b"damaged")
    command = ["restore", f"--store={store}", f"--save-snapshot={snapshot}"]
    answer_of(*command, *kvorum(*command).stderr.split("nearest intact point, pass ")[1].split())
    assert keys_in(snapshot) == {b"key": b"value"}


def test_damaged_backup_is_reported_passed_over_and_never_copied(tmp_path):
    store, second = tmp_path / "store", tmp_path / "second"
    store.mkdir(), second.mkdir()
    with start_server() as server, Calls(server.target) as calls:
        once = ["backup", "--once", f"--store={store}", f"--endpoints={server.target}"]
        calls.put(b"key", b"value")
        good, bad = (answer_of(*once) for _ in range(2))
        assert answer_of("backup", "--verify", f"--store={store}")["problems"] == []
        (store / bad["name"] / "full.db.zst").write_bytes(b"damaged")
        found = answer_of("backup", "--verify", f"--store={store}", code=FAILED)
        assert [one["name"] for one in found["unusable"]] == [bad["name"]]
        assert keys_in(restore(store)) == {b"key": b"value"}
        assert keys_in(restore(store, f"--to-time={good['time']}")) == {b"key": b"value"}
        assert kvorum(*once, f"--secondary-store={second}").returncode == FAILED
    assert bad["name"] not in [one.directory for one in backups_of(str(second))]
    assert len(backups_of(str(second))) == 2


def test_manifest_may_have_unknown_fields_but_not_an_unknown_format(tmp_path):
    with start_server() as server:
        name = answer_of("backup", "--once", f"--store={tmp_path}", f"--endpoints={server.target}")[
            "name"
        ]
    path = tmp_path / name / MANIFEST
    manifest = json.loads(path.read_text())
    assert (manifest["format"], manifest["implementation"], manifest["member_count"]) == (
        2,
        "kvorum",
        1,
    )
    path.write_text(json.dumps(manifest | {"later": {"field": 1}}))
    assert len(read_catalog(DirectoryStore(tmp_path)).backups) == 1
    for change in ({"format": 3}, {"revision": "1"}, {"file": "../x"}, {"witnesses": {"x": 1}}):
        path.write_text(json.dumps(manifest | change))
        catalog = read_catalog(DirectoryStore(tmp_path))
        assert (catalog.backups, len(catalog.unusable)) == ([], 1)


def test_lineage_survives_compaction_and_ends_with_a_wipe(tmp_path):
    def back_up(stable):
        with Calls(server.target) as calls:
            if stable:
                calls.put(b"stable", stable)
            calls.compact([calls.put(b"hot").header.revision for _ in range(writes)][-1])
        flags = [f"--store={tmp_path}", f"--endpoints={server.target}", "--keep=1"]
        return answer_of("backup", "--once", *flags)["lineage"]

    with start_server() as server:
        writes = 50
        first = back_up(b"before")
        assert back_up(b"") == first
        server.kill9()
        shutil.rmtree(server.data_dir)
        server.restart()
        writes = 150  # passes the old revision, and with these the old Raft offset too
        with Connection(server) as member:
            for _ in range(20):
                member.call("LeaseGrant", TTL=600)
        assert back_up(b"after") != first
    assert [one.revision for one in backups_of(str(tmp_path))] == [102, 152]


@pytest.mark.parametrize("is_wiped", [False, True])
def test_lineage_goes_on_after_a_service_only_if_its_last_revision_is_unchanged(tmp_path, is_wiped):
    with start_server() as server:
        endpoints = f"--endpoints={server.target}"
        with backup_service(str(tmp_path), endpoints, log=tmp_path / "log"):
            wait_until(lambda: backups_of(str(tmp_path)), "a backup of the empty cluster")
            with Calls(server.target) as calls:
                calls.put(b"key", b"first history")
            wait_until(lambda: newest_of(str(tmp_path)) == 2, "the segment")
        if is_wiped:
            server.kill9()
            shutil.rmtree(server.data_dir)
            server.restart()
            with Calls(server.target) as calls:
                calls.put(b"key", b"second history")
        answer_of("backup", "--once", f"--store={tmp_path}", endpoints)
    assert len({one.lineage for one in backups_of(str(tmp_path))}) == 1 + is_wiped


@pytest.mark.extended
def test_member_whose_hash_no_other_has_is_never_the_source(tmp_path):
    stores = {value: tmp_path / value.decode() for value in (b"right", b"wrong")}
    for value, store in stores.items():
        store.mkdir()
        with start_server() as server, Calls(server.target) as calls:
            calls.put(b"key", value)
            answer_of("backup", "--once", f"--store={store}", f"--endpoints={server.target}")
    with start_cluster(wait=False, flags=["--feature-gates=InitialCorruptCheck=false"]) as cluster:
        for index, member in enumerate(cluster.members):
            cluster.kill(index)
            shutil.rmtree(member.data_dir, ignore_errors=True)
            answer_of(
                "restore", f"--store={stores[b'right' if index else b'wrong']}",
                f"--data-dir={member.data_dir}", f"--name={member.name}",
                f"--initial-cluster={cluster.initial_cluster}", "--initial-cluster-token=same",
                f"--initial-advertise-peer-urls={member.peer_url}", "--bump-revision=0",
            )  # fmt: skip
        cluster.start()
        cluster.wait_healthy()
        cluster.move_leader(1)
        once = ["backup", "--once", f"--store={tmp_path}", f"--endpoints={cluster.targets[1]}"]
        found = answer_of(*once)
        assert {found["member"], found["cross_checked_with"]} == {"m2", "m3"}
        cluster.stop(2)
        assert "differs from" in kvorum(*once).stderr
        with Connection(cluster.members[1]) as member:
            corrupt = cluster.status(0).header.member_id
            member.call("Alarm", action="ACTIVATE", alarm="CORRUPT", memberID=corrupt)
        assert answer_of(*once, "--keep=1")["member"] == "m2"
    assert len(backups_of(str(tmp_path))) == 2
    assert keys_in(restore(tmp_path)) == {b"key": b"right"}


def test_kubernetes_procedure_restores_the_original_cluster_twice(tmp_path):
    store, seen = tmp_path / "store", 0
    store.mkdir()
    with start_cluster(["stock3.6"] * 3) as cluster:
        endpoints = f"--endpoints={','.join(cluster.endpoints)}"
        with Calls(cluster.targets[0]) as calls:
            calls.put(b"/registry/a", b"v")
        answer_of("backup", "--once", f"--store={store}", endpoints)
        for attempt in ("first", "second"):
            words = ["restore", f"--store={store}", f"--data-dir={tmp_path / attempt}"]
            done = kvorum(*words, "--kubernetes", typed="\n" * 6)
            assert done.returncode == 0, done.stderr
            for index, member in enumerate(cluster.members):
                cluster.kill(index)
                shutil.rmtree(member.data_dir)
                shutil.move(tmp_path / attempt / member.name, member.data_dir)
            cluster.start()
            cluster.wait_healthy()
            with Calls(cluster.targets[0]) as calls:
                assert calls.get(b"/registry/a").header.revision > seen
                seen = [calls.put(b"new").header.revision for _ in range(20)][-1]
            cluster.wait_equal_hashes()
