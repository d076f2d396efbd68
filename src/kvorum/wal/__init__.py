"""The write-ahead log (WAL) and the Raft snapshot files, in etcd's formats."""

from kvorum.wal.reader import WalContents, read_wal, valid_snapshot_entries
from kvorum.wal.records import WalSnapshot
from kvorum.wal.segments import exists, lock_newest
from kvorum.wal.snapfiles import SnapshotFiles, read_snapshot
from kvorum.wal.writer import Wal, WalFailedError

__all__ = [
    "SnapshotFiles",
    "Wal",
    "WalContents",
    "WalFailedError",
    "WalSnapshot",
    "exists",
    "lock_newest",
    "read_snapshot",
    "read_wal",
    "valid_snapshot_entries",
]
