"""What each release has stored opens whole in today's code."""

import asyncio
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from kvorum.auth.logouts import Logouts
from kvorum.client import Client, from_key_range, op_put, prefix_range
from kvorum.datadir.conversion import convert_old_data
from kvorum.logs.logger import NO_LOG
from kvorum.proto.auth_pb2 import Permission
from kvorum.storage.backend import Backend
from kvorum.storage.lmdb import is_lmdb
from tests.support.cluster import Cluster, start_cluster
from tests.support.kill_points import killed_copies
from tests.support.params import extended
from tests.support.releases import (
    BEFORE_LAYOUT_2,
    DEADLINE_S,
    LAST_RELEASE,
    LAST_WITH_LMDB,
    RELEASES,
    TODAY,
    WITH_LOGOUTS,
    Release,
)
from tests.support.servers import free_port, is_healthy, server_environment, start_server
from tests.support.waiting import wait_until

Contents = dict[str, Any]

EVERYTHING = from_key_range(b"")
LONG_ROLE = "role" * 200  # longer than a key of LMDB
PASSWORD = "secret"
LEASE_TTL_S = 3600
SAVED_INDEX_ROWS = 21_000  # `db.keys` is written from 20,000 revisions on
# So that there are Raft snapshots, and the WAL is replayed from one.
FLAGS = ("--snapshot-count=50", "--snapshot-catchup-entries=10", "--max-txn-ops=1000")


@dataclass
class Written:
    """The files that a release has written, and what its member served from each."""

    folder: Path
    release: Release
    at_snapshot: Contents
    at_stop: Contents
    at_kill: Contents


def connect(endpoint: str, release: Release) -> Client:
    if release.has_auth:
        return Client([endpoint], user="root", password=PASSWORD)
    return Client([endpoint])


async def write_first(endpoint: str, release: Release, rows: int) -> None:
    """Write many keys, compacted history, users and roles."""
    async with Client([endpoint]) as client:
        for first in range(0, rows, 100):
            puts = (op_put(b"bulk/%05d" % n, b"%d" % n) for n in range(first, first + 100))
            await client.kv.txn().then(*puts).commit()
        await client.kv.put(b"bulk/00000", b"overwritten")
        deleted = await client.kv.delete(b"bulk/00001")
        await client.kv.compact(deleted.header.revision, physical=True)
        if release.has_auth:
            for user, role in (("root", "root"), ("app", LONG_ROLE)):
                await client.auth.user_add(user, PASSWORD)
                await client.auth.role_add(role)
                await client.auth.user_grant_role(user, role)
            await client.auth.role_grant_permission(
                LONG_ROLE, Permission.READ, *prefix_range(b"bulk/")
            )
            await client.auth.enable()


async def write_history(endpoint: str, release: Release, prefix: bytes) -> int:
    """Write versions, deletions, a lease and odd keys. Returns the revision."""
    async with connect(endpoint, release) as client:
        for n in range(60):
            await client.kv.put(b"%b/%d" % (prefix, n % 7), b"%d" % n)
        await client.kv.delete(prefix + b"/2", prefix + b"/5")
        await client.kv.put(prefix + b"/3", b"again")
        await client.kv.put(prefix + b"\x00\xff" * 400, bytes(range(256)) * 400)
        lease = await client.leases.grant(LEASE_TTL_S)
        return (await client.kv.put(prefix + b"/leased", lease=lease.ID)).header.revision


async def read_contents(endpoint: str, release: Release) -> Contents:
    async with connect(endpoint, release) as client:
        now = await client.kv.get(*EVERYTHING)
        revision = now.header.revision
        hashed = await client.maintenance.hash_kv(revision=revision)
        contents: Contents = {
            "revision": revision,
            "keys": [kv.SerializeToString() for kv in now.kvs],
            "hash": (hashed.hash, hashed.compact_revision),
            "history": [],
            "leases": {},
        }
        async with client.watch(*EVERYTHING, start_revision=hashed.compact_revision + 1) as watch:
            async for response in watch:
                contents["history"] += [event.SerializeToString() for event in response.events]
                if response.events and response.events[-1].kv.mod_revision == revision:
                    break
        for lease in (await client.leases.list()).leases:
            status = await client.leases.time_to_live(lease.ID, keys=True)
            contents["leases"][lease.ID] = (status.grantedTTL, sorted(status.keys))
        assert contents["leases"]
        if release.has_auth:
            auth = client.auth
            status = await auth.status()
            contents["auth"] = (status.enabled, status.authRevision)
            for user in (await auth.user_list()).users:
                contents[f"user {user}"] = list((await auth.user_get(user)).roles)
            for role in (await auth.role_list()).roles:
                contents[f"role {role}"] = list(map(str, (await auth.role_get(role)).perm))
        return contents


