"""Receives and installs a leader's snapshot.

A follower that is too far behind gets the whole database, and serves its old state meanwhile. The
slow parts come first: a process converts the file to LMDB in the member's own layout, and the key
index is built in steps, during the download if the file needs no conversion (`indexing`). The swap
then takes one event loop iteration.

Crash safety needs this order:

    1. the new database is durable, as `member/snap/<index>.snap.db`          (`take`)
    2. its metadata, the `.snap` file and the WAL's record are durable        (`save`)
    3. the new database replaces `member/snap/db`                             (`restore`)

After a crash between 2 and 3, the next start finds a snapshot newer than the database and does step
3 (`server.bootstrap`). It deletes files of step 1 that never reached step 2.

Source: docs/facts/peer.md, "Sending a snapshot"; docs/facts/disk.md, "Storage versions".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from kvorum.cluster import v2store
from kvorum.cluster.members import Cluster
from kvorum.cluster.store import MembershipStore
from kvorum.datadir.stored_state import encode_conf_state
from kvorum.durable import discard, fsync_directory, fsync_file
from kvorum.errors import CorruptionError
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.restore import StoredIndex, read_index
from kvorum.proto.raftpb import Snapshot
from kvorum.server.scheduling.time_budget import Background, next_turn
from kvorum.server.snapshots.indexing import DownloadIndexer, free_in_background, run_steps
from kvorum.server.workers.pool import DatabaseWorkers
from kvorum.storage import Backend
from kvorum.storage.buckets import (
    CONF_STATE,
    CONSISTENT_INDEX,
    KEY,
    LOGOUT_PREFIX,
    MARKS,
    META,
    STORAGE_VERSION,
    TERM,
    encode_u64,
)
from kvorum.storage.environment import lock_table
from kvorum.storage.lmdb_file import LmdbFile, is_lmdb
from kvorum.storage.lmdb_pages import MAGIC, MAGIC_OFFSET
from kvorum.wal import SnapshotFiles, Wal, WalSnapshot

TEMPORARY_PREFIX: Final = "tmp"
"""The prefix of a download in progress. Source: docs/facts/disk.md, "Data directory"."""
_CONVERSION_WORKER: Final = "kvorum.server.workers.conversion"
_HEX_16: Final = "[0-9a-f]" * 16


def received_database(directory: Path, index: int) -> Path:
    """Return the path of a received database that is not installed yet.

    Source: docs/facts/disk.md, "Data directory".
    """
    return directory / f"{index:016x}.snap.db"


def complete_database(database: Path, snapshot: Snapshot) -> None:
    """Write the snapshot's metadata into a received database.

    It comes before the installation, so a crash leaves one of the two databases complete.

    Raises:
        CorruptionError: the database or the snapshot is corrupt.
    """
    with Backend.open(database, lock_wait_s=0) as received:
        _complete(received, snapshot)
    lock_table(database).unlink(missing_ok=True)


def _complete(received: Backend, snapshot: Snapshot) -> None:
    """Add the metadata that only the Raft snapshot has.

    A stock member's database may be stale: before 3.6 its member rows are not kept current, and its
    configuration may predate a restore.
    """
    metadata = snapshot.metadata
    received.put(META, CONF_STATE, encode_conf_state(metadata.conf_state))
    received.put(META, CONSISTENT_INDEX, encode_u64(metadata.index))
    received.put(META, TERM, encode_u64(metadata.term))
    for mark, _ in received.range(MARKS, b"", None):  # they vouch for the sender's saved index
        if not mark.startswith(LOGOUT_PREFIX):
            received.delete(MARKS, mark)
    if received.get(META, STORAGE_VERSION) is None and snapshot.data is not None:
        Cluster(0, MembershipStore(received)).replace_with(v2store.decode(snapshot.data))


def remove_partial(directory: Path) -> None:
    """Delete partial downloads, and the LMDB lock files of received databases, at startup."""
    for pattern in ("*.snap.db.tmp", "*.snap.db-lock", f"{TEMPORARY_PREFIX}*"):
        for path in directory.glob(pattern):
            discard(path)


def remove_received(directory: Path) -> None:
    """Delete the downloads that were not installed, at startup."""
    for path in directory.glob("*.snap.db"):
        discard(path)


def remove_unfinished(directory: Path, newest_index: int) -> None:
    """Delete the Raft snapshots newer than the last valid one, at startup.

    A crash came before the WAL recorded them as committed. Later WAL records could make one valid,
    although its database is gone. So a power loss must not bring it back.
    """
    for path in directory.glob(f"{_HEX_16}-{_HEX_16}.snap"):
        if int(path.stem[17:], 16) > newest_index:
            path.unlink()
            fsync_directory(directory)


def _layout_of(received: Path) -> int | None:
    """Return the layout of an LMDB file, or None for any other."""
    with received.open("rb") as file:
        if not is_lmdb(file.read(MAGIC_OFFSET + len(MAGIC))):
            return None
    with LmdbFile.open(received) as database:
        return database.layout


Replaced = Callable[[Path, Snapshot, StoredIndex | None], KeyIndex]
"""Installs a database, given its snapshot and, if built, its key index. Returns the old index."""


class SnapshotInstaller:
    """Converts, persists and installs a leader's snapshots.

    Args:
        directory: `member/snap`.
        replaced: replaces the member's database and reloads the state. Called on the loop.
        layout: that of the member's database. It stays, so that its release can be rolled back.
    """

    def __init__(
        self,
        directory: Path,
        files: SnapshotFiles,
        wal: Wal,
        replaced: Replaced,
        *,
        workers: DatabaseWorkers,
        layout: int,
    ) -> None:
        self.layout = layout
        self.directory = directory
        self._files = files
        self._wal = wal
        self._replaced = replaced
        self._workers = workers
        self._indexes: dict[int, StoredIndex] = {}
        """The key indexes of converted databases that are not installed yet."""
        self._downloads: dict[Path, DownloadIndexer] = {}

    @contextmanager
    def indexing(self, received: Path) -> Iterator[None]:
        """Index an LMDB file while it is downloaded. `take` it before the block ends."""
        with closing(DownloadIndexer(received, self.layout)) as self._downloads[received]:
            try:
                yield
            finally:
                del self._downloads[received]

    async def take(self, received: Path, index: int) -> None:
        """Verify and fsync a downloaded database, convert it to LMDB, and build its key index.

        Raises:
            StatusError: it is corrupt or cannot be saved.
            CorruptionError: it has invalid rows.
            StoppedError: the member is stopping.
        """
        target = received_database(self.directory, index)
        # Unique by PID: a killed member's worker briefly outlives it, and deletes its output.
        work = self.directory / f"{index:016x}.{os.getpid()}.snap.db.tmp"
        work.unlink(missing_ok=True)
        try:
            if _layout_of(received) == self.layout:
                work = received
            else:
                await self._workers.run_beside(_CONVERSION_WORKER, received, work, str(self.layout))
            synced = asyncio.get_running_loop().run_in_executor(None, fsync_file, work)
            try:
                stored = await self._read(work)
            finally:
                await synced
            os.replace(work, target)
            await asyncio.to_thread(fsync_directory, self.directory)
            self._indexes[index] = stored
        except CorruptionError:
            discard(received)
            raise
        finally:
            work.unlink(missing_ok=True)

    async def _read(self, path: Path) -> StoredIndex:
        """Build the key index. This reads, and so validates, every page that is in use."""
        with LmdbFile.open(path) as database:
            for name in sorted({*database.bucket_names(), MARKS.name} - {KEY.name}):
                for _ in database.rows(name):
                    await next_turn(Background.SNAPSHOT)
            indexer = self._downloads.get(path)
            stored = None if indexer is None else await indexer.result(database)
            return stored or await run_steps(read_index(database))

    def forget_unused(self, needed: Collection[int]) -> None:
        """Delete all received databases, except those at the indexes that Raft still needs."""
        for index in self._indexes.keys() - set(needed):
            free_in_background(self._indexes.pop(index).index)
        kept = [received_database(self.directory, index) for index in needed]
        for path in self.directory.glob("*.snap.db"):
            if path not in kept:
                discard(path)

    def save(self, snapshot: Snapshot) -> None:
        """Persist the snapshot and its WAL record. Runs on the WAL thread."""
        metadata = snapshot.metadata
        complete_database(received_database(self.directory, metadata.index), snapshot)
        self._files.save(snapshot)
        self._wal.save_snapshot(WalSnapshot(metadata.index, metadata.term, metadata.conf_state))
        self._wal.release_to(metadata.index)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the state with the snapshot."""
        index = snapshot.metadata.index
        database = received_database(self.directory, index)
        free_in_background(self._replaced(database, snapshot, self._indexes.pop(index, None)))
