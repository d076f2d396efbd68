"""Entries that a leader or its snapshot has replaced are not replayed."""

from pathlib import Path

import pytest

from kvorum.proto.raftpb import ConfState, Entry, HardState
from kvorum.wal import Wal, WalSnapshot


def test_entries_replaced_by_snapshot_are_not_replayed(tmp_path: Path) -> None:
    """They are of another term's leader, and do not follow what the snapshot stands for."""
    wal = Wal.create(tmp_path / "wal", b"", fsync=False)
    stale = [Entry(0, 1, index, b"stale") for index in range(1, 121)]
    wal.save(HardState(1, 1, 50), stale, must_sync=True)
    wal.save_snapshot(WalSnapshot(100, 2, ConfState(voters=[1])))
    wal.save(HardState(2, 0, 100), [], must_sync=True)
    wal.close()
    for count in (0, 3):
        again, contents = Wal.open(tmp_path / "wal", WalSnapshot(100, 2), fsync=False)
        with again:
            assert [entry.term for entry in contents.entries] == [2] * count
            again.save(None, [Entry(0, 2, index, b"") for index in (101, 102, 103)], must_sync=True)


@pytest.mark.parametrize("rewritten_from", [50, 90, 99, 100])
def test_entries_replaced_by_newer_leader_are_not_replayed_after_snapshot(
    tmp_path: Path, rewritten_from: int
) -> None:
    """The log was longer once than it is at the snapshot; the snapshot is its last entry."""
    with Wal.create(tmp_path / "wal", b"", fsync=False) as wal:
        stale = [Entry(0, 1, index, b"stale") for index in range(1, 121)]
        wal.save(HardState(1, 1, 40), stale, must_sync=True)
        new = [Entry(0, 2, index, b"new") for index in range(rewritten_from, 101)]
        wal.save(HardState(2, 2, 100), new, must_sync=True)
        wal.save_snapshot(WalSnapshot(100, 2, ConfState(voters=[1])))
    for count in (0, 3):
        again, contents = Wal.open(tmp_path / "wal", WalSnapshot(100, 2), fsync=False)
        with again:
            assert [entry.term for entry in contents.entries] == [2] * count
            assert contents.last_index == 100 + count
            again.save(None, [Entry(0, 2, index, b"") for index in (101, 102, 103)], must_sync=True)


def test_entries_after_local_snapshot_are_kept(tmp_path: Path) -> None:
    wal = Wal.create(tmp_path / "wal", b"", fsync=False)
    entries = [Entry(0, 1, index, b"") for index in range(1, 121)]
    wal.save(HardState(1, 1, 110), entries, must_sync=True)
    wal.save_snapshot(WalSnapshot(100, 1, ConfState(voters=[1])))
    wal.close()
    again, contents = Wal.open(tmp_path / "wal", WalSnapshot(100, 1), fsync=False)
    with again:
        assert [entry.index for entry in contents.entries] == list(range(101, 121))
