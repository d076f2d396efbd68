"""Imports a stock etcd data directory in place (bbolt to LMDB), before the member opens it.

The WAL and the Raft snapshots have the same format in both; only `member/snap/db` differs. The
import is atomic:

    1. Write `db.tmp.adopting`. Nothing that stock etcd wrote is changed.
    2. fsync it.
    3. Rename it to `db`. The directory is now in Kvorum's format.

After a crash before step 3, stock etcd still starts, and deletes the temporary file as one of its
own. Everything that could make Kvorum's startup fail is checked before step 1, so a directory that
Kvorum cannot serve stays in etcd's format.

A stock member that waits for the flock on the old database gets it on an unlinked file. It cannot
proceed while the caller holds the WAL lock: see `import_from_etcd`.

Source: docs/facts/disk.md, "Data directory", "Buckets", "Stored membership" and "Storage
versions".
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.cluster.ids import hex_id
from kvorum.cluster.store import MembershipReader
from kvorum.cluster.versions import check_not_downgraded
from kvorum.datadir.stock_membership import MemoryBuckets, StockState, read_raft_log, read_state
from kvorum.datadir.stored_state import (
    check_indexes,
    encode_conf_state,
    index_of,
    missing_database_error,
    missing_wal_error,
    newest_snapshot,
)
from kvorum.durable import discard, fsync_directory
from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.logs.logger import Logger
from kvorum.pinned import replace_own
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import Entry, Snapshot
from kvorum.proto.versions import Version
from kvorum.storage.backend import LOCK_WAIT_S
from kvorum.storage.bbolt import BoltFile, is_bolt
from kvorum.storage.buckets import (
    BUCKETS,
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
from kvorum.storage.bulk import BulkWriter, ProgressMeter
from kvorum.storage.dirlock import FileLock
from kvorum.storage.files import Progress, Row
from kvorum.wal import SnapshotFiles, WalSnapshot, read_wal
from kvorum.wal.segments import list_segments

TEMP_PREFIX: Final = "db.tmp"
"""The prefix of temporary files next to the database.

Both stock etcd and Kvorum delete such files at startup.
"""
IMPORT_TEMP_NAME: Final = f"{TEMP_PREFIX}.adopting"
LOG_INTERVAL_S: Final = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The directory to import, and the checks to apply."""

    data_dir: Path
    wal_dir: Path
    version: Version | None = None
    """The version that the member will emulate, or None for an offline import."""
    skip_v2_check: bool = False
    """Import despite v2 data, saving it to a file next to the database."""
    lock_wait_s: float = LOCK_WAIT_S

    @property
    def snap_dir(self) -> Path:
        return self.data_dir / "member" / "snap"

    @property
    def database(self) -> Path:
        return self.snap_dir / "db"


@dataclass(slots=True)
class _Plan:
    """The rows that differ between the old and the new database."""

    rows: dict[Bucket, list[Row]]
    state: StockState
    consistent_index: int
    snapshot_index: int


def import_from_etcd(
    options: ImportOptions, log: Logger, *, progress: Progress | None = None
) -> None:
    """Convert a stock etcd data directory. Do nothing if it is new or in Kvorum's format.

    The caller must hold the WAL lock if there is a WAL.

    Args:
        options: The directory to import.
        log: Receives progress messages.
        progress: Called with the bytes copied. By default, progress is logged.

    Raises:
        ConfigError: The directory is in use, the disk is full, or it has unsupported data.
        DowngradeError: The cluster version is higher than the emulated version.
        CorruptionError: A file is corrupt or missing.
    """
    database = options.database
    if not (is_bolt(database) or _has_only_received_snapshot(options)):
        return
    lock = FileLock(database, wait_s=options.lock_wait_s) if database.exists() else None
    try:
        if lock is not None and not is_bolt(database):
            return  # another process has just imported it
        remove_temp_files(options.snap_dir)
        _import(options, log, progress)
    finally:
        if lock is not None:
            lock.release()


def check_membership(options: ImportOptions) -> None:
    """Read the membership as an import would, without changing a file.

    Raises:
        MembershipError: No member can import the directory, whatever its flags.
    """
    if not is_bolt(options.database):
        return
    snapshot, entries = read_raft_log(options.snap_dir, options.wal_dir)
    with BoltFile.open(_database_of(options, snapshot), lock=False) as source:
        index = index_of(source.get(META.name, CONSISTENT_INDEX), source.path)
        read_state(0, snapshot, entries, index, _authoritative_membership(source))


def remove_temp_files(snap_dir: Path) -> None:
    """Delete temporary files left by a killed process. The caller holds the database lock."""
    for path in snap_dir.glob(f"{TEMP_PREFIX}*"):
        discard(path)


def _has_only_received_snapshot(options: ImportOptions) -> bool:
    """Return whether the only database is a snapshot that a stock member had received."""
    if options.database.exists():
        return False
    return any(is_bolt(path) for path in options.snap_dir.glob("*.snap.db"))


