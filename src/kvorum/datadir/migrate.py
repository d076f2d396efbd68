"""`etcdutl migrate`: changes the storage version or the format of a data directory.

    migrate(…, target_version=V)    sets `storageVersion`, as stock's `etcdutl migrate` does
    migrate(…, format="kvorum")     imports from stock etcd (`kvorum.datadir.import_etcd`)
    migrate(…, format="etcd")       exports to stock etcd (`kvorum.datadir.export_etcd`)

A bbolt file is never modified in place. It is rewritten and renamed, so a crash leaves either the
old or the new file.

Source: etcd etcdutl/etcdutl/migrate_command.go, server/storage/schema; docs/facts/disk.md,
"Storage versions"; docs/facts/commands.md, "etcdutl".
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from kvorum.datadir.bolt_file import replace_database, write_temp_bolt
from kvorum.datadir.export_etcd import export_to_etcd
from kvorum.datadir.import_etcd import (
    ImportOptions,
    import_from_etcd,
    remove_temp_files,
    storage_version,
)
from kvorum.datadir.ownership import chown_to_member
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import newest_snapshot
from kvorum.datadir.wal_version import V3_5, V3_6, min_etcd_version
from kvorum.errors import ConfigError
from kvorum.logs.logger import Logger
from kvorum.proto.versions import NEWEST_STOCK, Version, parse_version
from kvorum.storage import Backend
from kvorum.storage.buckets import META, STORAGE_VERSION
from kvorum.storage.files import Progress
from kvorum.wal import SnapshotFiles, WalSnapshot, lock_newest, read_wal

Format = Literal["kvorum", "etcd"]
LOCK_WAIT_S: Final = 1.0


def parse_target_version(text: str, *, lowest: Version = V3_5) -> Version:
    """Parse `--target-version`.

    Args:
        text: `X.Y`.
        lowest: The minimum: 3.5 for stock's migration, 3.2 for an export.

    Raises:
        ConfigError: With stock's text.
    """
    if text.count(".") != 1:
        raise ConfigError(f'wrong target version format, expected "X.Y", got "{text}"')
    try:
        version = parse_version(text)
    except ConfigError:
        problem = f'"{text}" is not a version (expected X.Y)'
        raise ConfigError(f"failed to parse target version: {problem}") from None
    if version < lowest:
        raise ConfigError(
            f'target version "{version.short}" not supported. Minimal "{lowest.short}"'
        )
    return version


def migrate(
    data_dir: Path,
    *,
    log: Logger,
    target_version: Version | None = None,
    force: bool = False,
    format: Format | None = None,
    wal_dir: Path | None = None,
    skip_v2_check: bool = False,
    progress: Progress | None = None,
) -> None:
    """Migrate a stopped member's data directory to another storage version or format.

    Args:
        data_dir: The data directory.
        log: Receives progress messages.
        target_version: Required without `format`. For "etcd", it is the etcd version that will
            run, and defaults to the cluster version.
        force: Proceed even if the WAL or the cluster version is too new.
        format: The format to convert to, or None to keep the current one.
        wal_dir: The WAL directory, if it is outside `data_dir`.
        skip_v2_check: For "kvorum", import despite v2 data and save that to a file.
        progress: Called with the bytes copied.

    Raises:
        ConfigError: The member is running or the migration is impossible. Nothing was changed.
        CorruptionError: The directory is corrupt.
    """
    wal_dir = wal_dir or data_dir / "member" / "wal"
    try:
        _migrate(data_dir, wal_dir, format, target_version, force, skip_v2_check, log, progress)
    finally:
        with suppress(FileNotFoundError):
            chown_to_member(data_dir / "member" / "snap", wal_dir)


def _migrate(
    data_dir: Path,
    wal_dir: Path,
    format: Format | None,
    target_version: Version | None,
    force: bool,
    skip_v2_check: bool,
    log: Logger,
    progress: Progress | None,
) -> None:
    if format == "kvorum":
        _import(data_dir, wal_dir, skip_v2_check, log, progress)
        if target_version is None:
            return
    elif format == "etcd" and _kind(data_dir) == "lmdb":
        export_to_etcd(data_dir, wal_dir, target_version, force=force, log=log, progress=progress)
        return
    if target_version is None:
        if format is None:
            raise ConfigError('required flag(s) "target-version" not set')
        log.info("the data directory is already in etcd's format", path=str(data_dir))
        return
    _migrate_version(data_dir, wal_dir, target_version, force, log, progress)


def _kind(data_dir: Path) -> str:
    with StoppedMember(data_dir) as member, member.open_database() as file:
        return file.kind


def _import(
    data_dir: Path, wal_dir: Path, skip_v2_check: bool, log: Logger, progress: Progress | None
) -> None:
    options = ImportOptions(
        data_dir=data_dir, wal_dir=wal_dir, skip_v2_check=skip_v2_check, lock_wait_s=LOCK_WAIT_S
    )
    # Even without `db`, there may be a received snapshot to import.
    if options.database.exists() and _kind(data_dir) == "lmdb":
        log.info("the data directory is already in Kvorum's format", path=str(data_dir))
        return
    lock = lock_newest(wal_dir, wait_s=LOCK_WAIT_S)
    try:
        import_from_etcd(options, log, progress=progress)
    finally:
        if lock is not None:
            os.close(lock)
    if not options.database.exists():
        StoppedMember(data_dir)  # raises an error that names the missing file


def _migrate_version(
    data_dir: Path,
    wal_dir: Path,
    target: Version,
    force: bool,
    log: Logger,
    progress: Progress | None,
) -> None:
    value = None if target < V3_6 else str(target).encode()
    with StoppedMember(data_dir) as member, member.open_database() as file:
        found = storage_version(file.get)
        if found == "3.4":
            log.error(
                "failed to detect storage version. Please make sure you are using data dir "
                "from etcd v3.5 and older"
            )
            raise ConfigError("cannot detect storage schema version: missing term information")
        current = parse_version(found)
        if current.cluster == target:
            log.info("storage version up-to-date", storage_version=current.short)
            return
        try:
            _check(data_dir, wal_dir, current, target)
        except ConfigError as error:
            if not force:
                raise
            log.info("normal migrate failed, trying with force", error=str(error))
            _log_forced(target, log)
        if file.kind == "bbolt":
            rows = {key: row for part in file.rows(META.name) for key, row in part}
            rows.pop(STORAGE_VERSION, None)
            if value is not None:
                rows[STORAGE_VERSION] = value
            remove_temp_files(member.snap_dir)
            replace_database(
                write_temp_bolt(file, {META: sorted(rows.items())}, progress), member.database
            )
        kind = file.kind
    if kind == "lmdb":
        _write_row(member.database, value)
    log.info("updated storage version", new_storage_version=str(target))


def _check(data_dir: Path, wal_dir: Path, current: Version, target: Version) -> None:
    """Fail if stock has no migration plan between the versions, or the WAL is too new."""
    if current.major != target.major:
        raise ConfigError(
            "cannot create migration plan: changing major storage version is not supported"
        )
    if target > NEWEST_STOCK or current.cluster > NEWEST_STOCK:
        beyond = max(target, current.cluster)
        raise ConfigError(f'cannot create migration plan: version "{beyond}" is not supported')
    if target > current:
        return
    snapshot = newest_snapshot(wal_dir, SnapshotFiles(data_dir / "member" / "snap"))
    start = WalSnapshot()
    if snapshot is not None:
        start = WalSnapshot(snapshot.metadata.index, snapshot.metadata.term)
    needed = min_etcd_version(read_wal(wal_dir, start).entries, of_values=False)
    if target < needed:
        raise ConfigError(
            "cannot downgrade storage, WAL contains newer entries, as the target version"
            f" ({target}) is lower than the version ({needed}) detected from WAL logs"
        )


def _log_forced(target: Version, log: Logger) -> None:
    if target < V3_6:
        log.warn("forcefully cleared storage version")
    else:
        log.warn("forcefully set storage version", storage_version=target.short)


def _write_row(database: Path, value: bytes | None) -> None:
    with Backend.open(database, lock_wait_s=LOCK_WAIT_S) as backend:
        if value is None:
            backend.delete(META, STORAGE_VERSION)
        else:
            backend.put(META, STORAGE_VERSION, value)
