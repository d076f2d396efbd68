"""The membership and the position at the end of a data directory's Raft log.

It needs only the Raft snapshot and the WAL, and changes nothing. So the member may be running, be
stock etcd, or have no database yet. It keeps no request, because a Pod's supervisor shares its
memory limit with a member that holds them all.
"""

import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kvorum.cluster import v2store
from kvorum.cluster.member import Member
from kvorum.cluster.members import Cluster
from kvorum.cluster.store import MembershipStore
from kvorum.datadir.stock_membership import MemoryBuckets
from kvorum.datadir.stored_state import recorded_snapshot, start_after
from kvorum.errors import CorruptionError, DecodeError, WireError
from kvorum.proto.raftpb import ConfChange, EntryType, Snapshot
from kvorum.wal import WalContents, WalSnapshot, read_snapshot
from kvorum.wal.reader import read_wal_outline


class RaftState(NamedTuple):
    """The state after the last entry, which need not be committed."""

    members: list[Member]
    removed_ids: list[int]
    term: int
    last_index: int


def read_raft_state(data_dir: Path, wal_dir: Path | None = None) -> RaftState:
    """Read a data directory. Raises CorruptionError or DecodeError."""
    snapshot, log = _read_log(data_dir / "member" / "snap", wal_dir or data_dir / "member" / "wal")
    cluster = Cluster(0, MembershipStore(MemoryBuckets()), learners_max=sys.maxsize)  # any ID
    if snapshot is not None:
        cluster.replace_with(v2store.decode(snapshot.data or b""))
    for entry in log.entries:
        if entry.type == EntryType.CONF_CHANGE and entry.data:
            with suppress(WireError, DecodeError):  # every member has rejected it too
                change = ConfChange.decode(entry.data)
                cluster.validate(change)
                cluster.apply(change)
    last = log.entries[-1] if log.entries else log.start
    return RaftState(cluster.members(), cluster.removed_ids(), last.term, last.index)


def _read_log(snap_dir: Path, wal_dir: Path) -> tuple[Snapshot | None, WalContents]:
    """Return the newest snapshot that the WAL has committed, and the WAL after it."""
    for path in sorted(snap_dir.glob("*.snap"), reverse=True):
        with suppress(CorruptionError, DecodeError):
            snapshot = read_snapshot(path)
            start = WalSnapshot(snapshot.metadata.index, snapshot.metadata.term)
            log = read_wal_outline(wal_dir, start)
            if start.index <= log.hard_state.commit:
                return snapshot, log
    recorded = recorded_snapshot(wal_dir, snap_dir)
    return recorded, read_wal_outline(wal_dir, start_after(recorded))
