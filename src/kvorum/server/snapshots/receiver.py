"""Receives and installs a leader's snapshot.

A follower that is too far behind gets the whole database, and serves its old state meanwhile. The
slow parts come first, in steps: the file is validated, and its key index is built. The swap then
takes one event loop iteration.

Crash safety needs this order:

    1. the new database is complete and durable, as `<index>.snap.db`         (`take`)
    2. the `.snap` file and the WAL's record are durable                      (`save`)
    3. the new database replaces `member/snap/db`                             (`restore`)

After a crash between 2 and 3, the next start finds a snapshot newer than the database and does step
3 (`server.bootstrap`). It deletes files of step 1 that never reached step 2.

Source: docs/facts/peer.md, "Sending a snapshot"; docs/facts/disk.md, "Storage versions".
"""

import asyncio
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.base.histogram import Histogram
from kvorum.cluster import v2store
from kvorum.cluster.members import Cluster
from kvorum.cluster.store import MembershipStore
from kvorum.datadir.stored_state import encode_conf_state
from kvorum.errors import CorruptionError
from kvorum.files.durable import discard, fsync_directory
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.restore import StoredIndex, free_incrementally, read_index
from kvorum.proto.raftpb import Snapshot
from kvorum.runtime.clock import monotonic_s
from kvorum.runtime.shutdown import run_to_completion
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.scheduling.steps import run_steps
from kvorum.server.scheduling.time_budget import Background
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import (
    CONF_STATE,
    CONSISTENT_INDEX,
    KEY,
    META,
    STORAGE_VERSION,
    TERM,
    encode_u64,
)
from kvorum.storage.files import check_rows
from kvorum.wal import SnapshotFiles, Wal, WalSnapshot

TEMPORARY_PREFIX: Final = "tmp"
"""The prefix of a download in progress. Source: docs/facts/disk.md, "Data directory"."""
_HEX_16: Final = "[0-9a-f]" * 16


def received_database(directory: Path, index: int) -> Path:
    """Return the path of a received database that is not installed yet.

    Source: docs/facts/disk.md, "Data directory".
    """
    return directory / f"{index:016x}.snap.db"


def complete_database(engine: Engine, snapshot: Snapshot) -> None:
    """Commit the snapshot's metadata to a received database. It blocks.

    It comes before the installation, so a crash leaves one of the two databases complete.

    Raises:
        KvorumError: the database or the snapshot is corrupt, or the commit failed.
    """
    received = Backend(engine)
    try:
        _complete(received, snapshot)
    finally:
        received.detach()


def _complete(received: Backend, snapshot: Snapshot) -> None:
    """Add the metadata that only the Raft snapshot has.

    A stock member's database may be stale: before 3.6 its member rows are not kept current, and its
    configuration may predate a restore.
    """
    metadata = snapshot.metadata
    received.put(META, CONF_STATE, encode_conf_state(metadata.conf_state))
    received.put(META, CONSISTENT_INDEX, encode_u64(metadata.index))
    received.put(META, TERM, encode_u64(metadata.term))
    if received.get(META, STORAGE_VERSION) is None and snapshot.data is not None:  # before 3.6
        Cluster(0, MembershipStore(received)).replace_with(v2store.decode(snapshot.data))
    received.set_stamp(b"")  # no saved key index matches it; see `maintenance.index_saver`


def remove_partial(directory: Path) -> None:
    """Delete partial downloads, at startup."""
    for path in directory.glob(f"{TEMPORARY_PREFIX}*"):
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
        if int(path.stem[17:], 16) > newest_index:  # the name is TERM-INDEX
            path.unlink()
            fsync_directory(directory)


class Received(NamedTuple):
    """A leader's database that is open, indexed and ready to be installed."""

    engine: Engine
    stored: StoredIndex


