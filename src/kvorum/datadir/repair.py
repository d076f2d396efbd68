"""Puts a peer's database in the place of a stopped member's. The log and the vote stay.

A database at any committed index is as good as the member's own, because a start replays the WAL
from there. Crash safety needs this order:

    1. the copy is complete and durable, as `db.tmp.repair`
    2. the WAL has committed the copy's index, with a Raft snapshot if it lacks that entry
    3. `db.repaired` records the repair
    4. the copy replaces `db`

After a crash, the next start does steps 3 and 4 if the WAL has step 2, and else deletes the copy.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.auth.logouts import logouts_in
from kvorum.datadir.stored_state import TEMP_PREFIX, index_of, newest_snapshot, start_after
from kvorum.errors import KvorumError
from kvorum.files.durable import discard, fsync_directory, fsync_file
from kvorum.files.presence import path_exists
from kvorum.proto.raftpb import HardState, Snapshot
from kvorum.runtime.clock import unix_ms
from kvorum.storage import logout_file
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import CONSISTENT_INDEX, META
from kvorum.storage.damage import DamageError
from kvorum.storage.new_database import open_private
from kvorum.wal import SnapshotFiles, Wal, WalContents, WalSnapshot, read_wal
from kvorum.wal.segments import list_segments

COPY: Final = f"{TEMP_PREFIX}.repair"
MARKER: Final = "db.repaired"
"""An empty file, whose modification time is that of the last repair."""


class UnfitCopyError(KvorumError):
    """The copy does not fit the WAL. Nothing was changed."""


class OtherHistoryError(UnfitCopyError):
    """The copy contradicts an entry that the WAL has committed."""


def last_repair_unix_s(snap_dir: Path) -> float:
    """Return the time of the last repair, or 0."""
    try:
        return (snap_dir / MARKER).stat().st_mtime
    except FileNotFoundError:
        return 0


def wal_start(wal_dir: Path, snap_dir: Path) -> WalSnapshot:
    """Return where a start reads the WAL from. No older database is of use."""
    return start_after(newest_snapshot(wal_dir, SnapshotFiles(snap_dir)))


def install_copy(wal_dir: Path, snap_dir: Path, copy: Path, snapshot: Snapshot, term: int) -> None:
    """Replace the database with `copy`, a durable file in `snap_dir` that `snapshot` describes.

    `term` is the current term of the copy's sender.

    Raises:
        UnfitCopyError, CorruptionError, OSError
    """
    copy.stat()  # raises before any change if the directory was replaced since the download
    place = snapshot.metadata
    wal, contents = Wal.open(wal_dir, wal_start(wal_dir, snap_dir))
    with wal:
        has_entry = _has_last_entry(contents, place.index, place.term)
        _merge_logouts(snap_dir / logout_file.NAME, snapshot)
        os.replace(copy, snap_dir / COPY)
        fsync_directory(snap_dir)
        # A snapshot would drop the entries after it, on which a leader's commit may have counted.
        if not has_entry:
            SnapshotFiles(snap_dir).save(snapshot)
            wal.save_snapshot(WalSnapshot(place.index, place.term, place.conf_state))
        # Adopt the sender's term. In an older one, a deposed leader with other entries up to the
        # commit index would take this member's acknowledgement of that index for a match.
        state = contents.hard_state
        term = max(state.term, term)
        vote = state.vote if term == state.term else 0
        wal.save(HardState(term, vote, max(state.commit, place.index)), [], must_sync=True)
        _replace_database(snap_dir)


def _has_last_entry(log: WalContents, index: int, term: int) -> bool:
    """Return whether the log has a copy's last entry. Raises UnfitCopyError."""
    start, commit = log.start, log.hard_state.commit
    if index < start.index:
        raise UnfitCopyError(f"it ends at index {index}, before the Raft snapshot at {start.index}")
    terms = [start.term, *(entry.term for entry in log.entries)]
    if index <= log.last_index and terms[index - start.index] == term:
        return True
    # The copy may overrule only uncommitted entries, and terms never decrease along a log.
    if index <= commit or term < terms[max(commit - start.index, 0)]:
        raise OtherHistoryError(f"its entry {index} of term {term} contradicts the Raft log")
    return False


def _merge_logouts(path: Path, snapshot: Snapshot) -> None:
    """Add the JWTs that the copy's entries have invalidated: this member may never apply them."""
    if sent := logouts_in(snapshot.data):
        logout_file.write_logouts(path, logout_file.merged(logout_file.read_logouts(path), sent))


def finish_repair(wal_dir: Path, snap_dir: Path) -> bool:
    """Finish or undo a repair that a crash has cut short. The caller holds the WAL's lock.

    Returns:
        Whether the database was replaced.
    """
    copy = snap_dir / COPY
    if not path_exists(copy):
        return False
    log = read_wal(wal_dir, wal_start(wal_dir, snap_dir))
    index = -1  # stays below every index if the copy is damaged
    with suppress(DamageError), BoltFile.open(copy) as database:
        index = index_of(database.get(META.name, CONSISTENT_INDEX), copy)
    if not log.start.index <= index <= log.hard_state.commit:
        discard(copy)
        fsync_directory(snap_dir)
        return False
    fsync_file(list_segments(wal_dir)[-1].path)  # the killed process may not have fsynced it
    _replace_database(snap_dir)
    return True


def _replace_database(snap_dir: Path) -> None:
    with open(snap_dir / MARKER, "wb", opener=open_private) as marker:
        os.utime(marker.fileno(), (unix_ms() / 1000,) * 2)
        os.fsync(marker.fileno())
    os.replace(snap_dir / COPY, snap_dir / "db")
    fsync_directory(snap_dir)
