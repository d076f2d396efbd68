"""Adoption of stock etcd's directories, made by hand. Real ones: tests/interop/test_adoption.py."""

import fcntl
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kvorum.auth import AuthStore
from kvorum.cluster import v2store
from kvorum.cluster.member import Member
from kvorum.cluster.members import add_change, promote_change, remove_change, update_change
from kvorum.cluster.versions import DowngradeError
from kvorum.datadir.adoption import AdoptionOptions, adopt
from kvorum.datadir.v2data import MARKER
from kvorum.errors import ConfigError, CorruptionError
from kvorum.logs.logger import NO_LOG, Event, Level, Logger
from kvorum.proto.membership_pb2 import Attributes
from kvorum.proto.raftpb import ConfState
from kvorum.proto.versions import Version
from kvorum.server.bootstrap import OpenedMember, open_member
from kvorum.server.options import V2_SKIP_CHECK
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import (
    ALARM,
    AUTH,
    AUTH_ENABLED,
    CLUSTER,
    CLUSTER_VERSION,
    CONF_STATE,
    DOWNGRADE,
    KEY,
    LEASE,
    MEMBERS,
    META,
    STORAGE_VERSION,
    TERM,
    decode_u64,
    encode_u64,
    member_key,
)
from kvorum.wal import WalSnapshot, read_wal
from tests.support.datadir.stock_directory import OTHER, OWN, TERM_NOW, StockDirectory, write_bolt
from tests.support.kill_points import killed_copies
from tests.support.server.members import founding, options_of
from tests.support.storage.old_files import read_tables

LOCK_WAIT_S = 0.2


@pytest.fixture
def stock(tmp_path: Path) -> StockDirectory:
    return StockDirectory(tmp_path / "data")


def opened(stock: StockDirectory, log: Logger = NO_LOG, **more: Any) -> OpenedMember:
    return open_member(options_of(stock.path, **more), founding, log)


def stamp_of(database: Path) -> bytes | None:
    with BoltFile.open(database) as file:
        return file.stamp


def adopt_quickly(stock: StockDirectory) -> None:
    """Without the wait for another process's lock."""
    options = AdoptionOptions(data_dir=stock.path, wal_dir=stock.wal_dir, lock_wait_s=LOCK_WAIT_S)
    adopt(options, NO_LOG)


@contextmanager
def refused(stock: StockDirectory, error: type[Exception], match: str) -> Iterator[Any]:
    """Expect an error that leaves the directory untouched."""
    before = stock.files()
    with pytest.raises(error, match=match) as caught:
        yield caught
    assert stock.files() == before


def test_adoption_keeps_all_client_rows(stock: StockDirectory) -> None:
    for number in range(300):
        stock.put(b"key/%d" % number, b"v" * number)
    long_name = b"\x0a" + b"n" * 600
    stock.rows = {LEASE: {b"\0" * 8: b"lease"}, ALARM: {b"\x08\x01": b"\x01", long_name: b"\x02"}}
    stock.write()
    with closing(opened(stock)) as member:
        assert member.applied_index == 301
        assert (member.member_id, member.cluster.id, member.is_new) == (OWN.id, 0xC1, False)
        assert member.cluster.members() == [OWN]
        assert dict(member.backend.range(KEY, b"", None)) == stock.keys
        assert dict(member.backend.range(LEASE, b"", None)) == stock.rows[LEASE]
        assert dict(member.backend.range(ALARM, b"", None)) == stock.rows[ALARM]
    assert stamp_of(stock.database) == b""


def test_adoption_runs_again_only_after_another_program_wrote(stock: StockDirectory) -> None:
    stock.v2("PUT", "/1/a", "value")
    stock.write()
    inode = stock.database.stat().st_ino
    opened(stock, v2_deprecation=V2_SKIP_CHECK).close()
    assert stock.database.stat().st_ino == inode
    opened(stock).close()
    stock.write_database(stock.database, 2)
    with refused(stock, ConfigError, "contains v2 data"):
        opened(stock)


