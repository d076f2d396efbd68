"""Reads and validates the records of a WAL.

Source: docs/facts/disk.md, "WAL replay".
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from mmap import ACCESS_READ, mmap
from pathlib import Path
from typing import Final

from kvorum.errors import CorruptionError, DecodeError
from kvorum.proto.raftpb import Entry, EntryType, HardState
from kvorum.wal import torn_write
from kvorum.wal.batch_decoder import RUN_BYTES, Run, read_run
from kvorum.wal.records import (
    CRC,
    ENTRY,
    LENGTH,
    LENGTH_BYTES,
    METADATA,
    SNAPSHOT,
    STATE,
    WalSnapshot,
    extend_crc,
    frame_sizes,
    parse_record,
    read_canonical,
)
from kvorum.wal.segments import Segment, all_segments, list_segments, segments_from, written_bytes

ADVICE: Final = (
    "the WAL is corrupt and cannot be repaired without losing entries: remove this member from the"
    " cluster and add it again with an empty data directory, or restore a snapshot"
)
UNEXPECTED_EOF: Final = "unexpected EOF"
METADATA_BYTES_MAX: Final = 1024

READS_MAX: Final = 10

# Called with each record's type and data; raises DecodeError to reject it.
Take = Callable[[int, bytes], None]
# Called with records that `batch_decoder` decoded at once. Returns False to get them one by one.
TakeRun = Callable[[Run], bool]


@dataclass(frozen=True, slots=True)
class WalEnd:
    """The end of a WAL: the position after its last valid record.

    `torn` describes a torn write after it, which may be truncated; None if there is none. `flushed`
    is the offset up to which an fsync is known to have succeeded, because a later batch follows. (A
    batch is entries and optionally a state; one with entries is fsynced before the next is
    written.)
    """

    segment: Segment
    offset: int
    crc: int
    torn: str | None
    flushed: int


@dataclass(slots=True)
class WalContents:
    """The contents of a WAL after a snapshot.

    `entries` follow `start` without gaps; for a repeated index the last write wins. `repaired` is
    the backup of the last segment, if a torn write was truncated.
    """

    start: WalSnapshot
    metadata: bytes = b""
    hard_state: HardState = field(default_factory=HardState)
    entries: list[Entry] = field(default_factory=list)
    repaired: Path | None = None

    @property
    def last_index(self) -> int:
        """The index of the newest entry, or else of the snapshot."""
        return self.entries[-1].index if self.entries else self.start.index


class ContentsCollector:
    """Builds `WalContents` from records."""

    __slots__ = (
        "_index_base",
        "_metadata",
        "_replaced_at",
        "_snapshot_found",
        "_start_term",
        "contents",
        "state",
        "written_index",
    )

    def __init__(self, start: WalSnapshot) -> None:
        self.contents = WalContents(start)
        self.written_index = start.index  # of the last entry in file order
        self.state: bytes | None = None
        self._index_base = start.index + 1
        self._metadata: bytes | None = None
        self._replaced_at = 0  # a later snapshot that contradicts the entry at its index
        self._snapshot_found = False
        self._start_term = 0  # of the entry at `start`, as written so far

    def take(self, kind: int, data: bytes) -> None:
        if kind == ENTRY:
            entry = Entry.decode(data)
            entries = self.contents.entries
            place = entry.index - self._index_base
            if place == len(entries):
                entries.append(entry)
            elif place > len(entries):
                raise DecodeError(
                    f"wal: slice bounds out of range: entry {entry.index} follows"
                    f" {self.contents.last_index}"
                )
            else:
                # A new leader overwrote the uncommitted entries from here on, even if this entry
                # itself is covered by the snapshot.
                del entries[max(place, 0) :]
                if entry.index <= self._replaced_at:
                    self._replaced_at = 0
                if place >= 0:
                    entries.append(entry)
                else:
                    self._start_term = entry.term if place == -1 else 0  # -1 is `start` itself
            self.written_index = entry.index
        elif kind == STATE:
            self.contents.hard_state = HardState.decode(data)
            self.state = data
        elif kind == METADATA:
            self._take_metadata(data)
        elif kind == SNAPSHOT:
            self._take_snapshot(WalSnapshot.decode(data))
        elif kind != CRC:
            raise DecodeError(f"unexpected block type {kind}")

    def take_run(self, run: Run) -> bool:
        """Take a run that the snapshot covers or that continues the log, else return False."""
        last, collected = run.encoded_entries[-1], self.contents.entries
        if Entry.decode(last).index < self._index_base:
            self.take(ENTRY, last)  # it overwrites those of the others that the snapshot lacks
        elif (entries := run.entries()) and entries[0].index == self._index_base + len(collected):
            collected += entries
            self.written_index = entries[-1].index
        else:
            return False
        if run.last_state is not None:
            self.take(STATE, run.last_state)
        return True

    def _take_metadata(self, data: bytes) -> None:
        if self._metadata is not None and self._metadata != data:
            raise DecodeError("wal: conflicting metadata found")
        self._metadata = self.contents.metadata = data

    def _take_snapshot(self, snapshot: WalSnapshot) -> None:
        start = self.contents.start
        if snapshot.index == start.index:
            if snapshot.term != start.term:
                raise DecodeError(
                    f"wal: snapshot mismatch: index {start.index} has term {snapshot.term} in the"
                    f" WAL and term {start.term} in the snapshot"
                )
            self._snapshot_found = True
            if self._start_term != start.term:
                # A leader's snapshot, not taken from this WAL: it replaces the entries so far.
                self.contents.entries.clear()
                self._replaced_at = 0
        elif start.index < snapshot.index <= self.contents.last_index:
            entry = self.contents.entries[snapshot.index - self._index_base]
            if entry.term != snapshot.term:
                self._replaced_at = snapshot.index
        self.written_index = max(self.written_index, snapshot.index)

    def check(self, directory: Path) -> None:
        """Raise CorruptionError if a required record is missing."""
        contents = self.contents
        if self._metadata is None:
            raise CorruptionError(directory, None, "the WAL has no metadata record", ADVICE)
        if not self._snapshot_found:
            start = contents.start
            reason = f"wal: snapshot not found (index {start.index}, term {start.term})"
            raise CorruptionError(directory, None, reason, ADVICE)
        if 0 < self._replaced_at <= contents.hard_state.commit:
            # Its entries would pass for committed, although a leader's snapshot has replaced them.
            reason = f"the snapshot file at index {self._replaced_at} is missing or corrupt"
            raise CorruptionError(directory, None, reason, ADVICE)
        if contents.hard_state.commit > contents.last_index:
            reason = (
                f"the WAL ends at entry {contents.last_index}, but entries up to"
                f" {contents.hard_state.commit} are known to be committed"
            )
            raise CorruptionError(directory, None, reason, ADVICE)


class _OutlineCollector:
    """Feeds a `ContentsCollector`, and replaces its normal entries with one placeholder per term.

    It needs only the term of each entry, and the index of the last.
    """

    __slots__ = ("_placeholder", "collector")

    def __init__(self, start: WalSnapshot) -> None:
        self.collector = ContentsCollector(start)
        self._placeholder = Entry()

    def take(self, kind: int, data: bytes) -> None:
        self.collector.take(kind, data)
        self._replace_before_last(1)

    def take_run(self, run: Run) -> bool:
        is_taken = self.collector.take_run(run)
        self._replace_before_last(len(run.encoded_entries))
        return is_taken

    def _replace_before_last(self, count: int) -> None:
        """Replace the normal ones among the `count` entries before the last, to free their data.

        A placeholder has no index, so the last entry stays as it is until another follows it.
        """
        entries = self.collector.contents.entries
        last = len(entries) - 1
        for place in range(max(last - count, 0), last):
            entry = entries[place]
            if entry.type == EntryType.NORMAL:
                if entry.term != self._placeholder.term:
                    self._placeholder = Entry(term=entry.term)
                entries[place] = self._placeholder


class _SnapshotCollector:
    """Collects only the snapshot records."""

    __slots__ = ("commit", "snapshots")

    def __init__(self) -> None:
        self.snapshots: list[WalSnapshot] = []
        self.commit = 0

    def take(self, kind: int, data: bytes) -> None:
        if kind == SNAPSHOT:
            self.snapshots.append(WalSnapshot.decode(data))
        elif kind == STATE:
            self.commit = HardState.decode(data).commit


def read_wal(directory: Path, start: WalSnapshot) -> WalContents:
    """Read the WAL from `start`, without modifying or locking it.

    A torn write at the end is ignored. If the WAL is in use, the newest records may be missing.

    Raises:
        CorruptionError: the WAL is corrupt, or lacks `start`.
    """
    return _confirmed(lambda: read_to_end(directory, start)[0].contents)  # of the collector


def read_wal_outline(directory: Path, start: WalSnapshot) -> WalContents:
    """Like `read_wal`, but keep only the configuration changes and the last entry.

    Any other entry has just its term, and takes eight bytes of memory.
    """
    return _confirmed(lambda: _read_outline(directory, start))


def _read_outline(directory: Path, start: WalSnapshot) -> WalContents:
    outline = _OutlineCollector(start)
    read_segments(segments_from(directory, start.index, ADVICE), outline.take, outline.take_run)
    outline.collector.check(directory)
    return outline.collector.contents


def read_metadata(directory: Path) -> bytes:
    """Return the metadata from the head of the last segment, even of a WAL that is in use.

    Raises:
        DecodeError: there is none.
    """
    segments = list_segments(directory)
    if not segments:
        raise DecodeError("the WAL has no segment")
    record = b""
    with segments[-1].path.open("rb") as file:
        for _ in range(2):  # the first record is a checksum
            frame = file.read(LENGTH_BYTES)
            if len(frame) < LENGTH_BYTES:
                raise DecodeError(UNEXPECTED_EOF)
            length, padding = frame_sizes(LENGTH.unpack(frame)[0])
            record = file.read(min(length + padding, METADATA_BYTES_MAX))[:length]
    return parse_record(record)[2]  # its data, after its type and CRC


def _confirmed[T](read: Callable[[], T]) -> T:
    """Call `read`, and believe its CorruptionError only if the next call has the same.

    To a reader, records that a running member appends meanwhile look like records after the end.
    """
    previous = ""
    for _ in range(READS_MAX - 1):
        try:
            return read()
        except CorruptionError as error:
            if str(error) == previous:
                raise
            previous = str(error)
    return read()


Reading = tuple[ContentsCollector, WalEnd]
"""A WAL's contents, and the state that a writer needs to append to it."""