async def open_received(
    download: Path, snapshot: Snapshot, *, fsync: bool, fsyncs_s: Histogram | None = None
) -> Received:
    """Validate another member's database, build its key index, and make it complete and durable.

    Raises:
        KvorumError: it is invalid.
        OSError: it cannot be saved.
    """

    def complete() -> None:
        engine.prepare()
        complete_database(engine, snapshot)

    engine = Engine(download, fsync=fsync)
    try:
        await run_steps(engine.load(), Background.SNAPSHOT)
        with BoltFile.open(download, lock=False) as database:
            await run_steps(check_rows(database, but=KEY.name), Background.SNAPSHOT)
            stored = await run_steps(read_index(database), Background.SNAPSHOT)
        started_s = monotonic_s()
        await run_to_completion(asyncio.to_thread(complete))
        if fsyncs_s is not None:
            fsyncs_s.observe(monotonic_s() - started_s)
    except CorruptionError as error:
        engine.close()
        advice = "the sender's database is damaged, or the transfer has changed it"
        raise CorruptionError(error.path, error.offset, error.reason, advice) from error
    except BaseException:
        engine.close()
        raise
    return Received(engine, stored)


Replaced = Callable[[Received, Snapshot], KeyIndex]
"""Installs a database, given its snapshot. Returns the old key index."""


def _free_in_background(index: KeyIndex) -> None:
    asyncio.get_running_loop().run_in_executor(None, free_incrementally, index)


class SnapshotInstaller:
    """Validates, persists and installs a leader's snapshots.

    Args:
        directory: `member/snap`.
        replaced: replaces the member's database and reloads the state. Called on the loop.
        fsync: whether the member fsyncs its database.
    """

    def __init__(
        self,
        directory: Path,
        files: SnapshotFiles,
        wal: Wal,
        replaced: Replaced,
        counters: MemberCounters,
        *,
        fsync: bool,
    ) -> None:
        self.directory = directory
        self._files = files
        self._wal = wal
        self._replaced = replaced
        self._counters = counters
        self._fsync = fsync
        self._received: dict[int, Received] = {}
        """The databases that are not installed yet, by the index of their snapshot."""

    async def take(self, download: Path, snapshot: Snapshot) -> None:
        """Validate a downloaded database, build its key index, and store it durably.

        Raises:
            KvorumError: it is invalid.
            OSError: it cannot be saved.
        """
        counters, started_s = self._counters, monotonic_s()
        counters.snapshots_being_applied = 1  # the swap itself is too short for a scrape to see
        try:
            received = await open_received(
                download, snapshot, fsync=self._fsync, fsyncs_s=counters.snap_db_fsync_s
            )
        finally:
            counters.snapshots_being_applied = 0
        index = snapshot.metadata.index
        try:
            path = received_database(self.directory, index)
            await run_to_completion(asyncio.to_thread(received.engine.rename, path))
        except BaseException:
            received.engine.close()
            raise
        self._received[index] = received
        counters.snap_db_save_s.observe(monotonic_s() - started_s)

    def forget_unused(self, needed: Collection[int]) -> None:
        """Delete all received databases, except those at the indexes that Raft still needs."""
        for index in self._received.keys() - set(needed):
            engine, stored = self._received.pop(index)
            engine.close()
            _free_in_background(stored.index)
        kept = [received_database(self.directory, index) for index in needed]
        for path in self.directory.glob("*.snap.db"):
            if path not in kept:
                discard(path)

    def close(self) -> None:
        """Close the databases that were not installed. The next start decides about them."""
        for engine, _ in self._received.values():
            engine.close()

    def save(self, snapshot: Snapshot) -> None:
        """Persist the snapshot and its WAL record. Runs on the WAL thread."""
        metadata = snapshot.metadata
        self._files.save(snapshot)
        self._wal.save_snapshot(WalSnapshot(metadata.index, metadata.term, metadata.conf_state))
        self._wal.release_to(metadata.index)

    def restore(self, snapshot: Snapshot) -> None:
        index = snapshot.metadata.index
        keys = self._replaced(self._received[index], snapshot)
        del self._received[index]
        _free_in_background(keys)
