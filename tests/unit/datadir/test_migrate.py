"""Migrations of stopped members' directories. Stock etcd starts on them: tests/interop."""

import asyncio
from pathlib import Path

import pytest

from kvorum.cluster import v2store
from kvorum.cluster.members import add_change
from kvorum.cluster.store import MembershipStore
from kvorum.datadir.adoption import AdoptionOptions, adopt
from kvorum.datadir.lowering import lower_version
from kvorum.datadir.migrate import migrate_storage, parse_target_version, prepare_for_stock
from kvorum.datadir.restore import restore
from kvorum.datadir.v2data import MARKER
from kvorum.datadir.wal_version import V3_5, V3_6
from kvorum.errors import ConfigError, CorruptionError
from kvorum.logs.logger import NO_LOG, Event, Level, Logger
from kvorum.proto.raftpb import HardState
from kvorum.proto.versions import Version
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import (
    CLUSTER,
    CLUSTER_VERSION,
    CONF_STATE,
    KEY,
    META,
    STORAGE_VERSION,
    TERM,
    Bucket,
)
from kvorum.storage.files import open_database
from kvorum.storage.lmdb import is_lmdb
from kvorum.wal import SnapshotFiles, Wal, WalSnapshot, read_wal, valid_snapshot_entries
from tests.support.datadir.files import options
from tests.support.datadir.stock_directory import OTHER, OWN, StockDirectory
from tests.support.server.members import put_many, running
from tests.support.storage.old_files import make_old

V3_4 = Version(3, 4)


def rows(data_dir: Path, bucket: Bucket) -> dict[bytes, bytes]:
    with open_database(data_dir / "member" / "snap" / "db") as file:
        assert file.check() == []
        return {key: value for part in file.rows(bucket.name) for key, value in part}


def newest(data_dir: Path) -> tuple[v2store.Membership, WalSnapshot]:
    """The membership in the newest raft snapshot that the log knows, and its place."""
    known = valid_snapshot_entries(data_dir / "member" / "wal")
    snapshot = SnapshotFiles(data_dir / "member" / "snap").load_newest(known)
    about = snapshot.metadata
    return v2store.decode(snapshot.data or b""), WalSnapshot(about.index, about.term)


def ours(folder: Path, version: Version = V3_6) -> Path:
    """A directory in which a member of ours has run."""

    async def run() -> None:
        async with running(folder, emulated_version=version.short) as server:
            await put_many(server, 30)

    asyncio.run(run())
    return folder


@pytest.fixture
def stock(tmp_path: Path) -> StockDirectory:
    """A directory of 3.5."""
    directory = StockDirectory(tmp_path / "data")
    directory.put(b"a", b"b")
    return directory


def to_stock(data_dir: Path, target: Version | None, *, force: bool = False) -> None:
    prepare_for_stock(data_dir, data_dir / "member/wal", target, force=force, log=NO_LOG)


def migrate(
    data_dir: Path, *, target_version: Version, force: bool = False, log: Logger = NO_LOG
) -> None:
    migrate_storage(data_dir, data_dir / "member/wal", target_version, force=force, log=log)


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return ours(tmp_path)


# Lowering the version.


@pytest.mark.parametrize("target", [V3_4, V3_5, V3_6], ids=str)
def test_lowering_keeps_keys_and_writes_members_to_snapshot(
    data_dir: Path, target: Version
) -> None:
    before = rows(data_dir, KEY)
    to_stock(data_dir, target)
    assert rows(data_dir, KEY) == before
    membership, place = newest(data_dir)
    assert [member.name for member in membership.members.values()] == ["m1"]
    assert membership.version == target
    contents = read_wal(data_dir / "member" / "wal", place)
    assert contents.entries == []
    assert contents.hard_state.commit == place.index


@pytest.mark.parametrize(
    ("target", "has"),
    [(V3_4, set()), (V3_5, {TERM, CONF_STATE}), (V3_6, {TERM, CONF_STATE, STORAGE_VERSION})],
    ids=["3.4", "3.5", "3.6"],
)
def test_lowering_a_restore_omits_fields_unknown_to_target(
    data_dir: Path, target: Version, has: set[bytes]
) -> None:
    restored = data_dir / "restored"
    restore(options(data_dir / "member/snap/db", restored, skip_hash_check=True), NO_LOG)
    lower_version(restored, restored / "member/wal", target, force=False, log=NO_LOG)
    assert rows(restored, META).keys() & {TERM, CONF_STATE, STORAGE_VERSION} == has
    assert rows(restored, CLUSTER)[CLUSTER_VERSION] == str(target).encode()


