"""`snapshot restore`: creates the data directory of a new cluster's member from a snapshot.

The restore is atomic: it builds `<data-dir>.restoring-<pid>`, fsyncs it and renames it. A failed or
interrupted restore deletes its files. A killed one leaves only that temporary directory, which the
next restore to the same path deletes.

Source: etcdutl 3.5.1 (texts, order of checks, log lines); docs/facts/disk.md, "Restored
directories"; `--bump-revision` and `--mark-compacted`: etcd pull request 16029.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from kvorum.cluster import v2store
from kvorum.cluster.bootstrap import BOOTSTRAP_TERM, Bootstrap, bootstrap
from kvorum.cluster.ids import hex_id
from kvorum.cluster.initial_cluster import check_advertised, check_distinct, check_named
from kvorum.cluster.member import Member
from kvorum.cluster.urls import parse_initial_cluster, parse_urls
from kvorum.datadir.identity import bumped_row, put_identity
from kvorum.datadir.inputs import HASH_BYTES, check_readable, has_hash, open_input
from kvorum.datadir.sha import ChecksumVerifier
from kvorum.datadir.staging import Staging
from kvorum.errors import ConfigError, CorruptionError
from kvorum.logs.logger import Logger
from kvorum.mvcc.revision import main_of
from kvorum.network.resolving import resolve
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import ConfState, HardState, Snapshot, SnapshotMetadata
from kvorum.storage.backend import Backend
from kvorum.storage.bulk import (
    COPY_SIZE_FACTOR,
    check_buckets,
    copy_database,
    copy_file,
    copy_size,
    is_fresh_copy,
)
from kvorum.storage.files import DatabaseFile, Progress, check_rows
from kvorum.storage.lmdb import LmdbFile
from kvorum.wal import SnapshotFiles, Wal, WalSnapshot
from kvorum.wal.segments import SEGMENT_BYTES

SPARE_BYTES: Final = 16 << 20
_MIB: Final = 1 << 20
_USE_ANOTHER: Final = "copy the file again or use another backup"

NO_HASH: Final = "snapshot missing hash but --skip-hash-check=false"
BUMP_WITHOUT_MARK: Final = "--mark-compacted required if --revision-bump > 0"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreOptions:
    """The flags of `snapshot restore`, with stock's defaults."""

    snapshot: Path
    data_dir: Path
    wal_dir: Path | None = None
    """Defaults to `member/wal` in the data directory."""
    name: str = "default"
    initial_cluster: str = "default=http://localhost:2380"
    initial_cluster_token: str = "etcd-cluster"
    initial_advertise_peer_urls: str = "http://localhost:2380"
    skip_hash_check: bool = False
    bump_revision: int = 0
    """The amount to add to the latest revision."""
    mark_compacted: bool = False
    """Mark all history up to the bumped revision as compacted, so that watchers that have seen
    revisions beyond the snapshot must list again.
    """


def restore(
    options: RestoreOptions,
    log: Logger,
    progress: Progress | None = None,
    *,
    before_commit: Callable[[Path, Path], None] | None = None,
) -> None:
    """Create the data directory of a member of a new cluster from a snapshot.

    `before_commit` gets the staged data directory and WAL directory. It may change them, or raise.

    Raises:
        ConfigError: The options conflict with each other, the snapshot or existing files.
        CorruptionError: The snapshot is corrupt.
        OSError: A write failed. Everything written has been deleted.
    """
    cluster = check_options(options)
    staging = Staging(options.data_dir, options.wal_dir)
    staging.check()
    places = {
        "path": options.snapshot,
        "wal_dir": staging.wal_dir,
        "data_dir": options.data_dir,
        "snap_dir": options.data_dir / "member" / "snap",
    }
    log.info("restoring snapshot", **places)
    check_readable(options.snapshot, act="read")
    with open_input(options.snapshot) as source:
        _check_integrity(source, options)
        check_disk_space(source, staging)
        with staging:
            snap_dir, wal_dir = staging.make()
            _build(source, options, cluster, snap_dir, wal_dir, log, progress)
            if before_commit is not None:
                before_commit(staging.staged, wal_dir)
            staging.commit()
    log.info("restored snapshot", **places)


def check_options(options: RestoreOptions) -> Bootstrap:
    """Validate the options in stock's order, and return the new cluster.

    Raises:
        ConfigError: The options conflict.
    """
    advertised = parse_urls(options.initial_advertise_peer_urls)
    named = parse_initial_cluster(options.initial_cluster)
    check_named(named, options.name)
    check_advertised(named, options.name, advertised, resolve)
    check_distinct(named)
    cluster = bootstrap(named, options.initial_cluster_token)
    if options.mark_compacted != (options.bump_revision > 0):
        raise ConfigError(
            f"{BUMP_WITHOUT_MARK}: set both flags or neither; the bump must exceed the number of "
            "revisions written since the backup"
        )
    return cluster


def _check_integrity(source: DatabaseFile, options: RestoreOptions) -> None:
    """Reject a file whose integrity cannot be verified, unless `--skip-hash-check` is set."""
    if isinstance(source, LmdbFile):
        # A database of a release up to 0.8.0 never has a trailing hash. Check its rows instead.
        problems = source.check()
        if problems:
            raise CorruptionError(source.path, None, "; ".join(problems), _USE_ANOTHER)
    elif not options.skip_hash_check and not has_hash(source.path):
        raise ConfigError(
            f"{NO_HASH}: {source.path} has no trailing SHA-256, so it was truncated or copied "
            "from a data directory; if it was copied from a stopped member, add --skip-hash-check"
        )