def read_to_end(directory: Path, start: WalSnapshot) -> Reading:
    """Read the WAL from `start`, for `Wal.open`."""
    collector = ContentsCollector(start)
    segments = segments_from(directory, start.index, ADVICE)
    end = read_segments(segments, collector.take, collector.take_run)
    collector.check(directory)
    return collector, end


def valid_snapshot_entries(directory: Path, *, from_index: int | None = None) -> list[WalSnapshot]:
    """Return the WAL's snapshot records at or below the commit index, oldest first.

    A `.snap` file without such a record must not be loaded: its entry may never have been
    committed, or the WAL after it may be missing.

    Args:
        directory: the WAL directory.
        from_index: skip segments that cannot have a snapshot at or above this index, which saves
            0.7 s each. None reads all.

    Raises:
        CorruptionError: the WAL is corrupt.
    """
    return _confirmed(lambda: _read_snapshot_entries(directory, from_index))


def _read_snapshot_entries(directory: Path, from_index: int | None) -> list[WalSnapshot]:
    collector = _SnapshotCollector()
    segments = all_segments(directory, ADVICE)
    if from_index is not None:
        segments = segments_from(directory, max(from_index, segments[0].first_index), ADVICE)
    read_segments(segments, collector.take)
    return [record for record in collector.snapshots if record.index <= collector.commit]


