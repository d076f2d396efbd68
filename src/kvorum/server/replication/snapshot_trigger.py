"""Raft snapshots: what allows the front of the log to be thrown away.

A snapshot at index I says: everything up to I is in the database. It holds the membership only, for
readers of older versions; keys stay in `member/snap/db`. The order that a crash at any point must
find:

    1. the database's transaction with consistent index I is committed and on the disk
    2. the `.snap` file is written and on the disk
    3. the log's record of it is written and on the disk
    4. segments of the log that only hold entries before I are let go of

1 is the committer's work, in its ordinary round: what the snapshot must say is noted when the batch
is sealed (`sealing`), and used once that batch is down (`go_on`). 2 to 4 run on the log's thread,
between appends, which wait for them: a flush of the database there would hold all writes up.

Source: docs/facts/disk.md, "Reading the log" and "Raft snapshots".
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
from kvorum.server.replication.wal_thread import DiskJob
from kvorum.wal import WalSnapshot

TRIMMED_SINCE: Final = Version(3, 6)
"""From here on `--snapshot-count` is about the disk alone. Source: etcd (memorySnapshotCount)."""
SPARE_ENTRIES: Final = 10_000
"""Stay in memory beyond `--snapshot-catchup-entries`: what the default count leaves at most."""
TRIM_ENTRIES: Final = 1_000
"""So many go at a time."""


class _Sealed(NamedTuple):
    batch: int
    """The batch of the database that it waits for; see `Backend.settled_count`."""
    last_index: int
    term: int
    conf_state: ConfState
    data: bytes
    leaves_log: bool


class Snapshotter:
    """Decides when to snapshot, and does it. Called on the loop's thread.

    Args:
        holds_log: whether another member is being brought up and needs the log as it is.
    """

    def __init__(
        self,
        options: ServerOptions,
        opened: OpenedMember,
        *,
        holds_log: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._options = options
        self._index = opened.snapshot_index
        """Of the newest snapshot. It never falls: the log in front of it is gone."""
        self._files = opened.snapshot_files
        self._wal = opened.wal
        self._storage = opened.storage
        self._backend = opened.backend
        self._log = log
        self._holds_log = holds_log
        self._applied_index = 0
        self._trims = options.version >= TRIMMED_SINCE and options.snapshot_count > SPARE_ENTRIES
        self._wanted = False
        self._leaves_log = False
        self._sealed: _Sealed | None = None
        self._writing = False
        self.conf_state = opened.storage.initial_state()[1]
        """The configuration that has been applied."""

    def applied(self, index: int) -> None:
        """The member has applied the log up to `index`. Called once for each batch."""
        # One that is sealed counts from its own index on, and not before it is down.
        if self._sealed is None and index - self._index > self._options.snapshot_count:
            self._wanted = True
        self._applied_index = index

    def _trim(self, node: Node) -> None:
        """Forget old entries in memory, between two snapshots."""
        storage, index = self._storage, self._applied_index
        keep_from = index - self._options.snapshot_catchup_entries - SPARE_ENTRIES
        if node.leads():  # or a slow member would be sent the database again and again
            keep_from = min([keep_from, *node.matched().values()])
        if keep_from - storage.first_index() < TRIM_ENTRIES or self._holds_log():
            return
        # Below `index`: the snapshot for the disk may come there, and must be the newer one.
        if index - 1 > storage.snapshot().metadata.index:
            storage.create_snapshot(index - 1, self.conf_state, None)
        storage.compact(keep_from)

    def want(self, *, leave_log: bool = False) -> None:
        """Make one as soon as can be, whatever the count of entries.

        Args:
            leave_log: keep nothing of the log before it for members that are behind.
        """
        self._wanted = True
        self._leaves_log = self._leaves_log or leave_log

    def sealing(self, index: int, term: int, cluster: Cluster) -> None:
        """A batch of the database that covers `index` is being sealed."""
        if self._wanted and self._sealed is None and not self._writing and term:
            self._wanted = False
            self._backend.flush_batch()
            batch = self._backend.sealed_count + 1
            data, leaves_log = cluster.encode_v2(), self._leaves_log
            self._sealed = _Sealed(batch, index, term, self.conf_state, data, leaves_log)

    def restored(self, snapshot: Snapshot) -> None:
        """A leader's snapshot has taken the place of the state."""
        self._wanted = False
        self._sealed = None
        self._index = snapshot.metadata.index
        self.conf_state = snapshot.metadata.conf_state

    def go_on(self, node: Node) -> None:
        """Take the next step, if its time has come. Called every round of the committer."""
        sealed = self._sealed
        if self._trims and sealed is None and not self._writing:
            self._trim(node)
        if sealed is None or self._backend.settled_count < sealed.batch:
            return
        self._sealed = None
        if node.snapshots_under_way():
            return  # a leader's: an older snapshot must not come into the log behind it
        assert sealed.last_index >= self._index, (sealed.last_index, self._index)
        self._writing = True
        self._index = sealed.last_index
        self._log.info("triggering snapshot", snapshot_index=sealed.last_index)
        # The log's record of a snapshot counts only up to the commit index that the log knows.
        node.flush_state()
        metadata = SnapshotMetadata(sealed.conf_state, sealed.last_index, sealed.term)
        snapshot = Snapshot(sealed.data, metadata)
        node.disk.submit(DiskJob(lambda: self._write(snapshot), lambda: self._written(sealed)))

    def _write(self, snapshot: Snapshot) -> None:
        """On the log's thread."""
        metadata = snapshot.metadata
        self._files.save(snapshot)
        self._wal.save_snapshot(WalSnapshot(metadata.index, metadata.term, metadata.conf_state))
        self._wal.release_to(metadata.index)
        self._wal.purge(self._options.max_wals)
        self._files.purge(self._options.max_snapshots)

    def _written(self, sealed: _Sealed) -> None:
        self._writing = False
        if sealed.last_index <= self._storage.snapshot().metadata.index:
            return  # a leader's has come meanwhile
        self._storage.create_snapshot(sealed.last_index, sealed.conf_state, sealed.data)
        self._log.info("saved snapshot to disk", snapshot_index=sealed.last_index)
        kept = 0 if sealed.leaves_log else self._options.snapshot_catchup_entries
        keep_from = sealed.last_index - kept
        if keep_from > self._storage.first_index() and not self._holds_log():
            self._storage.compact(keep_from)
            self._leaves_log = self._leaves_log and not sealed.leaves_log
            self._log.info("compacted Raft logs", compact_index=keep_from)


__all__: Final = ["Snapshotter"]
