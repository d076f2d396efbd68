"""Reads a member's WAL from the durable bytes of its disk, as they grow. It shares no code with it.

Source: docs/facts/disk.md, "WAL records" and "WAL replay".
"""

from collections.abc import Iterator
from typing import NamedTuple

import google_crc32c
from google.protobuf.message import DecodeError

from kvorum.proto import raft_pb2, wal_pb2
from kvorum.proto.raftpb import Entry
from tests.simulation.checks.raft_checks import BOOTSTRAP_TERM, Position, RaftHistory, Stored
from tests.simulation.world.disk import Inode, Listing

METADATA, ENTRY, STATE, CRC, SNAPSHOT = range(1, 6)
LENGTH_BYTES = 8


class Frame(NamedTuple):
    start: int
    stop: int
    record: wal_pb2.Record


class Segment(NamedTuple):
    first_index: int
    inode: Inode


def frames(content: bytes, offset: int = 0, crc: int | None = None) -> Iterator[Frame]:
    """Yield the frames from `offset` that are whole and continue `crc`."""
    while length := int.from_bytes(content[offset : offset + LENGTH_BYTES - 1], "little"):
        start = offset + LENGTH_BYTES
        stop = start + length + -length % 8
        try:
            record = wal_pb2.Record.FromString(bytes(content[start : start + length]))
        except DecodeError:
            return
        crc = record.crc if crc is None else google_crc32c.extend(crc, record.data)
        if stop > len(content) or record.crc != crc:
            return
        yield Frame(offset, stop, record)
        offset = stop


def segments_of(listing: Listing) -> dict[int, Segment]:
    """Return the segments of a directory by their sequence numbers."""
    names = (name for name in listing if name.endswith(".wal"))
    return {int(name[:16], 16): Segment(int(name[17:33], 16), listing[name]) for name in names}


class DurableWal:
    """All that has ever been durable in a member's WAL, purged segments included.

    Attributes:
        stored, commit: the hard state, and the end of the log.
        snapshots: the snapshot records, each with the newest segment that has it.
        base: the last of a leader's snapshots that has replaced the log.
        sequence, offset, crc: the end of the last record.
        state_sequence: the newest segment with a hard state.
        replaced: the first entry of each run that has replaced others.
    """

    def __init__(self, name: str, history: RaftHistory) -> None:
        self.stored, self.commit = Stored(), 0
        self.snapshots: dict[Position, int] = {}
        self.base: Position = (0, 0)
        self.sequence = self.offset = self.crc = self.state_sequence = 0
        self.replaced: list[int] = []
        self.pending: list[Position] = []
        """Snapshot records above the commit index. They do not count yet."""
        self._name, self._history = name, history

    def advance(self, listing: Listing) -> None:
        """Read what is new in the segments of a durable directory."""
        segments = segments_of(listing)
        while self.sequence in segments:
            for frame in frames(segments[self.sequence].inode.durable, self.offset, self.crc):
                self.offset, self.crc = frame.stop, frame.record.crc
                self._take(frame.record)
            if self.sequence + 1 not in segments:
                return
            self.check_successor(segments[self.sequence + 1])
            self.sequence, self.offset = self.sequence + 1, 0

    def check_successor(self, segment: Segment) -> None:
        """A segment may have its name only once it durably continues all that came before."""
        kinds = [one.record.type for one in frames(segment.inode.durable, 0, self.crc)]
        head = [CRC, METADATA, STATE] if self.stored.term else [CRC, METADATA]
        if kinds[: len(head)] != head:
            self._history.fail("WAL cut", f"{self._name} has {segment.inode.name} with {kinds}")

    def _take(self, record: wal_pb2.Record) -> None:
        if record.type == ENTRY:
            found = raft_pb2.Entry.FromString(record.data)
            self._take_entry(Entry(found.Type, found.Term, found.Index, found.Data))
        elif record.type == STATE:
            self._take_state(raft_pb2.HardState.FromString(record.data))
        elif record.type == SNAPSHOT:
            snapshot = wal_pb2.Snapshot.FromString(record.data)
            self.snapshots[snapshot.index, snapshot.term] = self.sequence
            if snapshot.index > self.commit:
                self.pending.append((snapshot.index, snapshot.term))

    def _take_entry(self, entry: Entry) -> None:
        history, last, place = self._history, self.stored.last, (entry.index, entry.term)
        if entry.term == BOOTSTRAP_TERM:
            history.bootstrap(entry)
        if not (history.is_known(place) and history.has(last, history.at(place, entry.index - 1))):
            # After a leader's snapshot too: a crash may keep this entry and lose the next state.
            history.fail("WAL gap", f"{self._name} writes {place} after {last}")
        if entry.index <= self.commit:
            history.fail("truncated commit", f"{self._name} writes {place} below {self.commit}")
        history.check_entries(f"{self._name} writes", place, [entry])
        if entry.index <= last[0]:
            self.replaced.append(entry.index)
        self.stored = self.stored._replace(last=place)

    def _take_state(self, state: raft_pb2.HardState) -> None:
        old, history, last = self.stored, self._history, self.stored.last
        has_changed_vote = state.term == old.term and old.vote not in {0, state.vote}
        if state.term < old.term or state.commit < self.commit or has_changed_vote:
            history.fail("hard state", f"{self._name} writes {state} after {old}, {self.commit}")
        for snapshot in sorted(self.pending):
            if snapshot[0] <= state.commit:
                self.pending.remove(snapshot)
                if not history.has(last, snapshot):
                    last = self.base = snapshot
        history.check_commit(f"the WAL of {self._name}", last, state.commit)
        self.stored, self.commit = Stored(state.term, state.vote, last), state.commit
        self.state_sequence = self.sequence