def read_segments(
    segments: Sequence[Segment], take: Take, take_run: TakeRun | None = None
) -> WalEnd:
    """Pass every record of `segments` to `take`, or in runs to `take_run`.

    Raises:
        CorruptionError: a record is corrupt, or `take` rejected it.
    """
    crc = 0
    for segment in segments:
        is_last = segment is segments[-1]
        with mapped(segment.path) as data:
            end = _read_segment(segment, data, crc, take, take_run, is_last=is_last)
            crc = end.crc
    return end


@contextmanager
def mapped(path: Path) -> Iterator[torn_write.Data]:
    """Memory-map a segment up to its last written block."""
    with path.open("rb") as file:
        size = written_bytes(file.fileno())
        if size == 0:
            yield b""  # an empty file cannot be mapped
            return
        with mmap(file.fileno(), size, access=ACCESS_READ) as data:
            yield data


def _read_segment(
    segment: Segment,
    data: torn_write.Data,
    crc: int,
    take: Take,
    take_run: TakeRun | None,
    *,
    is_last: bool,
) -> WalEnd:
    """Pass on the records of a segment and return its end.

    It is one flat loop because it runs for every record: 2.2 µs each with `take`.
    """
    size, offset, torn = len(data), 0, None
    flushed = entries_end = 0
    runs_from = RUN_BYTES  # a segment starts with other record types
    try:
        while size - offset >= LENGTH_BYTES:
            if offset >= runs_from and take_run is not None:
                run = read_run(data, offset, crc)
                if run is not None and take_run(run):
                    # If no batch ends within the run, the rule for a single entry applies (below).
                    flushed = run.flushed or (flushed if offset == entries_end else entries_end)
                    offset, crc, entries_end = run.end, run.crc, run.entries_end
                    runs_from = offset + 1  # the next record may be the one that has ended the run
                    continue
                runs_from = offset + RUN_BYTES
            (field,) = LENGTH.unpack_from(data, offset)
            if field == 0:
                break
            start = offset + LENGTH_BYTES
            length, padding = frame_sizes(field)
            stop = start + length + padding
            if stop > size:
                torn = UNEXPECTED_EOF
                break
            record = data[start : start + length]
            parsed = read_canonical(record, crc) or _read_closely(record, crc)
            if isinstance(parsed, str):
                torn = parsed
                break
            kind, body, crc = parsed
            if offset == 0 and kind != CRC:
                raise DecodeError("the segment does not start with a CRC record")
            take(kind, body)
            if kind == ENTRY:
                if offset != entries_end:  # a new batch, so the one before it was fsynced
                    flushed = entries_end
                entries_end = stop
            offset = stop
    except DecodeError as error:
        raise CorruptionError(segment.path, offset, str(error), ADVICE) from error
    reason, torn = _classify_end(data, offset, torn, is_last=is_last)
    if reason is not None:
        raise CorruptionError(segment.path, offset, reason, ADVICE)
    return WalEnd(segment, offset, crc, torn, flushed)