def _import(options: ImportOptions, log: Logger, progress: Progress | None) -> None:
    has_wal = options.wal_dir.is_dir() and bool(list_segments(options.wal_dir))
    files = SnapshotFiles(options.snap_dir)
    snapshot = newest_snapshot(options.wal_dir, files) if has_wal else None
    if snapshot is None and not options.database.exists():
        return
    path = _database_of(options, snapshot)
    started_s = monotonic_s()
    target = options.snap_dir / IMPORT_TEMP_NAME
    with BoltFile.open(path, lock=False) as source:
        plan = _plan(options, source, snapshot, has_wal=has_wal)
        _log_start(log, options, source, plan)
        if plan.state.v2.keys():
            _save_v2_data(options, plan, log)
        try:
            _copy(source, target, plan, progress or log_progress(log, "importing the database"))
        except OSError as error:
            raise ConfigError(
                f"{options.database} could not be imported: {error}; nothing was changed. Free "
                f"about {source.size_bytes} bytes of disk space and start again"
            ) from error
        size_bytes = source.size_bytes
    replace_own(target, options.database)
    fsync_directory(options.snap_dir)
    if path != options.database:
        path.unlink(missing_ok=True)
    log.info(
        "imported the data directory of stock etcd",
        path=str(options.database),
        from_bytes=size_bytes,
        to_bytes=options.database.stat().st_size,
        took=f"{monotonic_s() - started_s:.3f}s",
    )


def _database_of(options: ImportOptions, snapshot: Snapshot | None) -> Path:
    """Return the database to import: `db`, or a received snapshot if that is newer.

    The latter exists if the member crashed between receiving a snapshot and renaming it.

    Raises:
        CorruptionError: Neither exists.
    """
    database = options.database
    if snapshot is None:
        return database
    wanted = snapshot.metadata.index
    if database.exists():
        with BoltFile.open(database, lock=False) as file:
            if index_of(file.get(META.name, CONSISTENT_INDEX), database) >= wanted:
                return database
    received = options.snap_dir / f"{wanted:016x}.snap.db"
    if is_bolt(received):
        return received
    if not database.exists():
        raise missing_database_error(database, wanted)
    return database  # `check_indexes` will reject it


def _plan(
    options: ImportOptions, source: BoltFile, snapshot: Snapshot | None, *, has_wal: bool
) -> _Plan:
    """Validate the whole directory, and compute the rows that must change."""
    known = {bucket.name for bucket in BUCKETS}
    for name in source.bucket_names():
        if name not in known:
            raise ConfigError(
                f"{source.path} has a bucket {name.decode(errors='backslashreplace')!r} that etcd"
                " does not have, so it is not etcd's database"
            )
    index = index_of(source.get(META.name, CONSISTENT_INDEX), source.path)
    start = WalSnapshot()
    if snapshot is not None:
        start = WalSnapshot(snapshot.metadata.index, snapshot.metadata.term)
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


def _check_servable(options: ImportOptions, state: StockState, stored: MemoryBuckets) -> None:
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
    rows = {key: value for part in source.rows(CLUSTER.name) for key, value in part}
    rows.pop(CLUSTER_VERSION, None)
    rows |= dict(state.buckets.rows(CLUSTER))
    return sorted(rows.items())


def _meta_rows(source: BoltFile, state: StockState, index: int) -> list[Row]:
    rows = {key: value for part in source.rows(META.name) for key, value in part}
    rows.pop(CONF_STATE, None)
    rows.pop(TERM, None)
    if index:
        rows[CONF_STATE] = encode_conf_state(state.conf_state())
        rows[TERM] = encode_u64(state.term)
    return sorted(rows.items())


def _copy(source: BoltFile, target: Path, plan: _Plan, progress: Progress) -> None:
    meter = ProgressMeter(source.size_bytes, progress)
    with BulkWriter(target) as writer:
        for bucket in BUCKETS:
            if bucket in plan.rows:
                writer.add(bucket, plan.rows[bucket])
                continue
            for rows in source.rows(bucket.name):
                writer.add(bucket, rows)
                meter.note(rows)
        writer.finish()
    meter.end()


def _save_v2_data(options: ImportOptions, plan: _Plan, log: Logger) -> None:
    """Durably save the v2 data to a file next to the database."""
    path = options.snap_dir / f"v2-data-{plan.consistent_index:016x}.json"
    temporary = path.with_name(f"{TEMP_PREFIX}.v2-data")
    with open(temporary, "wb", opener=_private) as file:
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


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


def _log_start(log: Logger, options: ImportOptions, source: BoltFile, plan: _Plan) -> None:
    log.info(
        "found a data directory of stock etcd; importing it: the database is rewritten in "
        "Kvorum's format and replaced atomically; the WAL and the Raft snapshots are unchanged",
        path=str(source.path),
        size_bytes=source.size_bytes,
        storage_version=storage_version(source.get),
        cluster_id=hex_id(plan.state.cluster.id),
        cluster_version=str(plan.state.cluster.version or "not decided"),
        members=[hex_id(member.id) for member in plan.state.cluster.members()],
        consistent_index=plan.consistent_index,
        snapshot_index=plan.snapshot_index,
        back=f"etcdutl migrate --data-dir {options.data_dir} --format etcd",
    )


def storage_version(get: Callable[[bytes, bytes], bytes | None]) -> str:
    """Detect a database's storage version. `3.4` also stands for older versions."""
    stored = get(META.name, STORAGE_VERSION)
    if stored is not None:
        return stored.decode(errors="replace")
    term = get(META.name, TERM)
    return "3.5" if term is not None and any(term) else "3.4"


def log_progress(log: Logger, message: str) -> Progress:
    """Return a progress callback that logs `message` at most once per `LOG_INTERVAL_S`."""
    last_s = monotonic_s()

    def report(done: int, total: int) -> None:
        nonlocal last_s
        now_s = monotonic_s()
        if now_s - last_s >= LOG_INTERVAL_S:
            last_s = now_s
            log.info(
                message,
                progress=f"{100 * done // max(total, 1)}%",
                bytes_done=done,
                bytes_total=total,
            )

    return report
