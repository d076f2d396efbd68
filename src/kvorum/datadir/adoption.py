"""Checks and repairs a data directory that another program wrote last, before a member opens it.

That program is usually stock etcd, or a restore. It leaves the database *foreign*: without the
*stamp*, a note in the meta page that Kvorum members write. Stock does not keep the rows of the
membership, `term` and `confState` current, and Kvorum relies on them. So they are derived from the
WAL and the Raft snapshot, and written in one commit with the stamp.

Everything that could make Kvorum's startup fail is checked first, so a directory that Kvorum cannot
serve stays unchanged. Stock etcd starts on the directory before and after that commit.

Source: docs/facts/disk.md, "Data directory", "Buckets", "Stored membership" and "Storage
versions".
"""

import os
from dataclasses import dataclass
from pathlib import Path

from kvorum.cluster.ids import hex_id
from kvorum.cluster.store import MembershipReader
from kvorum.cluster.versions import check_not_downgraded
from kvorum.datadir.stock_membership import MemoryBuckets, StockState, read_raft_log, read_state
from kvorum.datadir.stored_state import (
    TEMP_PREFIX,
    check_indexes,
    encode_conf_state,
    index_of,
    missing_database_error,
    missing_wal_error,
    newest_snapshot,
    remove_temp_files,
    start_after,
    storage_version,
)
from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.files.durable import fsync_directory, fsync_file
from kvorum.files.pinned import replace_own
from kvorum.files.presence import is_directory, path_exists
from kvorum.logs.logger import Logger
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import Entry, Snapshot
from kvorum.proto.versions import Version
from kvorum.storage.backend import LOCK_WAIT_S, Backend
from kvorum.storage.bbolt import BoltFile, is_bolt
from kvorum.storage.buckets import (
    CLUSTER,
    CLUSTER_VERSION,
    CONF_STATE,
    CONSISTENT_INDEX,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    STORAGE_VERSION,
    TERM,
    Bucket,
    encode_u64,
)
from kvorum.storage.bulk import check_buckets
from kvorum.storage.dirlock import FileLock
from kvorum.storage.files import Row
from kvorum.storage.new_database import open_private
from kvorum.wal import SnapshotFiles, read_wal
from kvorum.wal.segments import list_segments


@dataclass(frozen=True, slots=True, kw_only=True)
class AdoptionOptions:
    """The directory to adopt, and the checks to apply."""

    data_dir: Path
    wal_dir: Path
    version: Version | None = None
    """The version that the member will emulate, or None for an offline tool."""
    skip_v2_check: bool = False
    """Adopt it despite v2 data, saving it to a file next to the database."""
    lock_wait_s: float = LOCK_WAIT_S

    @property
    def snap_dir(self) -> Path:
        return self.data_dir / "member" / "snap"

    @property
    def database(self) -> Path:
        return self.snap_dir / "db"


@dataclass(slots=True)
class _Plan:
    """The rows that the buckets to repair must have."""

    rows: dict[Bucket, list[Row]]
    state: StockState
    consistent_index: int
    snapshot_index: int


def adopt(options: AdoptionOptions, log: Logger) -> None:
    """Adopt a data directory. Do nothing if it is new, or a Kvorum member wrote it last.

    The caller must hold the WAL lock if there is a WAL.

    Raises:
        ConfigError: The directory is in use, or it has unsupported data.
        DowngradeError: The cluster version is higher than the emulated version.
        CorruptionError: A file is corrupt or missing.
    """
    database = options.database
    if not (is_bolt(database) or _has_only_received_snapshot(options)):
        return
    lock = FileLock(database, wait_s=options.lock_wait_s) if path_exists(database) else None
    try:
        if lock is not None and not _is_foreign(database):
            return
        prepared = _prepare(options, log)
    finally:
        if lock is not None:
            lock.release()
    if prepared is None:
        return
    path, plan = prepared
    _repair(path, plan, options.lock_wait_s)
    if path != database:
        # A killed process may not have fsynced the record that chose this snapshot.
        fsync_file(list_segments(options.wal_dir)[-1].path)
        replace_own(path, database)
        fsync_directory(options.snap_dir)
    log.info("adopted the data directory", path=str(database))