def test_adoption_keeps_the_marker_of_v2_data(stock: StockDirectory) -> None:
    """A stock member that started from Kvorum's files lacks the data too, so it proves nothing."""
    stock.write()
    (stock.snap_dir / MARKER).write_text("1 key (/a)")
    adopt_quickly(stock)
    assert (stock.snap_dir / MARKER).exists()


@pytest.mark.parametrize("has_received", [False, True])
def test_adoption_killed_at_any_call_has_all_repairs_or_no_stamp(
    stock: StockDirectory, tmp_path: Path, has_received: bool
) -> None:
    stock.snapshot_at = stock.put(b"a", b"")
    stock.rows = {MEMBERS: {member_key(OTHER.id): OTHER.encode()}}
    stock.applied = 1 if has_received else 2
    stock.write()
    if has_received:
        stock.write_database(stock.snap_dir / f"{2:016x}.snap.db", 2)
    before = read_tables(stock.database)
    copies = killed_copies("adopt", stock.path, tmp_path / "killed")
    after = read_tables(copies[-1] / "member/snap/db")
    assert after[MEMBERS.name] == [(member_key(OWN.id), OWN.encode())]
    for copy in copies:
        database = copy / "member/snap/db"
        assert read_tables(database) == (before if stamp_of(database) is None else after)
        adopt_quickly(StockDirectory(copy))
        assert (read_tables(database), stamp_of(database)) == (after, b"")


@pytest.mark.parametrize("version", ["3.4", "3.5"])
def test_adoption_takes_members_from_wal_not_rows(stock: StockDirectory, version: str) -> None:
    """3.5.1 never overwrites a row; a restored directory of 3.4 has those of another cluster."""
    stock.version = version
    attributes = '{"name":"new name","clientURLs":["http://127.0.0.1:1"]}'
    stock.v2("PUT", f"/0/members/{OWN.id:x}/attributes", attributes)
    stock.v2("PUT", "/0/version", f"{version}.0")
    stock.change(update_change(1, OWN.id, ["http://127.0.0.1:9"]))
    learner = Member(id=0xB2, peer_urls=("http://127.0.0.1:7",), is_learner=True)
    stock.change(add_change(2, learner))
    stock.change(remove_change(3, learner.id))
    stale = Member(id=0x99, peer_urls=("http://127.0.0.1:1",), name="stale")
    stock.rows = {
        MEMBERS: {member_key(0x99): stale.encode()},
        META: {CONF_STATE: b'{"voters":[153],"auto_leave":false}', TERM: encode_u64(1)},
        CLUSTER: {CLUSTER_VERSION: b"3.0.0", DOWNGRADE: b'{"enabled":false}'},
    }
    stock.write()
    with closing(opened(stock)) as member:
        (own,) = member.cluster.members()
        assert own == Member(
            id=OWN.id,
            name="new name",
            peer_urls=("http://127.0.0.1:9",),
            client_urls=("http://127.0.0.1:1",),
        )
        assert member.cluster.removed_ids() == [learner.id]
        assert str(member.cluster.version) == f"{version}.0"
        assert member.storage.initial_state()[1].voters == [OWN.id]
        assert member.backend.get(CLUSTER, DOWNGRADE) == b'{"enabled":false}'
        assert decode_u64(member.backend.get(META, TERM) or b"") == TERM_NOW


def test_adoption_replays_wal_from_snapshot_to_consistent_index(
    stock: StockDirectory,
) -> None:
    """What is behind the consistent index is applied by the start; twice would be once too many."""
    renamed = Member(id=OWN.id, peer_urls=OWN.peer_urls, name="in the snapshot")
    stock.snapshot_at = stock.put(b"a", b"")
    stock.snapshot_data = v2store.encode([renamed], [0xDD], Version(3, 5))
    attributes = Attributes(name=b"of the log \xfc", client_urls=[])
    publication = {"member_ID": OWN.id, "member_attributes": attributes}
    stock.applied = stock.request(cluster_member_attr_set=publication)
    stock.request(cluster_version_set={"ver": "3.6.0"})
    stock.write()
    with closing(opened(stock)) as member:
        assert [m.name for m in member.cluster.members()] == ["of the log \ufffd"]
        assert member.cluster.removed_ids() == [0xDD]
        assert str(member.cluster.version) == "3.5.0"
        assert (member.applied_index, member.snapshot_index) == (3, 2)
        assert member.storage.last_index() == 4


