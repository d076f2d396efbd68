"""Data directories handed from stock etcd to Kvorum and back.

Promises U1, U3 and B10: docs/facts/promises.md, "Upgrading" and "Backups".
The stock member has raft snapshots and truncated logs (`--snapshot-count=100`), and what `fill`
put into it; then its directory goes round twice.
"""

from pathlib import Path

import pytest

from kvorum.datadir.adoption import AdoptionOptions, adopt
from kvorum.datadir.migrate import parse_target_version, prepare_for_stock
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.capabilities import V3_4
from kvorum.server.bootstrap import open_member
from tests.support.clients import put_for_sure
from tests.support.cluster import start_cluster
from tests.support.interop.adoption import (
    STOCK_FLAGS,
    Client,
    State,
    disarm,
    etcdctl,
    fill,
    rows_of,
    run_as,
    start,
    state_of,
    write,
)
from tests.support.interop.backups import stock_restore
from tests.support.params import extended
from tests.support.server.members import founding, options_of
from tests.support.servers import (
    Server,
    free_port,
    server_command,
    start_server,
    under_test_is_stock,
)
from tests.support.stock import require_stock

pytestmark = [
    pytest.mark.skipif(under_test_is_stock(), reason="stock etcd adopts nothing"),
]


def give_back(server: Server, version: str) -> None:
    target = parse_target_version(version, lowest=V3_4)
    wal_dir = server.data_dir / "member/wal"
    prepare_for_stock(server.data_dir, wal_dir, target, force=False, log=NO_LOG)


@pytest.mark.parametrize(
    ("version", "ends"),
    [
        extended("3.4", "SIGKILL"),
        extended("3.5", "SIGTERM"),
        ("3.6", "SIGKILL"),
        pytest.param("3.4", "SIGTERM", marks=pytest.mark.soak),
        pytest.param("3.5", "SIGKILL", marks=pytest.mark.soak),
        pytest.param("3.6", "SIGTERM", marks=pytest.mark.soak),
    ],
)
def test_adoption_round_trip_preserves_state(version: str, ends: str) -> None:
    stock = f"stock{version}"
    with start_server(stock, extra_flags=STOCK_FLAGS) as server:
        fill(server)
        for turn in range(2):
            stocks = state_of(server)
            if ends == "SIGTERM":
                server.terminate()
                before = rows_of(server.data_dir)
                run_as(server, "kvorum")
            else:
                server.kill9()
                run_as(server, "kvorum")
            assert state_of(server) == stocks
            if ends == "SIGTERM":
                server.terminate()
                assert rows_of(server.data_dir) == before
                start(server)
            if not turn:
                disarm(server)
            write(server, f"kvorum {turn}", 150)
            ours = state_of(server)
            server.terminate()
            before = rows_of(server.data_dir)
            give_back(server, version)
            assert rows_of(server.data_dir) == before
            run_as(server, stock)
            assert state_of(server) == ours
            write(server, f"stock {turn}", 150)


@pytest.mark.parametrize(
    ("version", "emulated"), [extended("3.4", "3.4"), extended("3.4", "3.5"), ("3.5", "3.5")]
)
def test_adoption_with_emulated_version_keeps_cluster_version(version: str, emulated: str) -> None:
    """So going back needs nothing to be lowered (U3)."""
    stock = f"stock{version}"
    with start_server(stock, extra_flags=STOCK_FLAGS) as server:
        write(server, "stock", 120)
        before = state_of(server)
        server.terminate()
        run_as(server, "kvorum", f"--emulated-version={emulated}")
        assert state_of(server) == before
        write(server, "kvorum", 120)
        ours = state_of(server)
        server.kill9()
        run_as(server, f"stock{emulated}")
        assert state_of(server) == ours


@pytest.mark.parametrize("version", [extended("3.4"), extended("3.5"), "3.6"])
def test_lowered_only_member_starts_on_an_older_stock(version: str) -> None:
    with start_server("kvorum", extra_flags=["--emulated-version=3.7"]) as server:
        write(server, "kvorum", 20)
        ours = state_of(server)
        server.terminate()
        give_back(server, version)
        run_as(server, f"stock{version}")
        assert state_of(server).keys == ours.keys
        write(server, "stock", 20)


