"""`etcdutl verify`: checks that the database, the WAL and the Raft snapshots are consistent.

Read-only. Works on data directories of Kvorum and of stock etcd.

Source: docs/facts/disk.md, "WAL replay" and "Storage versions".
"""

import errno
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.cluster import v2store
from kvorum.cluster.ids import hex_id
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import recorded_snapshot
from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.files.presence import path_exists
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import ConfChange, Entry, EntryType, HardState, Snapshot
from kvorum.storage.buckets import CONSISTENT_INDEX, MEMBERS, META, decode_u64
from kvorum.storage.files import DatabaseFile, NotADatabaseError
from kvorum.wal import WalSnapshot, read_snapshot
from kvorum.wal.reader import ADVICE, read_segments
from kvorum.wal.records import ENTRY, METADATA, SNAPSHOT, STATE
from kvorum.wal.segments import all_segments, is_locked, list_segments

_Report = Callable[[Path, str], None]


def verify_data_dir(data_dir: Path, wal_dir: Path | None = None) -> list[str]:
    """Run the checks of a startup, and more, on a stopped member's files.

    Returns:
        The problems found, each with a file name and a reason.

    Raises:
        ConfigError: The path is not a data directory, is in use, or has an unreadable file.
    """
    problems: list[str] = []

    def report(path: Path, reason: str) -> None:
        problems.append(f"{path}: {reason}")

    with StoppedMember(data_dir, read_only=True) as member:
        wal_dir = wal_dir or data_dir / "member" / "wal"
        _attempt(lambda: _require_idle_wal(wal_dir), wal_dir, report)
        wal = _attempt(lambda: summarize_wal(wal_dir), wal_dir, report)
        snapshot = _check_snapshots(member.snap_dir, wal, report)
        member_ids = set() if snapshot is None else _members_of(snapshot)
        database = _attempt(member.open_database, member.database, report)
        if database is not None:
            with database:
                member_ids |= _check_database(database, member.snap_dir, wal, snapshot, report)
    if wal is not None:
        member_ids |= wal.added_members
        if not wal.metadata.NodeID:
            report(wal_dir, "the WAL has no metadata record with a member ID")
        elif member_ids and wal.metadata.NodeID not in member_ids:
            report(
                wal_dir,
                f"the WAL belongs to member {hex_id(wal.metadata.NodeID)}, which is not a member "
                "in the database, a Raft snapshot or the WAL",
            )
    return problems


def _require_idle_wal(wal_dir: Path) -> None:
    try:
        segments = list_segments(wal_dir)
    except FileNotFoundError:
        raise ConfigError(
            f"{wal_dir} does not exist; if the member runs with --wal-dir, give that flag here too"
        ) from None
    for segment in segments:
        if is_locked(segment.path):
            raise ConfigError(
                f"{segment.path} is in use by a running member; stop that member first"
            )


def _attempt[T](act: Callable[[], T], path: Path, report: _Report) -> T | None:
    """Return the result of `act`, or report the corruption that it finds and return None."""
    try:
        return act()
    except CorruptionError as error:
        where = Path(str(error.path))
        at = "" if error.offset is None else f"at offset {error.offset}: "
        report(where, f"{at}{error.reason}")
    except (DecodeError, NotADatabaseError) as error:
        report(path, str(error))
    except OSError as error:
        # Callers advise replacing a member with problems, so only EIO counts as one.
        if error.errno != errno.EIO:
            raise ConfigError(
                f"{error.filename or path} cannot be read: {error.strerror}"
            ) from error
        report(path, str(error))
    return None


def _check_snapshots(snap_dir: Path, wal: WalSummary | None, report: _Report) -> Snapshot | None:
    """Check the `.snap` files, and return the one that startup would use."""
    newest: Snapshot | None = None
    if wal is not None:
        with suppress(CorruptionError, DecodeError):  # the other checks report that
            newest = recorded_snapshot(wal.path, snap_dir)
    # Where the WAL's record is enough, an unreadable file is no loss.
    report_unreadable = report if newest is None else lambda *_: None
    for path in sorted(snap_dir.glob("*.snap")):
        snapshot = _attempt(partial(read_snapshot, path), path, report_unreadable)
        if snapshot is None:
            continue
        place = snapshot.metadata
        if path.name != f"{place.term:016x}-{place.index:016x}.snap":
            report(path, f"it holds the snapshot of term {place.term}, index {place.index}")
        _attempt(partial(v2store.decode, snapshot.data or b""), path, report)
        if wal is None:
            continue
        if any(WalSnapshot(place.index, place.term).matches(one) for one in wal.snapshots):
            newest = snapshot
        elif wal.first_index < place.index <= max((one.index for one in wal.snapshots), default=0):
            # A newer unrecorded snapshot is harmless: a crash came between the two writes.
            report(path, f"the WAL in {wal.path} has no record of this snapshot")
    if wal is not None:
        _check_wal(wal, newest, snap_dir, report)
    return newest