def test_adoption_of_3_6_takes_members_from_database(stock: StockDirectory) -> None:
    known = Member(id=OWN.id, peer_urls=("http://127.0.0.1:6",), name="row")
    stock.rows = {
        MEMBERS: {member_key(OWN.id): known.encode()},
        META: {STORAGE_VERSION: b"3.6.0"},
        CLUSTER: {CLUSTER_VERSION: b"3.6.0"},
    }
    stock.write()
    with closing(opened(stock)) as member:
        assert member.cluster.members() == [known]
        assert member.backend.get(META, STORAGE_VERSION) == b"3.6.0"
        assert member.storage.initial_state()[1].voters == [OWN.id]


def test_adoption_keeps_all_members_of_larger_cluster(stock: StockDirectory) -> None:
    stock.change(add_change(0, OTHER))
    stock.write()
    with closing(opened(stock)) as member:
        assert member.cluster.members() == [OWN, OTHER]
        assert member.storage.initial_state()[1].voters == [OWN.id, OTHER.id]


def test_adoption_rejects_inconsistent_snapshot(stock: StockDirectory) -> None:
    stock.snapshot_at = stock.put(b"a", b"")
    stock.snapshot_conf = ConfState(voters=[OWN.id, OTHER.id])
    stock.write()
    with refused(stock, CorruptionError, r"voters \[a1 a2\].*is not that of its members"):
        opened(stock)


def test_adoption_ignores_snapshot_missing_from_wal(stock: StockDirectory) -> None:
    stock.put(b"a", b"")
    stock.snapshot_at = 1
    stock.write()
    (snapshot,) = stock.snap_dir.glob("*.snap")
    snapshot.rename(snapshot.with_name(f"{TERM_NOW:016x}-{2:016x}.snap"))
    with closing(opened(stock)) as member:
        assert member.applied_index == 2


def test_U14_adoption_rejects_snapshot_without_database(stock: StockDirectory) -> None:
    stock.snapshot_at = stock.put(b"a", b"")
    stock.write()
    stock.database.unlink()
    with pytest.raises(CorruptionError, match="database file of the backend is missing, but there"):
        opened(stock)
    assert not stock.database.exists()


def test_database_older_than_the_snapshot_is_rejected(stock: StockDirectory) -> None:
    stock.put(b"a", b"")
    stock.snapshot_at = stock.put(b"b", b"")
    stock.applied = 1
    stock.write()
    with refused(stock, CorruptionError, r"index 1\) does not match with snapshot \(index 3"):
        opened(stock)


@pytest.mark.parametrize("old_is_there", [True, False])
def test_adoption_installs_database_received_from_leader(
    stock: StockDirectory, old_is_there: bool
) -> None:
    """As stock does after a crash between receiving it and giving it its name."""
    stock.put(b"a", b"")
    stock.snapshot_at = stock.put(b"b", b"")
    stock.applied = 1
    stock.write()
    received = stock.snap_dir / f"{3:016x}.snap.db"
    stock.write_database(received, 3)
    if not old_is_there:
        stock.database.unlink()
    with closing(opened(stock)) as member:
        assert member.applied_index == 3
        assert dict(member.backend.range(KEY, b"", None)) == stock.keys
    assert not received.exists()


def test_adoption_rejects_database_ahead_of_wal(stock: StockDirectory) -> None:
    stock.applied = 5
    stock.write()
    with refused(stock, CorruptionError, "the WAL ends at index 1, but the database has"):
        opened(stock)


