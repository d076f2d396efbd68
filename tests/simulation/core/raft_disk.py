"""The disk of a simulated member: its log and raft snapshots, and what a crash leaves of them.

What the core reads is kept in memory, as a member keeps it. The disk is the list of everything that
was written, in its order; a crash leaves any part of it that begins at the front and has all that
was synced. A member that starts again reads that through the log's own reader, by the rules of
`server.bootstrap`.
"""

from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

from kvorum.proto.raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from kvorum.raft import NO_LIMIT, MemoryStorage
from kvorum.wal import WalContents, WalSnapshot
from kvorum.wal.reader import ContentsCollector
from kvorum.wal.records import ENTRY, METADATA, SNAPSHOT, STATE
from tests.simulation.checks.raft_checks import Stored

Record = tuple[int, bytes]


class KilledError(Exception):
    """The member was killed while it waited for its disk."""


@dataclass
class Write:
    """The contents of one atomic write."""

    state: HardState | None
    entries: list[Entry]
    snapshot: Snapshot | None


class LiveStorage(MemoryStorage):
    """Returns a snapshot of the applied state for sending, as a server does.

    An old one would be refused by a member that was added after it. The founders begin with a
    snapshot, not with an empty log: whoever joins must not miss the configuration that they had.
    """

    def __init__(self, start: Snapshot | None) -> None:
        super().__init__()
        self.applied = SnapshotMetadata()
        if start is not None:
            self.apply_snapshot(start)

    def snapshot(self) -> Snapshot:
        newest = super().snapshot()
        if self.applied.index <= newest.metadata.index:
            return newest
        return Snapshot(b"", replace(self.applied))

    @property
    def stored_snapshot(self) -> Snapshot:
        return super().snapshot()


class Disk:
    """See the module.

    Attributes:
        visible: what the core reads.
        durable: the least that a crash leaves.
        kills: the next sync kills the member.
    """

    def __init__(self, start: Snapshot | None, rng: Random) -> None:
        self._rng = rng
        head = [(METADATA, b""), (SNAPSHOT, WalSnapshot().encode())]
        self._written: list[Record | Snapshot] = [*head]
        self._synced = len(head)
        self.kills = False
        self._snapshot_index = 0
        """Of the last snapshot that this process has taken."""
        self.visible = LiveStorage(start)
        if start is not None:
            self._write_state(HardState(commit=start.metadata.index))
            self._write_snapshot(start)
        self.durable = Stored.of(self.visible)

    def write(self, write: Write, *, sync: bool) -> None:
        """Persist a write, starting with a leader's snapshot.

        Raises:
            KilledError
        """
        if write.snapshot is not None:
            self._write_snapshot(write.snapshot)
        self._written += [(ENTRY, entry.encode()) for entry in write.entries]
        if write.state is not None:
            self._write_state(write.state)
        if sync or write.snapshot is not None:
            # A snapshot counts when the log says that it is committed: that must be durable, too.
            self._sync()
        if write.state is not None:
            self.visible.set_hard_state(replace(write.state))
        if write.snapshot is not None:
            self.visible.apply_snapshot(write.snapshot)
        self.visible.append(write.entries)
        if self._synced == len(self._written):
            self.durable = Stored.of(self.visible)

    def compact(self, index: int, state: ConfState, keep: int) -> None:
        """Snapshot the state machine, and drop what is more than `keep` entries behind it.

        Raises:
            KilledError
        """
        storage = self.visible
        self._snapshot_index = index
        self._write_state(storage.initial_state()[0])
        metadata = SnapshotMetadata(state, index, storage.term(index))
        self._write_snapshot(Snapshot(b"", metadata))
        storage.create_snapshot(index, state, b"")
        if index - keep >= storage.first_index():
            storage.compact(index - keep)

    def _write_state(self, state: HardState) -> None:
        # A server queues a snapshot's record behind the pending writes. Here it overtakes them, so
        # their older commit index must not make it invalid.
        state = replace(state, commit=max(state.commit, self._snapshot_index))
        self._written.append((STATE, state.encode()))

    def _write_snapshot(self, snapshot: Snapshot) -> None:
        metadata = snapshot.metadata
        place = WalSnapshot(metadata.index, metadata.term, metadata.conf_state)
        self._written += [snapshot, (SNAPSHOT, place.encode())]
        self._sync()

    def _sync(self) -> None:
        if self.kills:
            raise KilledError
        self._synced = len(self._written)

    def crash(self) -> None:
        """Drop some of the unsynced data, and recover from the rest."""
        self.kills, self._snapshot_index = False, 0
        whole = self._synced == len(self._written)
        del self._written[self._rng.randint(self._synced, len(self._written)) :]
        found = self._read()
        self._synced = len(self._written)
        if whole:
            assert _log(found) == _log(self.visible), "a restart changes the log"
        self.visible, self.durable = found, Stored.of(found)

    def _read(self) -> LiveStorage:
        records = [one for one in self._written if not isinstance(one, Snapshot)]
        snapshot = self._newest_snapshot(records)
        start = WalSnapshot()
        if snapshot is not None:
            start = WalSnapshot(snapshot.metadata.index, snapshot.metadata.term)
        collector = ContentsCollector(start)
        for record in records:
            collector.take(*record)
        collector.check(Path("simulated"))
        return _storage(snapshot, collector.contents)

    def _newest_snapshot(self, records: list[Record]) -> Snapshot | None:
        """The one to start from; newer ones, of which the log does not say enough, are removed."""
        states = [data for kind, data in records if kind == STATE]
        commit = HardState.decode(states[-1]).commit if states else 0
        known = [WalSnapshot.decode(data) for kind, data in records if kind == SNAPSHOT]
        places = {(one.index, one.term) for one in known if one.index <= commit}
        newest = None
        for one in self._written:
            if isinstance(one, Snapshot) and (one.metadata.index, one.metadata.term) in places:
                newest = one
        self._written = [*records] if newest is None else [newest, *records]
        return newest


def _storage(snapshot: Snapshot | None, contents: WalContents) -> LiveStorage:
    storage = LiveStorage(snapshot)
    storage.append(contents.entries)
    storage.set_hard_state(contents.hard_state)
    return storage


def _log(storage: LiveStorage) -> list[Entry]:
    """Return the entries after the newest snapshot."""
    first = max(storage.first_index(), storage.stored_snapshot.metadata.index + 1)
    return storage.entries(first, storage.last_index() + 1, NO_LIMIT)