@pytest.mark.parametrize("target", [V3_4, V3_5], ids=str)
def test_member_starts_again_after_lowering(data_dir: Path, target: Version) -> None:
    before = rows(data_dir, KEY)
    to_stock(data_dir, target)
    assert STORAGE_VERSION not in rows(data_dir, META)
    ours(data_dir)
    assert rows(data_dir, KEY).items() > before.items()


def test_commit_index_covers_the_snapshot(data_dir: Path) -> None:
    """The log's record of a snapshot counts only up to the commit index that the log knows."""
    wal, contents = Wal.open(data_dir / "member" / "wal", WalSnapshot(), fsync=False)
    state = contents.hard_state
    wal.save(HardState(state.term, state.vote, 3), (), must_sync=False)  # as after a crash
    wal.close()
    to_stock(data_dir, V3_5)
    assert newest(data_dir)[1].index > 3


def test_lowering_requires_unknown_entries_to_be_applied(data_dir: Path) -> None:
    with Backend.open(data_dir / "member" / "snap" / "db") as backend:
        backend.put(META, b"consistent_index", (2).to_bytes(8, "big"))
    for target, needed in ((V3_4, V3_6), (V3_5, V3_6)):
        with pytest.raises(ConfigError) as caught:
            to_stock(data_dir, target)
        assert str(caught.value).startswith(
            "cannot downgrade storage, WAL contains newer entries, as the target version"
            f" ({target}) is lower than the version ({needed}) detected from WAL logs"
        )
        assert rows(data_dir, CLUSTER)[CLUSTER_VERSION] == b"3.6.0"
    to_stock(data_dir, V3_5, force=True)
    assert rows(data_dir, CLUSTER)[CLUSTER_VERSION] == b"3.5.0"


def large(stock: StockDirectory, version: str = "3.6.0") -> Path:
    """A cluster of two at `version`, one member of which is ours."""
    stock.change(add_change(0, OTHER))
    stock.request(cluster_version_set={"ver": version})
    stock.write()
    adopt(AdoptionOptions(data_dir=stock.path, wal_dir=stock.wal_dir), NO_LOG)
    return stock.path


def test_lowering_does_not_lower_version_of_larger_cluster(
    stock: StockDirectory,
) -> None:
    data_dir = large(stock)
    with pytest.raises(ConfigError, match=r"its 2 members must agree.*`etcdctl downgrade enable"):
        to_stock(data_dir, V3_5)
    assert rows(data_dir, CLUSTER)[CLUSTER_VERSION] == b"3.6.0"
    to_stock(data_dir, V3_5, force=True)
    membership, _ = newest(data_dir)
    assert (set(membership.members), membership.version) == ({OWN.id, OTHER.id}, V3_5)


def test_lowering_keeps_agreed_cluster_version(stock: StockDirectory) -> None:
    """The leader has not lowered it yet; stock etcd 3.5 goes by the permission until then."""
    data_dir = large(stock)
    with Backend.open(data_dir / "member" / "snap" / "db") as backend:
        MembershipStore(backend).put_downgrade_target(V3_5)
    before = rows(data_dir, CLUSTER)
    to_stock(data_dir, V3_5)
    assert rows(data_dir, CLUSTER) == before
    assert newest(data_dir)[0].version == V3_6


def test_lowering_below_3_5_is_rejected_with_restart_advice(
    stock: StockDirectory,
) -> None:
    data_dir = large(stock, "3.5.0")
    with pytest.raises(ConfigError, match=r"downgrade enable 3\.4.*--emulated-version=3\.4"):
        to_stock(data_dir, V3_4)


def test_lowering_of_larger_cluster_at_target_version_succeeds(stock: StockDirectory) -> None:
    """Before the last member moves: the cluster is still at the old version."""
    stock.change(add_change(0, OTHER))
    stock.v2("PUT", "/0/version", "3.5.0")
    stock.write()
    to_stock(stock.path, V3_5)
    membership, _ = newest(stock.path)
    assert (set(membership.members), membership.version) == ({OWN.id, OTHER.id}, V3_5)


def test_lowering_drops_no_v2_data(stock: StockDirectory) -> None:
    stock.v2("PUT", "/1/a", "value")
    stock.write()
    before = stock.files()
    with pytest.raises(ConfigError, match="contains v2 data"):
        to_stock(stock.path, V3_5)
    assert stock.files() == before


def test_directory_that_lacks_v2_data_is_refused_for_stock(data_dir: Path) -> None:
    (data_dir / "member/snap" / MARKER).write_text("1 key (/a)")
    with pytest.raises(ConfigError, match="A stock member on this directory would lack it"):
        to_stock(data_dir, None)
    to_stock(data_dir, None, force=True)


