"""Triggers Raft snapshots (`--snapshot-count`), compacts the Raft log and purges the WAL.

A snapshot at index I states that the backend has everything up to I. It holds only the membership,
for older versions; keys stay in `member/snap/db`. Crash safety needs this order:

    1. commit and fsync the backend transaction with consistent index I
    2. write and fsync the `.snap` file
    3. write and fsync the WAL's snapshot record
    4. release the WAL segments that hold only entries before I

The committer does step 1 in its normal round: the snapshot's metadata is captured when the batch is
sealed (`sealing`) and used once that batch is durable (`advance`). Steps 2 to 4 run on the WAL
thread and delay appends, which is why the backend's fsync must not happen there.

Source: docs/facts/disk.md, "WAL replay" and "Raft snapshots".
"""

from typing import Final, NamedTuple

from kvorum.cluster.members import Cluster
from kvorum.logs.logger import Logger
from kvorum.proto.raftpb import ConfState, Snapshot, SnapshotMetadata
from kvorum.proto.versions import Version
from kvorum.server.bootstrap import OpenedMember
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.retention import LogRetention
from kvorum.server.replication.wal_thread import WalJob
from kvorum.storage.buckets import CONSISTENT_INDEX, META, encode_u64
from kvorum.wal import WalSnapshot

TRIMMED_SINCE: Final = Version(3, 6)
"""Since this version `--snapshot-count` concerns only the disk. Source: etcd (memorySnapshotCount).
"""
TRIM_ENTRIES: Final = 1_000
"""The fewest entries that are trimmed at once."""
LAG_ENTRIES_MAX: Final = 10_000
"""How many more entries a leader keeps for a slow follower: the default `--snapshot-count`."""


class _Sealed(NamedTuple):
    batch: int
    """The backend batch that must be durable first; see `Backend.settled_count`."""
    last_index: int
    term: int
    conf_state: ConfState
    data: bytes
    leaves_log: bool