def test_adoption_rejects_database_without_wal(stock: StockDirectory) -> None:
    stock.write()
    for segment in stock.wal_dir.iterdir():
        segment.unlink()
    stock.wal_dir.rmdir()
    with pytest.raises(CorruptionError, match="the WAL is missing, but the database"):
        opened(stock)
    assert stamp_of(stock.database) is None


def test_adoption_rejects_foreign_database(stock: StockDirectory) -> None:
    stock.write()
    write_bolt(stock.database, {}, more={b"zettel": {b"a": b"b"}})
    with pytest.raises(ConfigError, match="has a bucket 'zettel' that etcd does not have"):
        opened(stock)


def test_directory_in_use_is_rejected(stock: StockDirectory) -> None:
    stock.write()
    with stock.database.open("rb") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        with refused(stock, ConfigError, "is in use by another process"):
            adopt_quickly(stock)


def test_cluster_at_a_higher_version_is_rejected_before_anything_is_changed(
    stock: StockDirectory,
) -> None:
    stock.v2("PUT", "/0/version", "3.5.0")
    stock.write()
    with refused(stock, DowngradeError, r"determined cluster version 3\.5"):
        opened(stock, emulated_version="3.4")


def test_adoption_keeps_auth_enabled(stock: StockDirectory) -> None:
    stock.rows = {AUTH: {AUTH_ENABLED: b"\x01"}}
    stock.write()
    member = opened(stock)
    assert AuthStore(member.backend, has_newer_rules=True).enabled
    member.close()


def test_adoption_rejects_unknown_unapplied_requests(stock: StockDirectory) -> None:
    stock.request(downgrade_version_test={"ver": "applied"})
    stock.applied = 2
    stock.request(auth_role_add={"name": b"known"})
    stock.request(downgrade_version_test={"ver": "new"})
    stock.write()
    with refused(stock, ConfigError, r"\(downgrade_version_test\).*stop it with SIGTERM"):
        opened(stock)


def test_adoption_removes_leftovers_of_killed_process(stock: StockDirectory) -> None:
    stock.write()
    (stock.snap_dir / "db.tmp.1").write_bytes(b"half")
    opened(stock).close()
    assert not list(stock.snap_dir.glob("db.tmp*"))
    (stock.snap_dir / "db.tmp.1").write_bytes(b"half")
    opened(stock).close()
    assert not list(stock.snap_dir.glob("db.tmp*"))


def test_adoption_logs_what_it_found(stock: StockDirectory) -> None:
    stock.put(b"a", b"")
    stock.write()
    events: list[Event] = []
    opened(stock, Logger(events.append, Level.INFO)).close()
    begin, end = events[0], events[1]
    assert begin.message == "another program wrote the data directory last; adopting it"
    assert begin.fields["storage-version"] == "3.5"
    assert begin.fields["consistent-index"] == 2
    assert begin.fields["members"] == ["a1"]
    assert end.message == "adopted the data directory"


# Version-2 data. Promise U15: docs/facts/promises.md, "Upgrading".


def test_U15_version_2_data_of_a_snapshot_is_named_and_the_start_refused(
    stock: StockDirectory,
) -> None:
    stock.snapshot_at = stock.put(b"a", b"")
    store = json.loads(v2store.encode([OWN], [], Version(3, 5)))
    node = {"Path": "/1/config", "Value": "x", "Children": None}
    store["Root"]["Children"]["1"]["Children"]["config"] = node
    stock.snapshot_data = json.dumps(store).encode()
    stock.write()
    with refused(stock, ConfigError, r"v2 data.*: 1 key \(/config\)") as caught:
        opened(stock)
    assert "--v2-deprecation=write-only-skip-check" in str(caught.value)


@pytest.mark.parametrize("applied", [None, 1])
def test_U15_version_2_requests_of_the_log_are_found_applied_or_not(
    stock: StockDirectory, applied: int | None
) -> None:
    stock.v2("PUT", "/1/a/b", "value")
    stock.applied = applied
    stock.write()
    with pytest.raises(ConfigError, match=r"1 key \(/a/b\)"):
        opened(stock)


