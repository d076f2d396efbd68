"""`etcdutl migrate`: prepares a stopped member's data directory for another etcd version.

    migrate_storage    sets `storageVersion`, as stock's `etcdutl migrate` does
    prepare_for_stock  also lowers the cluster version (`kvorum.datadir.lowering`)

Before either changes a database of a release up to 0.8.0, it is converted (`datadir.conversion`).

Source: etcd etcdutl/etcdutl/migrate_command.go, server/storage/schema; docs/facts/disk.md,
"Storage versions"; docs/facts/commands.md, "etcdutl".
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.datadir.adoption import AdoptionOptions, adopt
from kvorum.datadir.conversion import convert_old_data
from kvorum.datadir.lowering import check_target, lower_version
from kvorum.datadir.ownership import chown_to_member
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import newest_snapshot, storage_version
from kvorum.datadir.v2data import check_no_marker
from kvorum.datadir.wal_version import V3_5, V3_6, min_etcd_version
from kvorum.errors import ConfigError
from kvorum.logs.logger import Logger
from kvorum.proto.versions import NEWEST_STOCK, Version, parse_version
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import CLUSTER, CLUSTER_VERSION, DOWNGRADE, META, STORAGE_VERSION
from kvorum.storage.files import Progress
from kvorum.wal import SnapshotFiles, WalSnapshot, lock_newest, read_wal

LOCK_WAIT_S: Final = 1.0
_WITHOUT_V2_DATA: Final = (
    "A stock member on this directory would lack it: replace the member, or pass --force"
)


def parse_target_version(text: str, *, lowest: Version = V3_5) -> Version:
    """Parse `--target-version`.

    Args:
        text: `X.Y`.
        lowest: The minimum: 3.5 for stock's migration, 3.2 for `--format=etcd`.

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


def prepare_for_stock(
    data_dir: Path,
    wal_dir: Path,
    target: Version | None,
    *,
    force: bool,
    log: Logger,
    progress: Progress | None = None,
) -> None:
    """Do what stock etcd needs to start on the directory, which is usually nothing.

    Args:
        data_dir: The data directory.
        wal_dir: Its WAL directory.
        target: The etcd version that will run, or None for the cluster's.
        force: Proceed even if the WAL or the cluster version is too new, or v2 data is missing.
        log: Receives progress messages.
        progress: Called with the bytes converted.

    Raises:
        ConfigError: The member is running, or the migration is impossible.
        CorruptionError: The directory is corrupt.
    """
    if target is not None:
        check_target(target)
    with StoppedMember(data_dir) as member, member.open_database() as file:
        if not force:
            check_no_marker(member.snap_dir, _WITHOUT_V2_DATA)
        version = file.get(CLUSTER.name, CLUSTER_VERSION)
        if target is None and version and file.get(CLUSTER.name, DOWNGRADE):
            # A crash may have come between a downgrade and the snapshot that stock needs after it.
            target = parse_version(version.decode())
    was_old = convert_old_data(member.snap_dir, log, progress=progress, lock_wait_s=0)
    if target is not None:
        try:
            _adopt(data_dir, wal_dir, log)  # the new Raft snapshot is made from the stored members
            lower_version(data_dir, wal_dir, target, force=force, log=log)
        finally:
            with suppress(FileNotFoundError):
                chown_to_member(member.snap_dir, wal_dir)
    elif not was_old:
        log.info("the data directory is already in etcd's format", path=str(data_dir))
    for kept in sorted(member.snap_dir.glob("v2-data-*.json")):
        log.warn("saved v2 data is not restored; it stays in its file", path=str(kept))


def _adopt(data_dir: Path, wal_dir: Path, log: Logger) -> None:
    lock = lock_newest(wal_dir, wait_s=LOCK_WAIT_S)
    try:
        adopt(AdoptionOptions(data_dir=data_dir, wal_dir=wal_dir, lock_wait_s=LOCK_WAIT_S), log)
    finally:
        if lock is not None:
            os.close(lock)


def migrate_storage(
    data_dir: Path,
    wal_dir: Path,
    target: Version,
    *,
    force: bool,
    log: Logger,
    progress: Progress | None = None,
) -> None:
    """Set the storage version. The arguments and errors are those of `prepare_for_stock`."""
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
    convert_old_data(member.snap_dir, log, progress=progress, lock_wait_s=0)
    with Backend.open(member.database, lock_wait_s=LOCK_WAIT_S) as backend:
        if target < V3_6:
            backend.delete(META, STORAGE_VERSION)
        else:
            backend.put(META, STORAGE_VERSION, str(target).encode())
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
        return  # a newer etcd reads every entry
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