class SnapshotTrigger:
    """Decides when to take a Raft snapshot, and takes it. Called on the event loop."""

    def __init__(
        self, options: ServerOptions, opened: OpenedMember, retention: LogRetention, log: Logger
    ) -> None:
        self._options = options
        self._index = opened.snapshot_index
        """The index of the newest snapshot. It never decreases."""
        self._files = opened.snapshot_files
        self._wal = opened.wal
        self._storage = opened.storage
        self._backend = opened.backend
        self._log = log
        self._retention = retention
        self._applied_index = 0
        """0 until an entry is applied."""
        self._compact_index = 0
        """How far the newest snapshot allows the log to be compacted."""
        self._trims = options.version >= TRIMMED_SINCE and options.snapshot_count > TRIM_ENTRIES
        # After a start from the WAL's record alone, stock 3.6 needs a file again.
        self._is_requested = self._index not in {0, *self._files.indexes()}
        self._leaves_log = False
        """Whether the log is dropped up to the requested snapshot; see `want`."""
        self._is_taking_requested = False
        """Whether the snapshot that is sealed or being written was requested."""
        self._sealed: _Sealed | None = None
        self._writing = self.is_held = False
        self._needs_purge = True
        """A leader's snapshot, or a crash, may have left old files."""
        self.conf_state = opened.storage.initial_state()[1]
        """The applied configuration."""

    def applied(self, index: int) -> None:
        """Record the applied index. Called once per batch."""
        self._applied_index = index

    def want(self, *, leave_log: bool = False) -> None:
        """Request a snapshot as soon as possible, regardless of the entry count.

        Args:
            leave_log: keep no entries before it for slow followers.
        """
        self._is_requested = True
        self._leaves_log = self._leaves_log or leave_log

    @property
    def is_wanted(self) -> bool:
        """Whether a requested snapshot is not durable yet."""
        return self._is_requested or self._is_taking_requested

    @property
    def is_owed(self) -> bool:
        """Whether a requested snapshot can be taken, and is not durable yet."""
        return self._is_taking_requested or (
            self._is_requested and self._applied_index > self._index and not self.is_held
        )

    def hold(self) -> int:
        """Begin no snapshot until `release`, for a repair. Returns the index of the last begun."""
        self.is_held = True
        return self._index if self._sealed is None else self._sealed.last_index

    def release(self) -> None:
        self.is_held = False

    def _is_due(self) -> bool:
        if self._sealed is not None or self._writing or self.is_held:
            return False
        count = self._applied_index - self._index
        return count > (0 if self._is_requested else self._options.snapshot_count)

    def sealing(self, index: int, term: int, cluster: Cluster) -> None:
        """Capture a due snapshot's metadata as the batch that covers `index` is sealed."""
        if self._is_due():
            batch = self._backend.sealed_count + 1
            data, leaves_log = cluster.encode_v2(), self._leaves_log
            self._sealed = _Sealed(batch, index, term, self.conf_state, data, leaves_log)
            self._is_taking_requested = self._is_requested
            self._is_requested = self._leaves_log = False

    def restored(self, snapshot: Snapshot) -> None:
        """Reset after a leader's snapshot has replaced the state."""
        self._is_requested = self._leaves_log = False
        self._sealed, self._is_taking_requested = None, False
        self._needs_purge = True
        self._index = self._applied_index = snapshot.metadata.index
        self.conf_state = snapshot.metadata.conf_state

    def advance(self, node: Node) -> None:
        """Compact the log, and take a due snapshot a step further. Called every commit interval."""
        self._compact(node)
        # A leader's snapshot is valid only once the hard state follows it. Until then, a restart
        # needs the older files.
        if self._needs_purge and not node.snapshots_in_flight():
            self._needs_purge = False
            node.disk.submit(WalJob(self._purge, lambda: None))
        sealed = self._sealed
        if self._is_due():
            # It may have become due after the last entry's batch was sealed: start another.
            self._backend.put(META, CONSISTENT_INDEX, encode_u64(self._applied_index))
        if sealed is None or self._backend.settled_count < sealed.batch:
            return
        if node.snapshots_in_flight():
            return  # an older snapshot must not follow a leader's in the WAL; see `restored`
        self._sealed = None
        assert sealed.last_index > self._index, (sealed.last_index, self._index)
        self._writing = True
        self._index = sealed.last_index
        self._log.info("triggering snapshot", snapshot_index=sealed.last_index)
        # A WAL snapshot record is only valid up to the commit index in the WAL.
        node.flush_state()
        metadata = SnapshotMetadata(sealed.conf_state, sealed.last_index, sealed.term)
        snapshot = Snapshot(sealed.data, metadata)
        node.disk.submit(WalJob(lambda: self._write(snapshot), lambda: self._written(sealed, node)))

    def _write(self, snapshot: Snapshot) -> None:
        """Save the snapshot and purge old files. Runs on the WAL thread."""
        metadata = snapshot.metadata
        self._files.save(snapshot)
        self._wal.save_snapshot(WalSnapshot(metadata.index, metadata.term, metadata.conf_state))
        self._wal.release_to(metadata.index)
        self._purge()

    def _purge(self) -> None:
        self._wal.purge(self._options.max_wals)
        self._files.purge(self._options.max_snapshots)

    def _written(self, sealed: _Sealed, node: Node) -> None:
        self._writing = self._is_taking_requested = False
        if node.is_stopped():
            return  # the storage may lack the snapshot's last entries, and nothing reads it again
        if sealed.last_index <= self._storage.snapshot().metadata.index:
            return  # a leader's snapshot arrived meanwhile
        self._storage.create_snapshot(sealed.last_index, sealed.conf_state, sealed.data)
        self._log.info("saved snapshot to disk", snapshot_index=sealed.last_index)
        kept = 0 if sealed.leaves_log else self._options.snapshot_catchup_entries
        self._compact_index = max(self._compact_index, sealed.last_index - kept)
        self._compact(node)

    def _compact(self, node: Node) -> None:
        """Compact the in-memory Raft log, as far as followers that catch up allow."""
        if node.has_unsent_snapshot():
            return  # its transfer does not retain the log yet
        storage = self._storage
        index = self._retention.limit(self._compact_index)
        if index >= storage.first_index():
            storage.compact(index)
            self._log.info("compacted Raft logs", compact_index=index)
        if self._trims and self._sealed is None and not self._writing:
            self._trim(node)

    def _trim(self, node: Node) -> None:
        """Compact the in-memory Raft log between two snapshots."""
        storage = self._storage
        # Stay below the applied index: an on-disk snapshot may be taken there, and must be newer.
        # The storage has only the durable entries, and applied ones may not be among them.
        snapshot_index = min(self._applied_index - 1, node.stable_index())
        index = min(snapshot_index, self._applied_index - self._options.snapshot_catchup_entries)
        if node.is_leader():  # else a slow follower would be sent one snapshot after another
            oldest = max(index - LAG_ENTRIES_MAX, storage.first_index() - 1)
            index = min([index, *(match for match in node.matched().values() if match >= oldest)])
        index = self._retention.limit(index)
        if index - storage.first_index() < TRIM_ENTRIES:
            return
        if snapshot_index > storage.snapshot().metadata.index:
            storage.create_snapshot(snapshot_index, self.conf_state, None)  # no data: never saved
        storage.compact(index)