def test_U15_version_2_data_is_kept_in_a_file_when_the_check_is_skipped(
    stock: StockDirectory,
) -> None:
    stock.v2("PUT", "/1/a/b", "välue")
    stock.write()
    events: list[Event] = []
    opened(stock, Logger(events.append, Level.INFO), v2_deprecation=V2_SKIP_CHECK).close()
    kept = stock.snap_dir / f"v2-data-{2:016x}.json"
    value = json.loads(kept.read_bytes())
    assert value["keys"] == ["/a/b"]
    (request,) = value["requests"]
    assert (request["index"], request["Path"], request["Val"]) == (2, "/1/a/b", "välue")
    assert kept.stat().st_mode & 0o777 == 0o600
    (warning,) = [event for event in events if event.level is Level.WARN]
    assert warning.message == "v2 data is not served; it was saved to a file"
    assert warning.fields["path"] == str(kept)


def test_adoption_leaves_wal_unchanged(stock: StockDirectory) -> None:
    for number in range(10):
        stock.put(b"%d" % number, b"")
    stock.write()
    opened(stock).close()
    contents = read_wal(stock.wal_dir, WalSnapshot())
    assert [(e.index, e.data) for e in contents.entries] == [
        (e.index, e.data) for e in stock.entries
    ]


@pytest.mark.parametrize("snapshot_at", [0, 2])
@pytest.mark.parametrize(
    ("in_raft", "in_row"),
    [("learner", "voter"), ("voter", "learner"), (None, "voter"), (None, "learner")],
)
def test_adoption_of_36_with_a_member_row_that_contradicts_raft_is_rejected(
    stock: StockDirectory, in_raft: str | None, in_row: str, snapshot_at: int
) -> None:
    """Stock has left such rows. This member would count other quorums than its peers."""
    if in_raft is None:
        stock.put(b"a", b"")
    else:
        stock.change(add_change(0, replace(OTHER, is_learner=in_raft == "learner")))
        conf = stock.snapshot_conf
        (conf.learners if in_raft == "learner" else conf.voters).append(OTHER.id)
    stock.snapshot_at = snapshot_at
    stored = (OWN, replace(OTHER, is_learner=in_row == "learner"))
    stock.rows = {
        MEMBERS: {member_key(member.id): member.encode() for member in stored},
        META: {STORAGE_VERSION: b"3.6.0"},
    }
    stock.write()
    with refused(stock, CorruptionError, f"lists a2 as a {in_row}.*member remove a2"):
        opened(stock)


@pytest.mark.parametrize("is_removed", [False, True])
def test_adoption_of_36_needs_a_row_for_each_member_of_raft(
    stock: StockDirectory, is_removed: bool
) -> None:
    """Without the other's row, this member would be a quorum by itself."""
    stock.snapshot_at = stock.change(add_change(0, OTHER))
    stock.snapshot_conf.voters.append(OTHER.id)
    if is_removed:
        stock.change(remove_change(0, OTHER.id))
    stock.rows = {MEMBERS: {member_key(OWN.id): OWN.encode()}, META: {STORAGE_VERSION: b"3.6.0"}}
    stock.write()
    if is_removed:
        opened(stock).close()
    else:
        with refused(stock, CorruptionError, "Raft lists a2.*restore the snapshot again"):
            opened(stock)


def test_adoption_of_36_with_a_promoted_learner_keeps_it_a_voter(stock: StockDirectory) -> None:
    stock.snapshot_at = stock.change(add_change(0, replace(OTHER, is_learner=True)))
    stock.snapshot_conf.learners.append(OTHER.id)
    stock.change(promote_change(0, OTHER.id))
    stock.rows = {
        MEMBERS: {member_key(member.id): member.encode() for member in (OWN, OTHER)},
        META: {STORAGE_VERSION: b"3.6.0"},
    }
    stock.write()
    with closing(opened(stock)) as member:
        assert member.storage.initial_state()[1].voters == [OWN.id, OTHER.id]
