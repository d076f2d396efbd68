"""Lowers the versions in a stopped member's data directory, so that an older etcd starts on it.

etcd up to 3.5 reads the membership and the cluster version from the Raft snapshot, so a new one is
written at the database's consistent index. An older etcd then never has to read the WAL entries
that the emulated version wrote. The database changes last, in one commit, so an interrupted run
can be repeated.

Stock etcd does not run below the stored cluster version. In a single-member cluster that version is
lowered in place. In a larger cluster it must be lowered through Raft, so this fails unless
forced. If a downgrade is enabled, the version and the downgrade info are left unchanged, and etcd
3.5 or later starts on that basis.

Used by `etcdutl migrate` and `kvorum restore --for-stock`.

Source: docs/facts/disk.md, "WAL replay", "v2 store", "Buckets" and "Storage
versions"; stock's startup errors checked with 3.4.23 and 3.5.1.
"""

from dataclasses import dataclass
from pathlib import Path

from kvorum.cluster.members import Cluster
from kvorum.cluster.store import MembershipStore
from kvorum.cluster.versions import LOWERED_FIRST_SINCE
from kvorum.datadir.adoption import replace_rows
from kvorum.datadir.stock_membership import MemoryBuckets
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import (
    check_indexes,
    decode_conf_state,
    index_of,
    missing_wal_error,
    newest_snapshot,
    start_after,
    storage_version,
)
from kvorum.datadir.wal_version import V3_5, V3_6, min_etcd_version
from kvorum.errors import ConfigError
from kvorum.files.presence import is_directory
from kvorum.logs.logger import Logger
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.raftpb import HardState, Snapshot, SnapshotMetadata
from kvorum.proto.versions import NEWEST_STOCK, OLDEST_STOCK, Version, parse_version
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import (
    CLUSTER,
    CLUSTER_VERSION,
    CONF_STATE,
    CONSISTENT_INDEX,
    DOWNGRADE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    STORAGE_VERSION,
    TERM,
    Bucket,
)
from kvorum.storage.files import DatabaseFile, Row
from kvorum.wal import SnapshotFiles, Wal, WalContents, WalSnapshot
from kvorum.wal.segments import list_segments


@dataclass(slots=True)
class OpenedParts:
    """The opened parts of a data directory."""

    source: DatabaseFile
    wal: Wal
    contents: WalContents
    files: SnapshotFiles
    cluster: Cluster
    index: int
    """The database's consistent index."""
    snapshot: Snapshot | None


def lower_version(
    data_dir: Path, wal_dir: Path, target: Version, *, force: bool, log: Logger
) -> None:
    """Prepare a data directory for the etcd version `target`.

    Args:
        data_dir: A directory that a Kvorum member or Kvorum's restore wrote last.
        wal_dir: Its WAL directory.
        target: The etcd version that will run on it.
        force: Lower the cluster version even in a multi-member cluster, and ignore WAL entries that
            `target` does not support.
        log: Receives progress messages.

    Raises:
        ConfigError: The directory is in use or cannot be lowered. Nothing was changed.
        CorruptionError: The directory is corrupt.
    """
    target = check_target(target)
    with StoppedMember(data_dir) as member, member.open_database() as source:
        opened = open_parts(source, member.snap_dir, wal_dir)
        with opened.wal:
            _check_wal(opened, target, force, log)
            lowers = _lower_cluster_version(opened.cluster, target, force, log)
            cluster_rows = _cluster_rows(opened, target, lowers)
            meta_rows = _meta_rows(opened, target)
            write_snapshot(opened)
    with Backend.open(member.database, lock_wait_s=0) as backend:
        replace_rows(backend, CLUSTER, cluster_rows)
        replace_rows(backend, META, meta_rows)
        if target < V3_5 and backend.stamp is None:
            # etcd before 3.5 does not update these, and a later one would trust the stale values.
            # Kvorum derives them again only for a file without its stamp; see `adoption`.
            backend.delete(META, TERM)
            backend.delete(META, CONF_STATE)
    log.info("prepared the data directory", path=str(data_dir), target_version=target.short)


def open_parts(source: DatabaseFile, snap_dir: Path, wal_dir: Path) -> OpenedParts:
    """Open the WAL and read the membership. The caller closes the WAL."""
    if not (is_directory(wal_dir) and list_segments(wal_dir)):
        raise missing_wal_error(wal_dir)
    files = SnapshotFiles(snap_dir)
    snapshot = newest_snapshot(wal_dir, files)
    start = start_after(snapshot)
    index = index_of(source.get(META.name, CONSISTENT_INDEX), source.path)
    rows = MemoryBuckets()
    for bucket in (MEMBERS, MEMBERS_REMOVED, CLUSTER):
        for part in source.rows(bucket.name):
            for key, value in part:
                rows.put(bucket, key, value)
    wal, contents = Wal.open(wal_dir, start)
    try:
        check_indexes(
            source.path,
            wal_dir,
            applied=index,
            snapshot_index=start.index,
            last_index=contents.last_index,
        )
        cluster_id = Metadata.FromString(contents.metadata).ClusterID
        cluster = Cluster(cluster_id, MembershipStore(rows))
        cluster.restore()
    except BaseException:
        wal.close()
        raise
    return OpenedParts(source, wal, contents, files, cluster, index, snapshot)


