"""Backups go from stock to us and from us to stock, and nothing is lost or changed on the way."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.datadir.status import snapshot_status
from kvorum.datadir.verify import verify_data_dir
from kvorum.logs.logger import NO_LOG
from tests.support.calls import Calls
from tests.support.commands import etcdutl_output
from tests.support.datadir.files import make_snapshot
from tests.support.interop.backups import data_rows, rows_of, run, seen, stock_restore, stock_status
from tests.support.servers import Server, free_port, start_server
from tests.support.stock import BinDir, StockEtcd, require_stock_35, start_stock_etcd

QUOTA = 16_777_216
BUMP = 1_000_000


def etcdctl(url: str) -> Callable[..., str]:
    binary = require_stock_35().etcdctl
    return lambda *args: run(binary, f"--endpoints={url}", *args).stdout


def fill(url: str) -> None:
    """Keys with history, deleted and born again, a compaction, and leases."""
    do = etcdctl(url)
    lease = do("lease", "grant", "100000").split()[1]
    idle = do("lease", "grant", "90000").split()[1]
    assert lease != idle
    with Calls(url.removeprefix("http://")) as calls:
        for n in range(12):
            calls.put(b"key%d" % n, b"value %d" % n)
    do("put", "key1", "second")
    do("put", "leased", "by a lease", f"--lease={lease}")
    do("del", "key2")
    do("compaction", "9")
    do("put", "key2", "born again")
    do("del", "key3", "key6")
    do("put", "binary", "a\tb\\c")
    do("put", "empty", "")


def fill_auth(url: str) -> None:
    """Users and roles; authentication stays off."""
    do = etcdctl(url)
    do("role", "add", "writer")
    do("role", "grant-permission", "writer", "readwrite", "a", "z")
    do("user", "add", "ann:pass word")
    do("user", "add", "nobody", "--no-password")
    do("user", "grant-role", "ann", "writer")


def raise_alarm(member: StockEtcd) -> None:
    """Overfill the quota: what a backup of a full member looks like."""
    do = etcdctl(member.client_url)
    value = "x" * 1_000_000
    for n in range(40):
        done = run(
            member.bin_dir.etcdctl, f"--endpoints={member.client_url}", "put", f"big{n}",
            "--", value[: 120_000], ok=False,
        )  # fmt: skip
        if done.returncode:
            break
    assert "NOSPACE" in do("alarm", "list")


def restored(snapshot: Path, data_dir: Path, peer_port: int, **more: object) -> Path:
    peer_url = f"http://127.0.0.1:{peer_port}"
    options = RestoreOptions(
        snapshot=snapshot,
        data_dir=data_dir,
        name="m1",
        initial_cluster=f"m1={peer_url}",
        initial_advertise_peer_urls=peer_url,
        **more,  # type: ignore[arg-type]
    )
    restore(options, NO_LOG)
    return data_dir


def test_restore_of_stock_snapshot_keeps_state(bin_dir: BinDir, tmp_path: Path) -> None:
    snapshot = tmp_path / "snapshot.db"
    with start_stock_etcd(bin_dir) as member:
        fill(member.client_url)
        fill_auth(member.client_url)
        member.etcdctl("snapshot", "save", str(snapshot))
        before = seen(member.client_url)
    status, stocks = snapshot_status(snapshot), stock_status(snapshot)
    assert stocks == {
        "hash": status.hash,
        "revision": status.revision,
        "totalKey": status.total_keys,
        "totalSize": status.total_size_bytes,
        **({"version": status.version} if "version" in stocks else {}),
    }
    port = free_port()
    data_dir = restored(snapshot, tmp_path / "data", port)
    assert data_rows(data_dir / "member/snap/db") == data_rows(snapshot)
    assert verify_data_dir(data_dir) == []
    assert file_hash_kv(snapshot).hash == file_hash_kv(data_dir / "member/snap/db").hash
    with start_server("kvorum", data_dir=data_dir, peer_port=port) as server:
        after = seen(server.client_url)
        etcdctl(server.client_url)("put", "goes", "on")
        assert seen(server.client_url).revision == after.revision + 1
    assert after.keys == before.keys
    assert after.leases == before.leases
    assert after.revision == before.revision
    assert after.hash_kv == before.hash_kv == file_hash_kv(snapshot).hash


@pytest.mark.extended
def test_restore_by_stock_accepts_kvorum_database(bin_dir: BinDir, tmp_path: Path) -> None:
    with start_server("kvorum", data_dir=tmp_path / "ours") as server:
        fill(server.client_url)
        before = seen(server.client_url)
    database = tmp_path / "ours/member/snap/db"
    snapshot = make_snapshot(database, tmp_path / "snapshot.db")
    status = snapshot_status(database)
    found = stock_status(snapshot)
    assert (found["hash"], found["revision"], found["totalKey"]) == (
        status.hash,
        status.revision,
        status.total_keys,
    )
    stock_restore(bin_dir, snapshot, tmp_path / "stocks", "stock", "http://127.0.0.1:1")
    assert verify_data_dir(tmp_path / "stocks") == []
    with start_stock_etcd(bin_dir, data_dir=tmp_path / "stocks") as member:
        assert seen(member.client_url) == before
    assert file_hash_kv(database).hash == before.hash_kv


def test_restore_accepts_bare_database_file(tmp_path: Path) -> None:
    """No snapshot was ever taken, but the directory of the dead member is there.

    Promise B2: docs/facts/promises.md, "Backups".
    """
    database = tmp_path / "old/member/snap/db"
    with start_stock_etcd(require_stock_35(), data_dir=tmp_path / "old") as member:
        fill(member.client_url)
        before = seen(member.client_url)
    port = free_port()
    data_dir = restored(database, tmp_path / "new", port, skip_hash_check=True)
    with start_server("kvorum", data_dir=data_dir, peer_port=port) as server:
        assert seen(server.client_url) == before


def test_restore_keeps_alarms(tmp_path: Path) -> None:
    """Stock keeps it as well: the restored member is as full as the old one was."""
    snapshot = tmp_path / "snapshot.db"
    quota = f"--quota-backend-bytes={QUOTA // 8}"
    with start_stock_etcd(require_stock_35(), quota) as member:
        raise_alarm(member)
        member.etcdctl("snapshot", "save", str(snapshot))
    stock_restore(require_stock_35(), snapshot, tmp_path / "stocks", "stock", "http://127.0.0.1:1")
    port = free_port()
    data_dir = restored(snapshot, tmp_path / "ours", port)
    alarms = rows_of(snapshot)[b"alarm"]
    assert len(alarms) == 1
    assert rows_of(data_dir / "member/snap/db")[b"alarm"] == alarms
    assert rows_of(tmp_path / "stocks/member/snap/db")[b"alarm"] == alarms
    # A member with an alarm is not healthy, which is what `wait` would wait for.
    with start_server("kvorum", data_dir=data_dir, peer_port=port, wait=False) as server:
        server.wait_log("ready to serve client requests")
        do = etcdctl(server.client_url)
        assert "NOSPACE" in do("alarm", "list")
        do("alarm", "disarm")
        do("put", "there is", "room")


@pytest.fixture
def bumped(tmp_path: Path) -> Iterator[tuple[Server, int, Path]]:
    """A member of ours on a restored snapshot whose revision was bumped; the snapshot's one."""
    snapshot = tmp_path / "snapshot.db"
    with start_stock_etcd(require_stock_35()) as member:
        fill(member.client_url)
        member.etcdctl("snapshot", "save", str(snapshot))
        before = seen(member.client_url)
    port = free_port()
    data_dir = restored(snapshot, tmp_path / "data", port, bump_revision=BUMP, mark_compacted=True)
    with start_server("kvorum", data_dir=data_dir, peer_port=port) as server:
        after = seen(server.client_url)
        assert after.keys == before.keys
        yield server, before.revision, data_dir