def check_membership(options: AdoptionOptions) -> None:
    """Read the membership as `adopt` would, without changing a file.

    Raises:
        MembershipError: No member can adopt the directory, whatever its flags.
    """
    if not (is_bolt(options.database) and _is_foreign(options.database)):
        return
    snapshot, entries = read_raft_log(options.snap_dir, options.wal_dir)
    with BoltFile.open(_database_of(options, snapshot), lock=False) as source:
        index = index_of(source.get(META.name, CONSISTENT_INDEX), source.path)
        read_state(0, snapshot, entries, index, _authoritative_membership(source))  # any cluster ID


def _is_foreign(database: Path) -> bool:
    with BoltFile.open(database, lock=False) as file:
        return file.stamp is None


def _has_only_received_snapshot(options: AdoptionOptions) -> bool:
    """Return whether the only database is a snapshot that a stock member had received."""
    if path_exists(options.database):
        return False
    return any(is_bolt(path) for path in options.snap_dir.glob("*.snap.db"))


def _prepare(options: AdoptionOptions, log: Logger) -> tuple[Path, _Plan] | None:
    """Check the directory and save its v2 data. Return the database, if any, and its repairs."""
    has_wal = is_directory(options.wal_dir) and bool(list_segments(options.wal_dir))
    files = SnapshotFiles(options.snap_dir)
    snapshot = newest_snapshot(options.wal_dir, files) if has_wal else None
    if snapshot is None and not path_exists(options.database):
        return None
    path = _database_of(options, snapshot)
    with BoltFile.open(path, lock=False) as source:
        plan = _plan(options, source, snapshot, has_wal=has_wal)
        _log_start(log, source, plan)
    remove_temp_files(options.snap_dir)
    if plan.state.v2.keys():
        _save_v2_data(options, plan, log)
    return path, plan


def _repair(path: Path, plan: _Plan, lock_wait_s: float) -> None:
    with Backend.open(path, lock_wait_s=lock_wait_s) as backend:
        for bucket, rows in plan.rows.items():
            replace_rows(backend, bucket, rows)
        backend.set_stamp(b"")  # even an empty stamp marks the file as adopted


def replace_rows(backend: Backend, bucket: Bucket, rows: list[Row]) -> None:
    """Make `rows` the only rows of a small bucket, in the open batch."""
    for key, _ in backend.range(bucket, start=b"", end=None):
        backend.delete(bucket, key)
    for key, value in rows:
        backend.put(bucket, key, value)


def _database_of(options: AdoptionOptions, snapshot: Snapshot | None) -> Path:
    """Return the database to adopt: `db`, or a received snapshot if that is newer.

    The latter exists if the member crashed between receiving a snapshot and renaming it.

    Raises:
        CorruptionError: Neither exists.
    """
    database = options.database
    if snapshot is None:
        return database
    wanted = snapshot.metadata.index
    if path_exists(database):
        with BoltFile.open(database, lock=False) as file:
            if index_of(file.get(META.name, CONSISTENT_INDEX), database) >= wanted:
                return database
    received = options.snap_dir / f"{wanted:016x}.snap.db"
    if is_bolt(received):
        return received
    if not path_exists(database):
        raise missing_database_error(database, wanted)
    return database  # `check_indexes` will reject it


def _plan(
    options: AdoptionOptions, source: BoltFile, snapshot: Snapshot | None, *, has_wal: bool
) -> _Plan:
    """Validate the whole directory, and compute the rows that must change."""
    check_buckets(source)
    index = index_of(source.get(META.name, CONSISTENT_INDEX), source.path)
    start = start_after(snapshot)
    cluster_id, entries = 0, list[Entry]()
    if has_wal:
        contents = read_wal(options.wal_dir, start)
        cluster_id = Metadata.FromString(contents.metadata).ClusterID
        entries = contents.entries
        check_indexes(
            source.path,
            options.wal_dir,
            applied=index,
            snapshot_index=start.index,
            last_index=contents.last_index,
        )
    elif index:
        raise missing_wal_error(options.wal_dir)
    try:
        state = read_state(cluster_id, snapshot, entries, index, _authoritative_membership(source))
    except DecodeError as error:
        raise CorruptionError(options.data_dir, None, str(error)) from error
    _check_servable(options, state, _membership_rows(source))
    rows = {bucket: state.buckets.rows(bucket) for bucket in (MEMBERS, MEMBERS_REMOVED)}
    rows[CLUSTER] = _cluster_rows(source, state)
    rows[META] = _meta_rows(source, state, index)
    return _Plan(rows, state, index, start.index)