async def test_running_member_is_rejected(tmp_path: Path) -> None:
    async with running(tmp_path):
        with pytest.raises(ConfigError, match="in use by a running member"):
            to_stock(tmp_path, None)
        with pytest.raises(ConfigError, match="in use by a running member"):
            migrate(tmp_path, target_version=V3_5)


def test_directory_without_a_database_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="no such file or directory"):
        to_stock(tmp_path, None)
    with pytest.raises(ConfigError, match="no such file or directory"):
        migrate(tmp_path, target_version=V3_5)


def test_directory_without_a_log_is_rejected(data_dir: Path) -> None:
    for segment in (data_dir / "member" / "wal").iterdir():
        segment.unlink()
    with pytest.raises(CorruptionError, match="the WAL is missing"):
        to_stock(data_dir, V3_5)


def test_format_etcd_converts_only_old_data(stock: StockDirectory) -> None:
    stock.write()
    before = stock.files()
    to_stock(stock.path, None)
    assert stock.files() == before
    make_old(stock.database)
    to_stock(stock.path, None)
    assert not is_lmdb(stock.database)
    assert rows(stock.path, KEY) == stock.keys


# The storage version alone, as stock's `etcdutl migrate`.


@pytest.fixture(params=["bbolt", "lmdb"])
def of_35(request: pytest.FixtureRequest, stock: StockDirectory) -> Path:
    stock.write()
    if request.param == "lmdb":
        make_old(stock.database)
    return stock.path


def test_storage_version_is_set_and_removed(of_35: Path) -> None:
    keys = rows(of_35, KEY)
    migrate(of_35, target_version=V3_6)
    assert rows(of_35, META)[STORAGE_VERSION] == b"3.6.0"
    migrate(of_35, target_version=V3_5)
    assert STORAGE_VERSION not in rows(of_35, META)
    assert rows(of_35, KEY) == keys


def test_migrate_to_current_version_does_nothing(of_35: Path) -> None:
    events: list[Event] = []
    inode = (of_35 / "member" / "snap" / "db").stat().st_ino
    migrate(of_35, target_version=V3_5, log=Logger(events.append, Level.INFO))
    assert [event.message for event in events] == ["storage version up-to-date"]
    assert events[0].fields == {"storage-version": "3.5"}
    assert (of_35 / "member" / "snap" / "db").stat().st_ino == inode


@pytest.mark.parametrize(
    ("target", "text"),
    [
        (Version(3, 8), 'cannot create migration plan: version "3.8.0" is not supported'),
        (
            Version(4, 0),
            "cannot create migration plan: changing major storage version is not supported",
        ),
    ],
    ids=str,
)
def test_unreachable_version_is_rejected_unless_forced(
    of_35: Path, target: Version, text: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        migrate(of_35, target_version=target)
    assert str(caught.value) == text
    migrate(of_35, target_version=target, force=True)
    assert rows(of_35, META)[STORAGE_VERSION] == str(target).encode()


def test_log_with_entries_of_36_is_rejected_unless_forced(stock: StockDirectory) -> None:
    stock.request(downgrade_version_test={"ver": "3.6.0"})
    stock.rows = {META: {STORAGE_VERSION: b"3.6.0"}}
    stock.write()
    with pytest.raises(ConfigError) as caught:
        migrate(stock.path, target_version=V3_5)
    assert str(caught.value) == (
        "cannot downgrade storage, WAL contains newer entries, as the target version (3.5.0) is"
        " lower than the version (3.6.0) detected from WAL logs"
    )
    events: list[Event] = []
    log = Logger(events.append, Level.INFO)
    migrate(stock.path, target_version=V3_5, force=True, log=log)
    assert STORAGE_VERSION not in rows(stock.path, META)
    assert "forcefully cleared storage version" in [event.message for event in events]


def test_data_of_34_has_no_storage_version(stock: StockDirectory) -> None:
    stock.version = "3.4"
    stock.write()
    with pytest.raises(ConfigError, match="storage schema version: missing term information"):
        migrate(stock.path, target_version=V3_6)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("3", 'wrong target version format, expected "X.Y", got "3"'),
        ("3.5.1", 'wrong target version format, expected "X.Y", got "3.5.1"'),
        ("3.4", 'target version "3.4" not supported. Minimal "3.5"'),
        ("a.b", "failed to parse target version: "),
    ],
)
def test_invalid_target_version_has_stocks_error(text: str, error: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_target_version(text)
    assert str(caught.value).startswith(error)


def test_target_version_has_two_parts() -> None:
    assert parse_target_version("3.6") == V3_6
    assert parse_target_version("3.4", lowest=V3_4) == V3_4