def check_target(target: Version) -> Version:
    """Return the cluster version of `target`. Raises ConfigError if it is not supported."""
    if target < OLDEST_STOCK:
        raise ConfigError(
            f'target version "{target.short}" not supported. Minimal "{OLDEST_STOCK.short}"'
        )
    if target > NEWEST_STOCK:
        raise ConfigError(
            f'target version "{target.short}" not supported. Newest "{NEWEST_STOCK.short}"'
        )
    return target.cluster


def _check_wal(opened: OpenedParts, target: Version, force: bool, log: Logger) -> None:
    """Fail, unless forced, if `target` cannot read the entries that are not applied yet."""
    tail = [entry for entry in opened.contents.entries if entry.index > opened.index]
    needed = min_etcd_version(tail, of_values=True)
    if needed <= target:
        return
    text = (
        "cannot downgrade storage, WAL contains newer entries, as the target version"
        f" ({target}) is lower than the version ({needed}) detected from WAL logs"
    )
    if not force:
        raise ConfigError(
            f"{text}; start the member once more and stop it with SIGTERM to apply them"
        )
    log.warn("continuing because of --force", reason=text)


def _lower_cluster_version(cluster: Cluster, target: Version, force: bool, log: Logger) -> bool:
    """Lower the cluster version to `target` if necessary, and return whether it changed."""
    version = cluster.version
    if version is None or version <= target:
        return False
    if cluster.downgrade_target == target >= V3_5:
        return False  # a downgrade to it is enabled, so the leader will lower it
    count = len(cluster.members())
    if count > 1 and not force:
        follow = ""
        if version < LOWERED_FIRST_SINCE:
            follow = f" and a restart of each with --emulated-version={target.short}"
        raise ConfigError(
            f"the cluster is at version {version.short}, and etcd {target.short} does not run in "
            f"it: its {count} members must agree on lowering it, by `etcdctl downgrade enable "
            f"{target.short}` while they run{follow}. If all members are stopped and will all be "
            "migrated before any is started, --force lowers it here"
        )
    log.info("lowering the cluster version", from_=version.short, to=target.short, members=count)
    cluster.set_version(target)
    return True


def _cluster_rows(opened: OpenedParts, target: Version, lowers: bool) -> list[Row]:
    rows = _rows(opened.source, CLUSTER)
    if opened.cluster.version is not None:
        rows[CLUSTER_VERSION] = str(opened.cluster.version).encode()
    if lowers or target < V3_5:  # the downgrade is done, or `target` does not know downgrades
        rows.pop(DOWNGRADE, None)
    return sorted(rows.items())


def _meta_rows(opened: OpenedParts, target: Version) -> list[Row]:
    rows = _rows(opened.source, META)
    if target < V3_6:
        rows.pop(STORAGE_VERSION, None)
    elif parse_version(storage_version(opened.source.get)) > target:
        # Stock etcd does not start on a storage version above its own.
        rows[STORAGE_VERSION] = str(target).encode()
    return sorted(rows.items())


def _rows(source: DatabaseFile, bucket: Bucket) -> dict[bytes, bytes]:
    return {key: value for part in source.rows(bucket.name) for key, value in part}


def write_snapshot(opened: OpenedParts) -> None:
    """Write a Raft snapshot of the database's membership, and record it in the WAL."""
    index = opened.index
    if not index:
        return  # nothing is applied, so the whole WAL is replayed
    stored = decode_conf_state(opened.source.get(META.name, CONF_STATE))
    state = stored if stored.voters else opened.cluster.conf_state()
    term = _term(opened)
    written = opened.contents.hard_state
    if written.commit < index:
        # A snapshot record is valid only up to the WAL's commit index.
        opened.wal.save(HardState(written.term, written.vote, index), (), must_sync=True)
    metadata = SnapshotMetadata(state, index, term)
    opened.files.save(Snapshot(opened.cluster.encode_v2(), metadata))
    opened.wal.save_snapshot(WalSnapshot(index, term, state))


def _term(opened: OpenedParts) -> int:
    """Return the term of the entry at the consistent index."""
    entries = opened.contents.entries
    if entries and opened.index >= entries[0].index:
        return entries[opened.index - entries[0].index].term
    assert opened.snapshot is not None
    assert opened.snapshot.metadata.index == opened.index
    return opened.snapshot.metadata.term