def _authoritative_membership(source: BoltFile) -> MemoryBuckets | None:
    """Return the membership buckets if they are authoritative, which they are from 3.6 on."""
    return None if source.get(META.name, STORAGE_VERSION) is None else _membership_rows(source)


def _membership_rows(source: BoltFile) -> MemoryBuckets:
    buckets = MemoryBuckets()
    for bucket in (MEMBERS, MEMBERS_REMOVED, CLUSTER):
        for part in source.rows(bucket.name):
            for key, value in part:
                buckets.put(bucket, key, value)
    return buckets


def _check_servable(options: AdoptionOptions, state: StockState, stored: MemoryBuckets) -> None:
    if options.version is not None:
        # In every version, the downgrade info is stored only in the database.
        target = MembershipReader(stored).downgrade_target()
        check_not_downgraded(options.version, state.cluster.version, target)
    if state.unknown:
        raise ConfigError(
            f"{options.wal_dir}: the WAL has unapplied requests that this version of Kvorum does "
            f"not support ({', '.join(sorted(set(state.unknown)))}); nothing was changed. Start "
            "the etcd that wrote it once more and stop it with SIGTERM to apply them"
        )
    if state.v2.keys() and not options.skip_v2_check:
        raise ConfigError(
            f"{options.data_dir} contains v2 data, which Kvorum does not serve: "
            f"{state.v2.summary()}; nothing was changed. Export and delete it with the etcd that "
            "wrote it (3.5 or older with --enable-v2, and `ETCDCTL_API=2 etcdctl`), or start "
            "with --v2-deprecation=write-only-skip-check to save it to a file next to the "
            "database"
        )


def _cluster_rows(source: BoltFile, state: StockState) -> list[Row]:
    """Return the bucket `cluster` with the derived cluster version in place of the stored one."""
    rows = {key: value for part in source.rows(CLUSTER.name) for key, value in part}
    rows.pop(CLUSTER_VERSION, None)
    rows |= dict(state.buckets.rows(CLUSTER))
    return sorted(rows.items())


def _meta_rows(source: BoltFile, state: StockState, index: int) -> list[Row]:
    rows = {key: value for part in source.rows(META.name) for key, value in part}
    rows.pop(CONF_STATE, None)
    rows.pop(TERM, None)
    if index:  # both describe the entry at the consistent index, so 0 has neither
        rows[CONF_STATE] = encode_conf_state(state.conf_state())
        rows[TERM] = encode_u64(state.term)
    return sorted(rows.items())


def _save_v2_data(options: AdoptionOptions, plan: _Plan, log: Logger) -> None:
    path = options.snap_dir / f"v2-data-{plan.consistent_index:016x}.json"
    temporary = path.with_name(f"{TEMP_PREFIX}.v2-data")
    with open(temporary, "wb", opener=open_private) as file:
        file.write(plan.state.v2.encode(plan.snapshot_index))
        file.flush()
        os.fsync(file.fileno())
    temporary.rename(path)
    fsync_directory(options.snap_dir)
    log.warn(
        "v2 data is not served; it was saved to a file",
        path=str(path),
        found=plan.state.v2.summary(),
    )


def _log_start(log: Logger, source: BoltFile, plan: _Plan) -> None:
    log.info(
        "another program wrote the data directory last; adopting it",
        path=str(source.path),
        size_bytes=source.size_bytes,
        storage_version=storage_version(source.get),
        cluster_id=hex_id(plan.state.cluster.id),
        cluster_version=str(plan.state.cluster.version or "not decided"),
        members=[hex_id(member.id) for member in plan.state.cluster.members()],
        consistent_index=plan.consistent_index,
        snapshot_index=plan.snapshot_index,
    )
