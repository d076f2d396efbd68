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

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvorum.cluster.members import Cluster
from kvorum.logs.logger import Logger
from kvorum.proto.raftpb import ConfState, Snapshot, SnapshotMetadata
from kvorum.proto.versions import Version
from kvorum.server.bootstrap import OpenedMember
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.wal_thread import WalJob
from kvorum.wal import WalSnapshot

TRIMMED_SINCE: Final = Version(3, 6)
"""Since this version `--snapshot-count` concerns only the disk. Source: etcd (memorySnapshotCount).
"""
TRIM_ENTRIES: Final = 1_000
"""The fewest entries that are trimmed at once."""


class _Sealed(NamedTuple):
    batch: int
    """The backend batch that must be durable first; see `Backend.settled_count`."""
    last_index: int
    term: int
    conf_state: ConfState
    data: bytes
    leaves_log: bool


class SnapshotTrigger:
    """Decides when to take a Raft snapshot, and takes it. Called on the event loop.

    Args:
        retains_raft_log: returns whether a member that is catching up needs the Raft log
            uncompacted.
    """

    def __init__(
        self,
        options: ServerOptions,
        opened: OpenedMember,
        *,
        retains_raft_log: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._options = options
        self._index = opened.snapshot_index
        """The index of the newest snapshot. It never decreases."""
        self._files = opened.snapshot_files
        self._wal = opened.wal
        self._storage = opened.storage
        self._backend = opened.backend
        self._log = log
        self._retains_raft_log = retains_raft_log
        self._applied_index = 0
        self._trims = options.version >= TRIMMED_SINCE and options.snapshot_count > TRIM_ENTRIES
        self._wanted = False
        self._leaves_log = False
        self._sealed: _Sealed | None = None
        self._writing = False
        self.conf_state = opened.storage.initial_state()[1]
        """The applied configuration."""

    def applied(self, index: int) -> None:
        """Record the applied index and request a snapshot if one is due. Called once per batch."""
        # A sealed snapshot resets the count to its own index, but only once it is durable.
        if self._sealed is None and index - self._index > self._options.snapshot_count:
            self._wanted = True
        self._applied_index = index

    def _trim(self, node: Node) -> None:
        """Compact the in-memory Raft log between two snapshots."""
        storage, index = self._storage, self._applied_index
        keep_from = index - self._options.snapshot_catchup_entries
        if node.is_leader():  # else a slow follower would be sent one snapshot after another
            keep_from = min([keep_from, *node.matched().values()])
        if keep_from - storage.first_index() < TRIM_ENTRIES or self._retains_raft_log():
            return
        # Stay below `index`: an on-disk snapshot may be taken there and must be the newer one.
        if index - 1 > storage.snapshot().metadata.index:
            storage.create_snapshot(index - 1, self.conf_state, None)
        storage.compact(keep_from)

    def want(self, *, leave_log: bool = False) -> None:
        """Request a snapshot as soon as possible, regardless of the entry count.

        Args:
            leave_log: keep no entries before it for slow followers.
        """
        self._wanted = True
        self._leaves_log = self._leaves_log or leave_log

    def sealing(self, index: int, term: int, cluster: Cluster) -> None:
        """Capture a requested snapshot's metadata as the batch that covers `index` is sealed."""
        if self._wanted and self._sealed is None and not self._writing and term:
            self._wanted = False
            self._backend.flush_batch()
            batch = self._backend.sealed_count + 1
            data, leaves_log = cluster.encode_v2(), self._leaves_log
            self._sealed = _Sealed(batch, index, term, self.conf_state, data, leaves_log)

    def restored(self, snapshot: Snapshot) -> None:
        """Reset after a leader's snapshot has replaced the state."""
        self._wanted = False
        self._sealed = None
        self._index = snapshot.metadata.index
        self.conf_state = snapshot.metadata.conf_state

    def advance(self, node: Node) -> None:
        """Write the sealed snapshot once its batch is durable. Called every commit interval."""
        sealed = self._sealed
        if self._trims and sealed is None and not self._writing:
            self._trim(node)
        if sealed is None or self._backend.settled_count < sealed.batch:
            return
        self._sealed = None
        if node.snapshots_in_flight():
            return  # an older snapshot must not follow a leader's in the WAL
        assert sealed.last_index >= self._index, (sealed.last_index, self._index)
        self._writing = True
        self._index = sealed.last_index
        self._log.info("triggering snapshot", snapshot_index=sealed.last_index)
        # A WAL snapshot record is only valid up to the commit index in the WAL.
        node.flush_state()
        metadata = SnapshotMetadata(sealed.conf_state, sealed.last_index, sealed.term)
        snapshot = Snapshot(sealed.data, metadata)
        node.disk.submit(WalJob(lambda: self._write(snapshot), lambda: self._written(sealed)))

    def _write(self, snapshot: Snapshot) -> None:
        """Save the snapshot and purge old files. Runs on the WAL thread."""
        metadata = snapshot.metadata
        self._files.save(snapshot)
        self._wal.save_snapshot(WalSnapshot(metadata.index, metadata.term, metadata.conf_state))
        self._wal.release_to(metadata.index)
        self._wal.purge(self._options.max_wals)
        self._files.purge(self._options.max_snapshots)

    def _written(self, sealed: _Sealed) -> None:
        self._writing = False
        if sealed.last_index <= self._storage.snapshot().metadata.index:
            return  # a leader's snapshot arrived meanwhile
        self._storage.create_snapshot(sealed.last_index, sealed.conf_state, sealed.data)
        self._log.info("saved snapshot to disk", snapshot_index=sealed.last_index)
        kept = 0 if sealed.leaves_log else self._options.snapshot_catchup_entries
        keep_from = sealed.last_index - kept
        if keep_from > self._storage.first_index() and not self._retains_raft_log():
            self._storage.compact(keep_from)
            self._leaves_log = self._leaves_log and not sealed.leaves_log
            self._log.info("compacted Raft logs", compact_index=keep_from)


__all__: Final = ["SnapshotTrigger"]
