"""The safety copies and the verification of a recovery.

tests/runbook/test_recover_quorum.py covers the rest.
"""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from itertools import count
from pathlib import Path

import pytest

from kvorum.cli.kvorum.commands.recover_quorum import most_advanced
from kvorum.datadir.baseline import read_baseline
from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.inputs import open_input
from kvorum.datadir.verify import verify_data_dir
from kvorum.errors import ConfigError
from kvorum.mvcc.revision import row_key
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.quorum import Recovered, force_new_cluster
from kvorum.ops.recovery.sources import DataDirSource
from kvorum.ops.recovery.survivor import Survivor, read_survivors
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, StatusResponse
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import ALARM, KEY
from kvorum.wal import Wal, valid_snapshot_entries
from kvorum.wal.segments import list_segments
from tests.support.backups import keys_in
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.embed.clusters import NAMES, member_of, new_url
from tests.support.ops_cli import answer_of
from tests.support.waiting import async_wait_until

CHECKS = Checks(print)


def read(data_dir: Path) -> Survivor:
    return Survivor.read(data_dir, None, CHECKS)


def recover(data_dir: Path, bump: int | None = None) -> Recovered:
    return force_new_cluster(read(data_dir), data_dir.parent, CHECKS, bump)


@pytest.mark.integration
async def test_abandoned_recovery_copy_is_not_reused(
    tmp_path: Path,
) -> None:
    urls = {name: new_url() for name in NAMES}
    for _ in range(2):  # the second time after the recovery was given up
        shutil.rmtree(tmp_path / "m1.recovering", ignore_errors=True)
        if (tmp_path / "m1").exists():
            shutil.copytree(tmp_path / "m1", tmp_path / "m1.recovering")
        members = [member_of(tmp_path, name, urls, unsafe_no_fsync=True) for name in NAMES]
        try:
            await asyncio.gather(*(member.start() for member in members))
            await async_wait_until(lambda members=members: members[0].server.node.leader_id())
        finally:
            await asyncio.gather(*(member.stop() for member in members))
    reported: list[str] = []
    survivor = read(tmp_path / "m1")
    kept = force_new_cluster(survivor, tmp_path, Checks(reported.append)).copy
    assert kept.name == "m1.before-recovery-2"
    assert "left from an abandoned recovery" in reported[0]
    copies = [read(tmp_path / f"m1.before-recovery-{number}") for number in (1, 2)]
    assert copies[0].last_term < copies[1].last_term == survivor.last_term
    assert read(tmp_path / "m1").others == ()


def files_of(directory: Path) -> dict[str, bytes]:
    """Return the records of each segment, without reading its preallocated rest."""
    records = {}
    for path in directory.glob("*.wal"):
        with path.open("rb") as file:
            records[path.name] = file.read(1 << 17).rstrip(b"\0")
        assert len(records[path.name]) < 1 << 16
    return records


@pytest.mark.parametrize("kind", ["kvorum", "stock3.5"])
@pytest.mark.integration
def test_member_with_wal_dir_is_restored_from_and_recovered(kind: str, tmp_path: Path) -> None:
    wal_dir = tmp_path / "wal"
    with start_member(kind, f"--wal-dir={wal_dir}") as member:
        with Calls(member.target) as calls:
            calls.put(b"key", b"value")
        member.terminate()
        before = files_of(wal_dir)
        with pytest.raises(ConfigError, match="if its member has --wal-dir"):
            read(member.data_dir)
        with pytest.raises(ConfigError, match="one WAL directory for each"):
            read_survivors([member.data_dir] * 2, [wal_dir], CHECKS)

        snapshot = DataDirSource([member.data_dir], [wal_dir], None, CHECKS).snapshot(tmp_path)
        assert file_hash_kv(snapshot.path).hash_revision == 2
        assert files_of(wal_dir) == before

        reported = answer_of(
            "recover-quorum", f"--data-dir={member.data_dir}", f"--wal-dir={wal_dir}"
        )
        assert files_of(Path(reported["copy"]) / "member" / "wal") == before != files_of(wal_dir)
        member.restart()
        with Calls(member.target) as calls:
            assert calls.get(b"key").kvs[0].value == b"value"


@pytest.mark.slow
async def test_safety_copy_follows_links_and_is_flushed_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("m1", "other"):
        async with member_of(tmp_path, name, {name: new_url()}, unsafe_no_fsync=True):
            pass
    with pytest.raises(ConfigError, match="belong to different clusters"):
        read_survivors([tmp_path / "m1", tmp_path / "other"], [], CHECKS)
    for name in ("wal", "snap"):
        (tmp_path / "m1" / "member" / name).rename(tmp_path / name)
        (tmp_path / "m1" / "member" / name).symlink_to(tmp_path / name)
    before = files_of(tmp_path / "wal")
    flushed, fsync = set(), os.fsync

    def record(fd: int) -> None:
        if files_of(tmp_path / "wal") == before:
            flushed.add(os.fstat(fd).st_ino)
        fsync(fd)

    monkeypatch.setattr(os, "fsync", record)
    copy = recover(tmp_path / "m1").copy
    assert files_of(copy / "member" / "wal") == before != files_of(tmp_path / "wal")
    assert {path.lstat().st_ino for path in copy.rglob("*")} <= flushed


async def stopped_member(directory: Path, *unapplied: InternalRaftRequest) -> Path:
    """Return the data directory of a member whose WAL has a segment for each unapplied request."""
    async with member_of(directory, "m1", {"m1": new_url()}) as member:
        await async_wait_until(lambda: member.server.state.cluster.version)
    append_to_wal(directory / "m1", unapplied)
    return directory / "m1"