def contents_at(endpoint: str, release: Release) -> Contents:
    return asyncio.run(asyncio.wait_for(read_contents(endpoint, release), DEADLINE_S))


def wait_while_running(is_done: Callable[[], object], process: subprocess.Popen[bytes]) -> None:
    def condition() -> object:
        assert process.poll() is None, f"{process.args} has exited"
        return is_done()

    wait_until(condition, f"{process.args} makes no progress", timeout_s=DEADLINE_S, interval_s=0.1)


@contextlib.contextmanager
def kvorum_service(release: Release, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "kvorum.cli.kvorum", *arguments]
    process = subprocess.Popen(command, env=server_environment(release.variables))
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(DEADLINE_S)
        finally:
            process.kill()


def covered_revision(status_port: int) -> int:
    with contextlib.suppress(OSError), urlopen(f"http://127.0.0.1:{status_port}/") as response:
        return json.load(response)["covered_revision"]
    return 0


def write_backup_store(endpoint: str, release: Release, store: Path) -> None:
    """Store a full backup, and incremental backups after it."""
    store.mkdir()
    port = free_port()
    flags = [f"--endpoints={endpoint}", f"--user=root:{PASSWORD}"]
    flags.append(release.flag("incremental-interval", "200ms"))
    flags += [f"--store={store}", f"--listen-status-url=http://127.0.0.1:{port}"]
    with kvorum_service(release, "backup", *flags) as service:
        wait_while_running(lambda: covered_revision(port), service)
        revision = asyncio.run(write_history(endpoint, release, b"incremental"))
        wait_while_running(lambda: covered_revision(port) >= revision, service)