def _check_wal(wal: WalSummary, newest: Snapshot | None, snap_dir: Path, report: _Report) -> None:
    if wal.state.commit > wal.last_index:
        report(
            wal.path,
            f"entries up to {wal.state.commit} are known to be committed, but the WAL ends at "
            f"{wal.last_index}",
        )
    if newest is not None and newest.metadata.index > wal.state.commit:
        report(
            wal.path,
            f"there is a snapshot at index {newest.metadata.index}, but only entries up to"
            f" {wal.state.commit} are known to be committed",
        )
    if newest is None and wal.first_index > 0:
        report(
            snap_dir,
            "no readable snapshot is recorded in the WAL, and the WAL begins at index "
            f"{wal.first_index}",
        )


def _check_database(
    database: DatabaseFile,
    snap_dir: Path,
    wal: WalSummary | None,
    snapshot: Snapshot | None,
    report: _Report,
) -> set[int]:
    """Check the database, and return the member IDs in it."""
    problems = database.check()
    for problem in problems:
        report(database.path, problem)
    if problems:
        return set()
    try:
        applied = decode_u64(database.get(META.name, CONSISTENT_INDEX) or bytes(8))
        members = {int(key, 16) for rows in database.rows(MEMBERS.name) for key, _ in rows}
    except (DecodeError, ValueError) as error:
        report(database.path, str(error))
        return set()
    except CorruptionError as error:
        report(database.path, error.reason)
        return set()
    if wal is not None and applied > wal.last_index:
        report(
            database.path,
            f"it has applied the WAL up to index {applied}, but the WAL ends at {wal.last_index}",
        )
    index = 0 if snapshot is None else snapshot.metadata.index
    received = snap_dir / f"{index:016x}.snap.db"  # a leader's database, which a start installs
    if applied < index and not path_exists(received):
        report(
            database.path,
            f"it has applied the WAL up to index {applied} only, but there is a snapshot at index "
            f"{index}",
        )
    return members


def _members_of(snapshot: Snapshot) -> set[int]:
    try:
        return set(v2store.decode(snapshot.data or b"").members)
    except DecodeError:
        return set()  # already reported


@dataclass(slots=True)
class WalSummary:
    """A summary of a WAL, built record by record by `summarize_wal`."""

    path: Path
    first_index: int = 0
    """The first index of the oldest remaining segment."""
    last_index: int = 0
    """The index of the last entry or snapshot record."""
    metadata: Metadata = field(default_factory=Metadata)
    state: HardState = field(default_factory=HardState)
    snapshots: list[WalSnapshot] = field(default_factory=list)
    added_members: set[int] = field(default_factory=set)
    _raw_metadata: bytes | None = None
    _awaits_first_entry: bool = True

    def take(self, kind: int, data: bytes) -> None:
        if kind == ENTRY:
            self._take_entry(Entry.decode(data))
        elif kind == STATE:
            self.state = HardState.decode(data)
        elif kind == SNAPSHOT:
            snapshot = WalSnapshot.decode(data)
            self.snapshots.append(snapshot)
            # After a snapshot from the leader, entries continue from its index.
            self.last_index = max(self.last_index, snapshot.index)
        elif kind == METADATA:
            self._take_metadata(data)

    def _take_entry(self, entry: Entry) -> None:
        if entry.index > self.last_index + 1 and not self._awaits_first_entry:
            raise DecodeError(
                f"wal: slice bounds out of range: entry {entry.index} follows {self.last_index}"
            )
        self._awaits_first_entry = False
        self.last_index = entry.index
        if entry.type == EntryType.CONF_CHANGE and entry.data:
            self.added_members.add(ConfChange.decode(entry.data).node_id)

    def _take_metadata(self, data: bytes) -> None:
        if self._raw_metadata is not None and self._raw_metadata != data:
            raise DecodeError("wal: conflicting metadata found")
        self._raw_metadata = data
        try:
            self.metadata = Metadata.FromString(data)
        except ProtobufDecodeError as error:
            raise DecodeError(f"the metadata record cannot be read: {error}") from None


def summarize_wal(directory: Path) -> WalSummary:
    """Read and summarize all WAL segments.

    A torn write at the end is not corruption: it was never acknowledged, and startup truncates it.

    Raises:
        CorruptionError: The WAL is corrupt or a segment is missing.
    """
    segments = all_segments(directory, ADVICE)
    summary = WalSummary(directory, first_index=segments[0].first_index)
    read_segments(segments, summary.take)
    return summary