def _read_closely(record: bytes, crc: int) -> tuple[int, bytes, int] | str:
    """Return a record's type, data and running CRC, or an error message."""
    try:
        kind, stored, body = parse_record(record)
    except DecodeError as error:
        return f"the record cannot be read ({error})"
    if kind == CRC:
        # 0: this is the first segment read.
        return (kind, body, stored) if crc in {0, stored} else "wal: crc mismatch"
    if extend_crc(crc, body) != stored:
        return "wal: crc mismatch"
    return kind, body, stored


def _classify_end(
    data: torn_write.Data, offset: int, torn: str | None, *, is_last: bool
) -> tuple[str | None, str | None]:
    """Classify what follows the last readable record, given the error there in `torn`, if any.

    Returns why it is corrupt, or None; and, for a WAL that is not, its torn write, or None.
    """
    left = len(data) - offset
    if torn is None and 0 < left < LENGTH_BYTES:
        torn = UNEXPECTED_EOF
    if not is_last:
        return torn, None
    if offset == 0:
        return torn or "the segment has no records", None
    if left < LENGTH_BYTES:
        return None, torn
    if torn is not None:
        return torn_write.damage_of_record(data, offset, torn), torn
    damage = torn_write.damage_of_end(data, offset)
    if damage is None and torn_write.first_written(data, offset) is not None:
        torn = "sectors before the last ones were not written"
    return damage, torn