def test_adoption_by_older_member_leaves_directory_unchanged() -> None:
    with start_server("stock3.5", extra_flags=STOCK_FLAGS) as server:
        write(server, "stock", 20)
        before = state_of(server)
        server.terminate()
        server.command = server_command("kvorum")
        server.extra_flags = ["--emulated-version=3.4"]
        server.start()
        assert server.wait_exit() != 0
        assert "determined cluster version 3.5" in server.log_text()
        run_as(server, "stock3.5")
        assert state_of(server) == before


@pytest.mark.parametrize("version", [extended("3.4"), extended("3.5"), "3.6"])
def test_adoption_accepts_directory_restored_by_stock(version: str, tmp_path: Path) -> None:
    """Stale rows of the source's members and version are in it; the first start is ours."""
    with start_server(f"stock{version}", extra_flags=STOCK_FLAGS) as source:
        fill(source)
        disarm(source)
        write(source, "third", 10)
        expected = state_of(source)
        snapshot = tmp_path / "snapshot.db"
        etcdctl(source, "snapshot", "save", str(snapshot))
    peer = f"http://127.0.0.1:{free_port()}"
    restored = tmp_path / "restored"
    stock_restore(require_stock(version), snapshot, restored, "fresh", peer)
    with start_server("kvorum", data_dir=restored, name="fresh") as server:
        found = state_of(server)
        assert found.keys == expected.keys
        assert found.leases == expected.leases
        assert found.hash_kv == expected.hash_kv
        ((member_id, name, peer_urls, is_learner),) = found.members
        assert (name, peer_urls, is_learner) == ("fresh", (peer,), False)
        assert member_id == found.member_id != expected.member_id


@pytest.mark.extended
def test_adoption_keeps_cluster_membership() -> None:
    """Three members, one of which was removed; nobody serves yet, so the files are looked at."""
    flags = [*STOCK_FLAGS, "--strict-reconfig-check=false"]
    with start_cluster(["stock3.5"] * 3, flags=flags) as cluster:
        first, second, third = cluster.members
        write(first, "cluster", 150)
        removed = state_of(third).member_id
        etcdctl(first, "member", "remove", f"{removed:x}")
        with Client(second.target) as client:  # the removed member may have been the leader
            put_for_sure(client, b"there is a leader", b"")
        write(second, "cluster", 20)
        expected = state_of(first)
        for server in cluster.members:
            server.stop()

        for server in (first, second):
            check_adopted(server.data_dir, expected, removed)
            server.start()
        cluster.wait_healthy(0, 1)
        found = state_of(second)
        assert (found.keys, found.hash_kv) == (expected.keys, expected.hash_kv)
        assert found.members == expected.members


def check_adopted(data_dir: Path, expected: State, removed: int) -> None:
    opened = open_member(options_of(data_dir, unsafe_no_fsync=False), founding, NO_LOG)
    try:
        ids = [member[0] for member in expected.members]
        assert {member.name for member in opened.cluster.members()} == {"m1", "m2"}
        assert [member.id for member in opened.cluster.members()] == ids
        assert opened.cluster.removed_ids() == [removed]
        assert sorted(opened.storage.initial_state()[1].voters) == ids
    finally:
        opened.close()


def test_adoption_rejects_directory_in_use() -> None:
    with start_server("stock3.5") as server:
        write(server, "stock", 20)
        options = AdoptionOptions(
            data_dir=server.data_dir,
            wal_dir=server.data_dir / "member" / "wal",
            lock_wait_s=0.2,
        )
        with pytest.raises(ConfigError, match="is in use by another process"):
            adopt(options, NO_LOG)
        with pytest.raises(ConfigError, match="is in use by a running member"):
            give_back(server, "3.5")
        write(server, "more", 20)