def append_to_wal(data_dir: Path, unapplied: Iterable[InternalRaftRequest]) -> None:
    wal_dir = data_dir / "member" / "wal"
    wal, contents = Wal.open(wal_dir, valid_snapshot_entries(wal_dir)[-1], segment_bytes=1)
    with wal:
        for index, request in enumerate(unapplied, contents.last_index + 1):
            request.header.ID = index
            entry = Entry(
                term=contents.hard_state.term, index=index, data=request.SerializeToString()
            )
            wal.save(None, [entry], must_sync=True)


def put(key: bytes, value: bytes = b"value") -> InternalRaftRequest:
    return InternalRaftRequest(put=PutRequest(key=key, value=value))


@pytest.mark.integration
@pytest.mark.parametrize("bump", [None, 0, pytest.param(1000, marks=pytest.mark.extended)])
async def test_recovery_with_unapplied_writes_and_compaction_applies_them(
    tmp_path: Path, bump: int | None
) -> None:
    data_dir = await stopped_member(
        tmp_path,
        put(b"a", bytes(1 << 20)),
        put(b"b", bytes(1 << 20)),
        InternalRaftRequest(delete_range=DeleteRangeRequest(key=b"a")),
        InternalRaftRequest(compaction=CompactionRequest(revision=4)),
    )
    recovered = recover(data_dir, bump)
    first = {None: recovered.first_revision, 0: 4, 1000: 1004}[bump]
    assert (recovered.revision, recovered.first_revision) == (4, first)
    assert (len(str(first)) == 14) == (bump is None)
    assert read_baseline(data_dir / "member" / "snap" / "db").compact_revision == first
    async with member_of(tmp_path, "m1", {"m1": new_url()}) as member:
        assert member.server.state.store.revision == first


@pytest.mark.integration
async def test_recovery_with_data_that_differs_from_copy_fails(tmp_path: Path) -> None:
    data_dir = await stopped_member(tmp_path, put(b"a"), put(b"b"))
    async with member_of(tmp_path, "m1", {"m1": new_url()}):
        pass
    shutil.copytree(data_dir, tmp_path / "m1.recovering")
    with Backend.open(data_dir / "member" / "snap" / "db") as backend:
        backend.delete(KEY, row_key(2))
    with pytest.raises(OperationError, match=r"(?s)key hash: expected.*original is in"):
        recover(data_dir)
    assert (tmp_path / "m1.recovering").exists()


@pytest.mark.extended
async def test_recovery_of_database_over_default_quota_raises_no_alarm(tmp_path: Path) -> None:
    data_dir = await stopped_member(tmp_path, put(b"a"))
    database = data_dir / "member" / "snap" / "db"
    with Backend.open(database, fsync=False) as backend:  # free pages count towards the quota
        for number in range(33):
            backend.put(ALARM, b"%d" % number, bytes(64 << 20))
            backend.commit()
        for number in range(33):
            backend.delete(ALARM, b"%d" % number)
    try:
        assert database.stat().st_size > 2 << 30
        assert recover(data_dir).revision == 2
        with open_input(database) as recovered:
            assert recovered.last(ALARM.name) is None
    finally:
        shutil.rmtree(tmp_path)


KILLED_RECOVERY = """\
import os, sys
from pathlib import Path
from kvorum.ops.operation.checks import Checks
from kvorum.ops.recovery.quorum import Survivor, force_new_cluster
allowed = iter(range(int(sys.argv[2])))
def die(event, _):
    if event in ("os.rename", "os.remove") and next(allowed, None) is None:
        os._exit(9)
sys.addaudithook(die)
data_dir, checks = Path(sys.argv[1]), Checks(print)
force_new_cluster(Survivor.read(data_dir, None, checks), data_dir.parent, checks)
"""


@pytest.mark.extended
async def test_recovery_killed_at_any_rename_or_unlink_starts_and_resumes(tmp_path: Path) -> None:
    original = await stopped_member(tmp_path, put(b"a"), put(b"b"))
    assert len(list_segments(original / "member" / "wal")) == 3
    for allowed in count():
        data_dir = shutil.copytree(original, tmp_path / "trial" / "m1")
        command = (sys.executable, "-c", KILLED_RECOVERY, data_dir, str(allowed))
        if (code := await asyncio.to_thread(subprocess.call, command)) == 0:
            break
        assert code == 9
        shutil.copytree(data_dir, tmp_path / "trial" / "started")
        async with member_of(tmp_path / "trial", "started", {"started": new_url()}) as member:
            revision = member.server.state.store.revision
        assert revision == 3 or revision > 10**13  # before or after the bump
        assert verify_data_dir(tmp_path / "trial" / "started") == []
        recovered = recover(data_dir)
        assert recovered.revision == revision < recovered.first_revision
        assert keys_in(data_dir / "member" / "snap" / "db").keys() >= {b"a", b"b"}
        shutil.rmtree(tmp_path / "trial")
    assert allowed > 6


def test_survivor_that_kept_campaigning_is_not_the_newest() -> None:
    statuses = StatusResponse(raftTerm=90, raftIndex=10), StatusResponse(raftTerm=3, raftIndex=500)
    members = tuple(
        MemberView(number, f"m{number}", (), (), is_learner=False, status=status)
        for number, status in enumerate(statuses, start=1)
    )
    assert most_advanced(ClusterView(9, members, 0, 1)).name == "m2"
