"""Gives the only member of a recovered cluster a new ID, so that no old member can reach it.

`--force-new-cluster` removes the members that the survivor knows. One that joined while it lagged,
or a copy of the survivor itself, would still be accepted, and could overwrite its Raft log. With a
new ID their messages are for a member that no longer exists. The cluster ID stays: only then is an
old member told that it was removed, and exits instead of serving the old data.

The ID is in every WAL segment. The steps, each of which leaves a directory that starts:

    1. Write a Raft snapshot of the applied WAL, and delete all segments but the last.
    2. Atomically replace that one. The new segment has the new ID, the snapshot record, and
       committed entries that replace the old member with the new one. The next start applies them.
"""

import shutil
from dataclasses import replace
from pathlib import Path

from kvorum.cluster.member import Member
from kvorum.cluster.members import add_change, remove_change, update_change
from kvorum.datadir.lowering import open_parts, write_snapshot
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import newest_snapshot
from kvorum.errors import ConfigError
from kvorum.files.durable import fsync_directory
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import Entry, EntryType, HardState
from kvorum.wal import Wal, WalSnapshot
from kvorum.wal.segments import DIRECTORY_MODE, Segment, list_segments


def replace_member_id(data_dir: Path, wal_dir: Path, member_id: int) -> Member:
    """Give a stopped member the ID `member_id`, and return its new record.

    Raises:
        ConfigError: It is running, has peers, or has not applied its WAL. Nothing was changed.
        CorruptionError: The directory is corrupt.
    """
    with StoppedMember(data_dir) as stopped, stopped.open_database() as database:
        opened = open_parts(database, stopped.snap_dir, wal_dir)
        with opened.wal:
            old, *others = opened.cluster.members()
            if others or opened.index < opened.contents.last_index:
                raise ConfigError(f"{data_dir} has other members, or unapplied WAL entries")
            segments = list_segments(wal_dir)
            write_snapshot(opened)
            if list_segments(wal_dir) != segments:  # the record must be in the last segment
                write_snapshot(opened)
        segment = _keep_last_segment(wal_dir, opened.index)
        snapshot = newest_snapshot(wal_dir, opened.files)
        assert snapshot is not None
        place, term = snapshot.metadata, opened.contents.hard_state.term
        for path in stopped.snap_dir.glob("*.snap"):
            if path.stem != f"{place.term:016x}-{place.index:016x}":
                path.unlink()
        new = replace(old, id=member_id)
        # The last voter cannot be removed, and two members cannot share a peer URL.
        changes = (
            add_change(request_id=0, member=replace(new, peer_urls=())),
            remove_change(request_id=0, member_id=old.id),
            update_change(request_id=0, member_id=new.id, peer_urls=new.peer_urls),
        )
        entries = [
            Entry(type=EntryType.CONF_CHANGE, term=term, index=index, data=change.encode())
            for index, change in enumerate(changes, place.index + 1)
        ]
        building = wal_dir / "new-member-id"
        shutil.rmtree(building, ignore_errors=True)
        building.mkdir(mode=DIRECTORY_MODE)
        metadata = Metadata(NodeID=new.id, ClusterID=opened.cluster.id).SerializeToString()
        try:
            with Wal.create(building, metadata) as wal:
                wal.save_snapshot(WalSnapshot(place.index, place.term, place.conf_state))
                wal.save(HardState(term, vote=0, commit=entries[-1].index), entries, must_sync=True)
            list_segments(building)[0].path.rename(segment)
        finally:
            shutil.rmtree(building)
        fsync_directory(wal_dir)
    return new


def _keep_last_segment(wal_dir: Path, snapshot_index: int) -> Path:
    """Rename the last segment to start at the snapshot, delete the others, and return its path."""
    *obsolete, last = list_segments(wal_dir)
    path = last.path.rename(Segment.named(wal_dir, last.sequence, snapshot_index).path)
    fsync_directory(wal_dir)
    for segment in obsolete:
        segment.path.unlink()
        fsync_directory(wal_dir)  # a power loss must leave no gap in the sequence
    return path
