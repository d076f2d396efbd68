"""Applies Raft entries to a survivor's (a stopped member's) database, with a temporary member."""

from collections.abc import Sequence
from pathlib import Path

from kvorum.datadir.baseline import differences, read_baseline
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.datadir.stopped import StoppedMember
from kvorum.logs.logger import NO_LOG
from kvorum.ops.backup.offline_member import run_offline_member
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.survivor import Survivor, applied_index
from kvorum.proto.raftpb import Entry, EntryType
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, EMULATED_MINORS
from kvorum.wal import Wal, valid_snapshot_entries


def replay_copy(survivor: Survivor, entries: Sequence[Entry], data_dir: Path) -> Path:
    """Apply entries to a copy of the survivor's database, and return the file with the result.

    The copy is restored into `data_dir` as a new cluster of one, and gets all entries but the
    membership changes. So it does not matter whose WAL they are from, whether the survivor has one,
    or whether it is still a member. Entries that its database has applied are left out.
    """
    options = RestoreOptions(snapshot=survivor.database, data_dir=data_dir, skip_hash_check=True)
    with StoppedMember(survivor.data_dir, read_only=True):
        restore(options, NO_LOG)
    requests = [
        entry.data
        for entry in entries
        if entry.index > survivor.applied_index and entry.type == EntryType.NORMAL
    ]
    wal_dir = data_dir / "member" / "wal"
    wal, log = Wal.open(wal_dir, valid_snapshot_entries(wal_dir)[-1])
    renumbered = [
        Entry(term=log.hard_state.term, index=index, data=request)
        for index, request in enumerate(requests, log.last_index + 1)
    ]
    with wal:
        wal.save(None, renumbered, must_sync=True)
    apply_wal(survivor, data_dir, wal_dir)
    result = data_dir / "member" / "snap" / "db"
    verify_replay(survivor, result, log.last_index + len(requests), has_entries=bool(requests))
    return result


def apply_wal(survivor: Survivor, data_dir: Path, wal_dir: Path) -> None:
    """Remove the other members and apply the whole WAL."""
    version = EMULATED_MINORS[-1]
    if survivor.cluster_version:
        version = max(DEFAULT_SERVER_VERSION, survivor.cluster_version).short
    run_offline_member("force-new-cluster", data_dir, wal_dir, version)


def verify_replay(original: Survivor, result: Path, index: int, *, has_entries: bool) -> None:
    """Raise OperationError unless `result` is at the Raft `index`, and has lost no data."""
    before = read_baseline(original.database)
    after = read_baseline(result, hash_until=before.revision)
    problems = differences(before.advanced_to(after) if has_entries else before, after)
    if (applied := applied_index(result)) < index:
        problems.append(f"Raft index: expected {index}, found {applied}")
    if problems:
        raise OperationError(
            "the result cannot be trusted, because the data changed when the WAL was applied:"
            f" {'; '.join(problems)}. If that happens again, use another survivor's data"
            " directory, or restore a backup"
        )
