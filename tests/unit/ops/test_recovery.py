"""The safety copies of a recovery. tests/runbook/test_recover_quorum.py covers the rest."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path

import pytest

from kvorum.cli.kvorum.commands.recover_quorum import most_advanced
from kvorum.cli.kvorum.recovery_snapshot import snapshot_of_newest
from kvorum.datadir.hashkv import file_hash_kv
from kvorum.errors import ConfigError
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.recovery.quorum import Survivor, force_new_cluster, read_survivors
from kvorum.proto.rpc_pb2 import StatusResponse
from tests.cluster import start_member
from tests.robustness.calls import Calls
from tests.runbook.ops_cli import answer_of
from tests.unit.embed.clusters import NAMES, member_of, new_url
from tests.waiting import async_wait_until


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
    survivor = Survivor.read(tmp_path / "m1")
    kept = await force_new_cluster(survivor, reported.append)
    assert kept.name == "m1.before-recovery-2"
    assert "left from an abandoned recovery" in reported[0]
    copies = [Survivor.read(tmp_path / f"m1.before-recovery-{number}") for number in (1, 2)]
    assert copies[0].last_term < copies[1].last_term == survivor.last_term
    assert Survivor.read(tmp_path / "m1").others == ()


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
            read_survivors([member.data_dir])
        with pytest.raises(ConfigError, match="one WAL directory for each"):
            read_survivors([member.data_dir] * 2, [wal_dir])

        snapshot = snapshot_of_newest([member.data_dir], tmp_path, print, [wal_dir])
        assert file_hash_kv(snapshot).hash_revision == 2
        assert files_of(wal_dir) == before

        reported = answer_of(
            "recover-quorum", f"--data-dir={member.data_dir}", f"--wal-dir={wal_dir}"
        )
        assert files_of(Path(reported["copy"]) / "member" / "wal") == before != files_of(wal_dir)
        member.restart()
        with Calls(member.target) as calls:
            assert calls.get(b"key").kvs[0].value == b"value"


async def test_safety_copy_follows_links_and_is_flushed_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("m1", "other"):
        async with member_of(tmp_path, name, {name: new_url()}, unsafe_no_fsync=True):
            pass
    with pytest.raises(ConfigError, match="belong to different clusters"):
        read_survivors([tmp_path / "m1", tmp_path / "other"])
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
    copy = await force_new_cluster(Survivor.read(tmp_path / "m1"), print)
    assert files_of(copy / "member" / "wal") == before != files_of(tmp_path / "wal")
    assert {path.lstat().st_ino for path in copy.rglob("*")} <= flushed


def test_survivor_that_kept_campaigning_is_not_the_newest() -> None:
    statuses = StatusResponse(raftTerm=90, raftIndex=10), StatusResponse(raftTerm=3, raftIndex=500)
    members = tuple(
        MemberView(number, f"m{number}", (), (), is_learner=False, status=status)
        for number, status in enumerate(statuses, start=1)
    )
    assert most_advanced(ClusterView(9, members, 0, 1)).name == "m2"
