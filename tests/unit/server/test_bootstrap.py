"""Opening a data directory: new, as a first start left it, and with parts missing."""

import shutil
import stat
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.errors import ConfigError, CorruptionError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.server.bootstrap import OpenedMember, open_member
from kvorum.wal import Wal, lock_newest
from tests.support.server.members import (
    CLIENT_URLS,
    NEVER_S,
    PLAN,
    crashed_copy,
    founding,
    options_of,
    put,
    put_many,
    rows,
    running,
)


def open_at(folder: Path) -> OpenedMember:
    return open_member(options_of(folder), founding, NO_LOG)


async def test_new_directory_gets_bootstrap_entries(tmp_path: Path) -> None:
    with closing(open_at(tmp_path)) as opened:
        assert opened.is_new
        assert opened.cluster.id == PLAN.cluster_id
        assert opened.member_id == PLAN.members[0].id
        assert (opened.storage.first_index(), opened.storage.last_index()) == (1, 1)


async def test_created_directories_are_private(tmp_path: Path) -> None:
    folder = tmp_path / "a" / "b"
    open_at(folder).close()
    made = [tmp_path / "a", folder, folder / "member", folder / "member" / "snap"]
    assert [stat.S_IMODE(one.stat().st_mode) for one in made] == [0o700] * len(made)


async def test_first_start_sets_cluster_version(
    tmp_path: Path,
) -> None:
    for _ in range(2):
        async with running(tmp_path) as server:
            assert str(server.state.cluster.version) == "3.6.0"


async def test_restart_keeps_identity_and_attributes(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        identity = (server.member_id, server.state.cluster.id)
    with closing(open_at(tmp_path)) as opened:
        assert (opened.member_id, opened.cluster.id) == identity
        (member,) = opened.cluster.members()
        assert (member.name, tuple(member.client_urls)) == ("m1", CLIENT_URLS)


async def test_interrupted_first_start_is_completed(tmp_path: Path) -> None:
    """Killed between making the log and its first entries."""
    member = PLAN.members[0]
    metadata = Metadata(NodeID=member.id, ClusterID=PLAN.cluster_id).SerializeToString()
    (tmp_path / "member").mkdir()
    Wal.create(tmp_path / "member" / "wal", metadata, fsync=False).close()
    async with running(tmp_path) as server:
        assert server.member_id == member.id
        await put(server, b"a")


async def test_wal_without_database_is_replayed(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await put_many(server, 30)
        before = rows(server)
    (tmp_path / "member" / "snap" / "db").unlink()
    async with running(tmp_path) as server:
        assert rows(server) == before


async def test_database_ahead_of_wal_is_rejected(tmp_path: Path) -> None:
    """The log is an older one, say from a backup of half the directory."""
    async with running(tmp_path / "d") as server:
        await put(server, b"a")
        copy = crashed_copy(tmp_path / "d", tmp_path / "copy")
        await put_many(server, 30)
    (copy / "member" / "snap" / "db").unlink()
    shutil.copy(tmp_path / "d" / "member" / "snap" / "db", copy / "member" / "snap" / "db")
    with pytest.raises(
        CorruptionError, match=r"the WAL ends at index \d+, but the database.*replace this member"
    ):
        open_at(copy)


async def test_database_without_wal_is_rejected_until_repaired(tmp_path: Path) -> None:
    """Nothing stays locked behind a refusal."""
    async with running(tmp_path, backend_batch_interval_s=NEVER_S) as server:
        await put(server, b"a")
    aside = tmp_path / "aside"
    (tmp_path / "member" / "wal").rename(aside)
    with pytest.raises(CorruptionError, match="the WAL is missing, but the database"):
        open_at(tmp_path)
    aside.rename(tmp_path / "member" / "wal")
    async with running(tmp_path) as server:
        assert list(rows(server)) == [b"a"]


async def test_locked_directory_is_not_modified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also what only looks as if a crash had left it: the member may be writing it just now."""
    monkeypatch.setitem(lock_newest.__kwdefaults__, "wait_s", 0.05)
    async with running(tmp_path) as server:
        await put(server, b"a")
        snap = tmp_path / "member" / "snap"
        for name in ("tmp-1-1.snap", "db.tmp.1", "0000000000000009.snap.db"):
            (snap / name).touch()
        before = sorted(tmp_path.rglob("*"))
        with pytest.raises(ConfigError, match=r"\.wal is in use by another process"):
            open_at(tmp_path)
        assert sorted(tmp_path.rglob("*")) == before
        await put(server, b"b")


async def test_directory_entries_left_by_crash_are_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It was killed between renaming a file and flushing the directory."""
    open_at(tmp_path).close()
    flushed: set[Path] = set()
    for module in ("server.bootstrap", "wal.writer"):
        monkeypatch.setattr(f"kvorum.{module}.fsync_directory", flushed.add)
    open_member(options_of(tmp_path, unsafe_no_fsync=False), founding, NO_LOG).close()
    member = tmp_path / "member"
    assert flushed == {tmp_path.parent, tmp_path, member, member / "snap", member / "wal"}


@pytest.mark.parametrize("fsync", [True, False])
async def test_fsync_setting_survives_restart(tmp_path: Path, fsync: bool) -> None:
    for _ in range(2):
        opened = open_member(options_of(tmp_path, unsafe_no_fsync=not fsync), founding, NO_LOG)
        assert opened.wal._fsync is fsync
        opened.close()