@pytest.fixture(scope="module")
def written(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Written:
    folder = tmp_path_factory.mktemp("written")
    data_dir = folder / "killed"
    flags = [*FLAGS, "--bcrypt-cost=4"] if release.has_auth else FLAGS
    with start_server(data_dir=data_dir, extra_flags=flags, env=release.variables) as server:
        endpoint = server.target
        asyncio.run(write_first(endpoint, release, SAVED_INDEX_ROWS))
        asyncio.run(write_history(endpoint, release, b"first"))
        at_snapshot = contents_at(endpoint, release)
        login = [f"--user=root:{PASSWORD}"] if release.has_auth else []
        save = ("snapshot", "save", folder / "snapshot.db")
        release.run("etcdctl", f"--endpoints={endpoint}", *login, *save)
        if release.has_backup_store:
            write_backup_store(endpoint, release, folder / "store")
        at_stop = contents_at(endpoint, release)
        server.terminate()
        assert list(data_dir.glob("member/snap/*.snap"))
        assert (data_dir / "member/snap/db.keys").exists() == release.has_saved_index
        shutil.copytree(data_dir, folder / "stopped")
        # With commits held back, the last writes are in the WAL alone when the member is killed.
        server.extra_flags += ["--backend-batch-interval=1h", "--snapshot-count=10000"]
        server.restart()
        asyncio.run(write_history(endpoint, release, b"last"))
        at_kill = contents_at(endpoint, release)
        server.kill9()
    return Written(folder, release, at_snapshot, at_stop, at_kill)


def check_served(data_dir: Path, release: Release, expected: Contents) -> str:
    """Check that today's member serves `expected` and takes writes. Return its log."""
    with start_server(data_dir=data_dir) as server:
        assert contents_at(server.target, release) == expected
        assert asyncio.run(write_history(server.target, release, b"new")) > expected["revision"]
        log = server.log_text()
    TODAY.run("etcdutl", "verify", f"--data-dir={data_dir}")
    return log


def test_data_directory_after_a_clean_stop_opens_whole(written: Written, tmp_path: Path) -> None:
    data_dir = shutil.copytree(written.folder / "stopped", tmp_path / "data")
    log = check_served(data_dir, written.release, written.at_stop)
    assert ("converted the database" in log) == written.release.has_lmdb
    assert "adopting" not in log
    if written.release.commit == LAST_RELEASE.commit:  # its `db.keys` has today's format
        assert "building the key index from all revisions" not in log


def test_data_directory_after_kill_9_opens_whole_if_the_conversion_is_killed_too(
    written: Written, tmp_path: Path
) -> None:
    if not written.release.has_lmdb:  # nothing is converted
        data_dir = shutil.copytree(written.folder / "killed", tmp_path / "data")
        check_served(data_dir, written.release, written.at_kill)
        return
    copies = killed_copies("convert", written.folder / "killed", tmp_path / "killed")
    snap_dirs = [copy / "member/snap" for copy in copies]
    last_old = max(number for number, one in enumerate(snap_dirs) if is_lmdb(one / "db"))
    served = shutil.copytree(copies[last_old], tmp_path / "data")
    converted = (snap_dirs[-1] / "db").read_bytes()
    for snap_dir in snap_dirs:
        convert_old_data(snap_dir, NO_LOG)
        assert (snap_dir / "db").read_bytes() == converted
        assert sorted(os.listdir(snap_dir)) == sorted(os.listdir(snap_dirs[-1]))
    check_served(served, written.release, written.at_kill)


def test_old_data_is_read_offline_and_restores_without_a_hash(
    written: Written, tmp_path: Path
) -> None:
    database, data_dir = written.folder / "stopped/member/snap/db", tmp_path / "data"
    TODAY.run("etcdutl", "verify", f"--data-dir={written.folder / 'stopped'}")
    # Like stock's, a bbolt database could be a truncated snapshot.
    flags = [] if written.release.has_lmdb else ["--skip-hash-check"]
    TODAY.run("etcdutl", "snapshot", "restore", database, f"--data-dir={data_dir}", *flags)
    assert is_lmdb(database) == written.release.has_lmdb
    check_served(data_dir, written.release, written.at_stop)


def test_lmdb_data_format_3_opens_whole(tmp_path: Path) -> None:
    release = RELEASES[0].extract()
    variables = release.variables | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    with start_server(data_dir=tmp_path / "data", env=variables) as server:
        asyncio.run(write_first(server.target, release, 1000))
        asyncio.run(write_history(server.target, release, b"old"))
        expected = contents_at(server.target, release)
        server.terminate()
    assert (tmp_path / "data/member/snap/db").read_bytes()[28] == 3
    check_served(tmp_path / "data", release, expected)


@pytest.mark.parametrize(
    "release",
    [extended(BEFORE_LAYOUT_2[-1]), extended(LAST_WITH_LMDB), LAST_RELEASE],
    ids=lambda release: release.commit[:7],
)
def test_upgrade_can_be_rolled_back(release: Release, tmp_path: Path) -> None:
    """A release with LMDB imports the directory as one of stock etcd."""
    release = replace(release.extract(), has_auth=False)
    with start_server(
        data_dir=tmp_path / "data", extra_flags=FLAGS, env=release.variables
    ) as server:
        asyncio.run(write_first(server.target, release, 100))
        for prefix, following in ((b"old", TODAY), (b"new", release), (b"again", TODAY)):
            asyncio.run(write_history(server.target, release, prefix))
            expected = contents_at(server.target, release)
            server.terminate()
            server.env = following.variables
            server.restart()
            assert contents_at(server.target, release) == expected
            assert is_lmdb(server.data_dir / "member/snap/db") == following.has_lmdb


@pytest.mark.parametrize("release", WITH_LOGOUTS, ids=lambda release: release.commit[:7])
def test_jwt_invalidations_survive_an_upgrade(release: Release, tmp_path: Path) -> None:
    async def delete_user(endpoint: str) -> int:
        await write_first(endpoint, release, 100)
        async with connect(endpoint, release) as client:
            revision = (await client.auth.status()).authRevision
            await client.auth.user_delete("app")
            return revision

    key, data_dir = tmp_path / "key", tmp_path / "data"
    key.write_text("k" * 32)
    flags = ["--bcrypt-cost=4", f"--auth-token=jwt,sign-method=HS256,priv-key={key}"]
    variables = release.extract().variables
    with start_server(data_dir=data_dir, extra_flags=flags, env=variables) as server:
        revision = asyncio.run(delete_user(server.target))
        server.terminate()
        server.env = TODAY.variables
        server.restart()
        server.terminate()
    with Backend.open(data_dir / "member/snap/db", fsync=False) as backend:
        logouts = Logouts(backend)
    assert logouts.covers(b"app", revision)
    assert not logouts.covers(b"app", revision + 1)
    assert not logouts.covers(b"root", revision)


def leave_behind(cluster: Cluster, lagging: int, release: Release) -> None:
    """Stop a member, and write until it needs a snapshot, whichever of the others leads."""
    others = [index for index in cluster.running() if index != lagging]
    for index in others:
        # A member that has sent a snapshot retains its Raft log for 30 s, or until it restarts.
        if "sending database snapshot" in cluster.members[index].log_text():
            cluster.restart(index)
    cluster.stop(lagging)
    cluster.wait_leader()
    last_index = max(cluster.status(index).raftIndex for index in others)
    for prefix in (b"a", b"b"):
        asyncio.run(write_history(cluster.targets[others[0]], release, prefix))

    def has_compacted(index: int) -> bool:
        found = re.findall(r'"compact-index":(\d+)', cluster.members[index].log_text())
        return any(int(compacted) > last_index for compacted in found)

    wait_until(lambda: all(map(has_compacted, others)), "a Raft log is not compacted")


def test_members_exchange_snapshots_with_a_release_before_layout_2() -> None:
    release = BEFORE_LAYOUT_2[-1].extract()
    old = replace(release, has_auth=False)
    with start_cluster((), wait=False) as cluster:
        for one in (TODAY, TODAY, release):
            cluster.members[cluster.add_server("kvorum", flags=FLAGS)].env = one.variables
        cluster.start()
        cluster.wait_healthy()
        for leader, lagging, runs in ((0, 2, release), (1, 2, TODAY), (2, 0, TODAY)):
            leave_behind(cluster, lagging, old)
            cluster.move_leader(leader)
            member = cluster.members[lagging]
            count, member.env = member.log_text().count("applied snapshot"), runs.variables
            cluster.restart(lagging)
            wait_until(
                lambda one=member, count=count: one.log_text().count("applied snapshot") > count,
                member.log_text,
            )
            cluster.wait_equal_hashes()


def test_snapshot_file_restores_whole(written: Written, tmp_path: Path) -> None:
    snapshot, data_dir = written.folder / "snapshot.db", tmp_path / "data"
    TODAY.run("etcdutl", "snapshot", "restore", snapshot, f"--data-dir={data_dir}")
    check_served(data_dir, written.release, written.at_snapshot)


def test_backup_store_restores_whole(written: Written, tmp_path: Path) -> None:
    store, data_dir = written.folder / "store", tmp_path / "data"
    assert store.exists() == written.release.has_backup_store
    if store.exists():
        flags = f"--store={store}", f"--data-dir={data_dir}", "--bump-revision=0"
        TODAY.run("kvorum", "restore", *flags)
        check_served(data_dir, written.release, written.at_stop)


@pytest.mark.parametrize(
    "release",  # lineages began in 0.2.0
    [RELEASES[2], *map(extended, RELEASES[3:-1]), RELEASES[-1]],
    ids=lambda release: release.commit[:7],
)
def test_backup_store_keeps_its_lineages(release: Release, tmp_path: Path) -> None:
    """Today's code restores each lineage of a release, and continues the last one."""
    release = release.extract()
    store, anonymous = tmp_path / "store", replace(release, has_auth=False)
    store.mkdir()

    def backup(version: Release, *flags: str) -> str:
        return version.run("kvorum", "backup", f"--store={store}", *flags)

    def lineages(version: Release) -> list[dict[str, Any]]:
        return json.loads(backup(version, "--list", "--output=json"))["lineages"]

    with contextlib.ExitStack() as stack:
        expected = []
        for prefix in (b"wiped", b"current"):
            server = stack.enter_context(start_server(env=release.variables))
            asyncio.run(write_first(server.target, anonymous, 100))
            asyncio.run(write_history(server.target, anonymous, prefix))
            backup(release, "--once", f"--endpoints={server.target}")
            expected.append(contents_at(server.target, anonymous))
        released = lineages(release)
        for lineage, listed, contents in zip(released, lineages(TODAY), expected, strict=True):
            assert listed.items() >= lineage.items()
            data_dir = tmp_path / lineage["id"]
            flags = f"--store={store}", f"--lineage={lineage['id']}", f"--data-dir={data_dir}"
            TODAY.run("kvorum", "restore", *flags, "--bump-revision=0")
            check_served(data_dir, anonymous, contents)
        asyncio.run(write_history(server.target, anonymous, b"later"))
        backup(TODAY, "--once", f"--endpoints={server.target}")
    counts = [(lineage["id"], len(lineage["backups"])) for lineage in lineages(TODAY)]
    assert counts == [(released[0]["id"], 1), (released[1]["id"], 2)]


@contextlib.contextmanager
def local_cluster(release: Release, ports: list[int], *flags: str) -> Iterator[list[str]]:
    with kvorum_service(release, "local-cluster", *flags) as service:
        wait_while_running(lambda: all(map(is_healthy, ports)), service)
        yield [f"127.0.0.1:{port}" for port in ports]


def test_local_cluster_folder_opens_whole(release: Release, tmp_path: Path) -> None:
    ports = [free_port() for _ in range(3)]
    folder = release.flag("dir", tmp_path)
    client_ports = f"--client-ports={','.join(map(str, ports))}"
    peer_ports = f"--peer-ports={','.join(str(free_port()) for _ in ports)}"
    with local_cluster(release, ports, folder, client_ports, peer_ports) as endpoints:
        asyncio.run(write_first(endpoints[0], release, 100))
        asyncio.run(write_history(endpoints[0], release, b"first"))
        expected = contents_at(endpoints[0], release)
    with local_cluster(TODAY, ports, f"--dir={tmp_path}") as endpoints:
        assert [contents_at(endpoint, release) for endpoint in endpoints] == [expected] * 3