def check_disk_space(source: DatabaseFile, staging: Staging, count: int = 1) -> None:
    """Check for the space of `count` directories first, rather than fill a disk that others use."""
    try:
        _check_fits(source, staging, source.size_bytes * COPY_SIZE_FACTOR, count)
    except ConfigError:
        # Stock's snapshots include their free pages. Only reading all rows tells how many.
        size_bytes = source.size_bytes if is_fresh_copy(source) else copy_size(source)
        _check_fits(source, staging, size_bytes, count)


def _check_fits(source: DatabaseFile, staging: Staging, database_bytes: int, count: int) -> None:
    wanted = {staging.data_place(): count * database_bytes + SPARE_BYTES}
    log_place = staging.wal_place()
    # The first WAL segment of each, and the preallocated next one of the last.
    wanted[log_place] = wanted.get(log_place, 0) + (count + 1) * SEGMENT_BYTES
    by_device: dict[int, tuple[Path, int]] = {}
    for place, size in wanted.items():
        device = os.stat(place).st_dev
        known = by_device.get(device, (place, 0))
        by_device[device] = (known[0], known[1] + size)
    for place, size in by_device.values():
        found = os.statvfs(place)
        free = found.f_bavail * found.f_frsize
        if free < size:
            raise ConfigError(
                f"not enough disk space at {place}: restoring {source.path} needs {size // _MIB} "
                f"MiB there and {free // _MIB} MiB are free; free some space, or choose a "
                "directory on another disk"
            )


def _build(
    source: DatabaseFile,
    options: RestoreOptions,
    cluster: Bootstrap,
    snap_dir: Path,
    wal_dir: Path,
    log: Logger,
    progress: Progress | None,
) -> None:
    is_hashed = not (options.skip_hash_check or isinstance(source, LmdbFile))
    with ChecksumVerifier(source.path, skip_last=HASH_BYTES if is_hashed else None) as total:
        try:
            _write_database(source, options, cluster, snap_dir / "db", log, progress)
        except CorruptionError:
            # A hash mismatch is a more useful error than the first bad page.
            total.check()
            raise
        total.check()
    for member in cluster.members:
        log.info(
            "added member",
            cluster_id=hex_id(cluster.cluster_id),
            local_member_id="0",
            added_peer_id=hex_id(member.id),
            added_peer_peer_urls=list(member.peer_urls),
            added_peer_is_learner=False,
        )
    snapshot = write_snapshot(snap_dir, cluster)
    write_wal(wal_dir, cluster, cluster.member_named(options.name), snapshot)


def _write_database(
    source: DatabaseFile,
    options: RestoreOptions,
    cluster: Bootstrap,
    path: Path,
    log: Logger,
    progress: Progress | None,
) -> None:
    check_buckets(source)
    row = bumped_row(source, options.bump_revision)
    if options.bump_revision:
        log.info(
            "bumping latest revision",
            latest_revision=main_of(row) - options.bump_revision,
            bump_amount=options.bump_revision,
            new_latest_revision=main_of(row),
        )
        log.info("marking revision compacted", revision=main_of(row))
    log.info("Trimming membership information from the backend...")
    if is_fresh_copy(source):
        for _ in check_rows(source):  # the file has no free pages, so validate and copy its bytes
            pass
        copy_file(source, path, progress)
    else:
        copy_database(source, path, progress=progress)
    try:
        backend = Backend.open(path)  # validates how the pages fit together
    except CorruptionError as error:
        raise CorruptionError(source.path, error.offset, error.reason, _USE_ANOTHER) from error
    with backend:
        put_identity(backend, cluster, row if options.bump_revision else None)


def write_snapshot(directory: Path, cluster: Bootstrap) -> Snapshot:
    """Write the `.snap` file that marks the bootstrap entries as applied.

    Source: docs/facts/disk.md, "Restored directories".
    """
    # Members publish their names once they run.
    members = [replace(member, name="") for member in cluster.members]
    snapshot = Snapshot(
        v2store.encode(members, removed=(), version=None),
        SnapshotMetadata(
            ConfState(voters=[member.id for member in members]), len(members), BOOTSTRAP_TERM
        ),
    )
    SnapshotFiles(directory).save(snapshot)
    return snapshot


def write_wal(directory: Path, cluster: Bootstrap, member: Member, snapshot: Snapshot) -> None:
    """Create the WAL of `member`, with its metadata, the bootstrap entries and `snapshot`.

    Like stock, it records a vote for the lowest member ID.
    """
    metadata = Metadata(NodeID=member.id, ClusterID=cluster.cluster_id).SerializeToString()
    place = snapshot.metadata
    with Wal.create(directory, metadata) as wal:
        state = HardState(term=place.term, vote=cluster.members[0].id, commit=place.index)
        wal.save(state, cluster.entries(), must_sync=True)
        wal.save_snapshot(WalSnapshot(place.index, place.term, place.conf_state))