def test_restore_with_bumped_revision_can_return_to_stock(
    bumped: tuple[Server, int, Path], bin_dir: BinDir, tmp_path: Path
) -> None:
    server, revision, data_dir = bumped
    etcdctl(server.client_url)("put", "key1", "after")
    ours = seen(server.client_url)
    server.terminate()
    database = data_dir / "member/snap/db"
    assert verify_data_dir(data_dir) == []
    snapshot = make_snapshot(database, tmp_path / "back.db")
    assert snapshot_status(snapshot).revision == stock_status(snapshot)["revision"]
    stock_restore(bin_dir, snapshot, tmp_path / "stocks", "stock", "http://127.0.0.1:1")
    with start_stock_etcd(bin_dir, data_dir=tmp_path / "stocks") as member:
        assert seen(member.client_url) == ours
        member.etcdctl("put", "key1", "later")
        assert seen(member.client_url).revision == revision + BUMP + 2


def test_restore_of_three_members_matches_stock(tmp_path: Path) -> None:
    """As far as the files go: same cluster, same log, each its own identity.

    Promise B9: docs/facts/promises.md, "Backups".
    """
    snapshot = tmp_path / "snapshot.db"
    with start_stock_etcd(require_stock_35()) as member:
        fill(member.client_url)
        member.etcdctl("snapshot", "save", str(snapshot))
    urls = {f"m{n}": f"http://127.0.0.1:{free_port()}" for n in (1, 2, 3)}
    cluster = ",".join(f"{name}={url}" for name, url in urls.items())
    found = []
    for name, url in urls.items():
        words = ["snapshot", "restore", snapshot, f"--name={name}", f"--initial-cluster={cluster}"]
        words += [f"--initial-advertise-peer-urls={url}", "--initial-cluster-token=new"]
        etcdutl_output(*words, f"--data-dir={tmp_path}/ours/{name}")
        run(require_stock_35().etcdutl, *words, f"--data-dir={tmp_path}/stocks/{name}")
        logs = [
            (tmp_path / whose / name / "member/wal" / f"{0:016x}-{0:016x}.wal").read_bytes()
            for whose in ("ours", "stocks")
        ]
        assert logs[0] == logs[1]
        rows = rows_of(tmp_path / "ours" / name / "member/snap/db")
        stocks = rows_of(tmp_path / "stocks" / name / "member/snap/db")
        assert rows[b"members"] == stocks[b"members"]
        assert rows[b"members_removed"] == stocks[b"members_removed"] == []
        assert data_rows(tmp_path / "ours" / name / "member/snap/db") == data_rows(snapshot)
        found.append((rows[b"members"], rows[b"meta"], logs[0][56:]))
    assert found[0][:2] == found[1][:2] == found[2][:2]
    assert len(found[0][0]) == 3
