"""Builds the key index from the backend's rows, at startup and for a leader's snapshot.

Startup loads the saved index, if it is valid, and replays the later rows (`open_index`). A leader's
snapshot is indexed in steps while the member serves (`read_index`).

Source: docs/facts/disk.md, "Revisions".
"""

import heapq
from bisect import bisect
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from sortedcontainers import SortedList

from kvorum.files.durable import discard
from kvorum.logs.logger import Logger
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.lost_rows import mark_lost_rows
from kvorum.mvcc.packed import CHUNK_KEYS_MAX, Chunk
from kvorum.mvcc.record import CREATE_AT, MARK_AT, is_alive
from kvorum.mvcc.revision import (
    NEVER_COMPACTED,
    check_row,
    first_row,
    is_tombstone,
    main_of,
)
from kvorum.mvcc.row_indexer import RowIndexer
from kvorum.mvcc.saved_index import MARK_BYTES, UnfitIndexError, read_saved
from kvorum.mvcc.version_compat import Rules
from kvorum.runtime.clock import monotonic_s
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import FINISHED_COMPACT_REV, KEY, META, SCHEDULED_COMPACT_REV
from kvorum.storage.files import DatabaseFile, Row

PROGRESS_S = 5.0
CHUNK_BYTES = 256 * 1024
"""Rows that are indexed while they are still in the CPU cache."""
STEP_ROWS = 500
STEP_KEYS = 4096
"""Step sizes that take about 2 ms."""


@dataclass(slots=True)
class StoredIndex:
    """A store's in-memory state, as recovered from a database."""

    index: KeyIndex
    leases: dict[bytes, int]
    revision: int
    """The highest main revision; 0 without rows."""
    finished: int
    """The revision of the last finished compaction, or `NEVER_COMPACTED`."""
    scheduled: int
    """The revision of the last scheduled compaction. It is pending if above `finished`."""
    removed: Sequence[bytes] = ()
    """Rows that the pending compaction must still delete, already dropped from the index."""
    saved: int = 0
    """The revision of the saved index."""
    made_up_rows: int = 0
    """Rows added or deleted since the index was saved."""


def compact_revisions(get: Callable[[bytes], bytes | None]) -> tuple[int, int]:
    """Return the finished and the scheduled compact revision. `get` reads the bucket `meta`."""
    finished, scheduled = (get(name) for name in (FINISHED_COMPACT_REV, SCHEDULED_COMPACT_REV))
    return (
        NEVER_COMPACTED if finished is None else main_of(finished),
        NEVER_COMPACTED if scheduled is None else main_of(scheduled),
    )


def open_index(backend: Backend, rules: Rules, path: Path, log: Logger) -> StoredIndex:
    """Load the saved index at `path` and replay later rows, or else index all rows.

    Raises:
        CorruptionError: the bucket has an invalid row.
    """
    try:
        return _load_and_catch_up(backend, rules, path)
    except UnfitIndexError as error:
        discard(path)
        rows = backend.count(KEY)
        if rows:
            log.info("building the key index from all revisions", reason=str(error), rows=rows)
    return build_index(backend, log)


def _load_and_catch_up(backend: Backend, rules: Rules, path: Path) -> StoredIndex:
    """Load the saved index and bring it up to date with the backend."""
    # The stamp lists the marks of the saved indexes that fit this database; see `saved_index`.
    stamp = backend.stamp or b""
    marks = {stamp[at : at + MARK_BYTES] for at in range(0, len(stamp), MARK_BYTES)}
    saved = read_saved(path, marks, keeps_tombstone=rules.keep_tombstone_at_compact)
    index, head = saved.index, saved.head
    finished, scheduled = compact_revisions(lambda name: backend.get(META, name))
    compacted = max(finished, scheduled)
    if compacted > head.revision:
        # A key deleted after the save may have left no trace.
        raise UnfitIndexError("the saved index is older than the last compaction")
    row_count, revision = saved.rows, head.revision
    for later_rows in backend.scan(KEY, first_row(revision + 1)):
        _replay(index, saved.leases, later_rows)
        row_count, revision = row_count + len(later_rows), main_of(later_rows[-1][0])
    removed: list[bytes] = []
    if compacted > head.finished:
        for dropped in index.sweep(compacted, keeps_tombstone=rules.keep_tombstone_at_compact):
            removed += dropped
    index.key_counts.forget(compacted)
    made_up_rows = row_count - saved.rows + len(removed)
    row_count -= len(removed)
    # The database may still have any number of the rows that an unfinished compaction drops.
    pending = removed if scheduled > finished else []
    # Only this index knows the rows of a lost write. A new one would serve their keys' old values.
    has_lost_rows = backend.count(KEY) < row_count and sum(mark_lost_rows(index, backend)) > 0
    if not (has_lost_rows or row_count <= backend.count(KEY) <= row_count + len(pending)):
        raise UnfitIndexError(f"the saved index implies {row_count} rows, unlike the database")
    return StoredIndex(
        index,
        saved.leases,
        revision,
        finished,
        scheduled,
        removed=pending,
        saved=head.revision,
        made_up_rows=made_up_rows,
    )


def _replay(index: KeyIndex, leases: dict[bytes, int], rows: Sequence[Row]) -> None:
    for row, stored in rows:
        check_row(row)
        kv = parse(stored)
        key, lease = kv.key, kv.lease
        if not is_tombstone(row):
            index.put(key, row, main_of(row))
        elif index.count(key, end=None):
            index.delete([key], (row,), main_of(row))
        else:
            raise UnfitIndexError("a later delete names a key that the saved index lacks")
        if lease:
            leases[key] = lease
        elif leases:
            leases.pop(key, None)


def build_index(backend: Backend, log: Logger | None = None) -> StoredIndex:
    """Index every row, and log progress if that is slow.

    Raises:
        CorruptionError: the bucket has an invalid row.
    """
    finished, scheduled = compact_revisions(lambda name: backend.get(META, name))
    index, leases = KeyIndex(), dict[bytes, int]()
    restorer = Restorer(index, leases, max(finished, scheduled))
    rows = backend.scan(KEY, chunk_bytes=CHUNK_BYTES)
    revision = restorer.run(rows if log is None else _log_progress(rows, backend.count(KEY), log))
    for _ in pack(index):
        pass
    return StoredIndex(index, leases, revision, finished, scheduled)


def _log_progress(chunks: Iterable[list[Row]], total: int, log: Logger) -> Iterator[list[Row]]:
    done, logged_s = 0, monotonic_s()
    for rows in chunks:
        yield rows
        done += len(rows)
        if monotonic_s() - logged_s >= PROGRESS_S:
            logged_s = monotonic_s()
            log.info("building the key index", rows_done=done, rows=total)


def read_index(database: DatabaseFile) -> Generator[None, None, StoredIndex]:
    """Index a database that is not in use yet, in steps of about 2 ms.

    A thread would be worse: if it is descheduled while holding the GIL, it blocks everything. The
    longest step with 1.5 million keys takes 0.08 s, when a dict resizes.

    Raises:
        CorruptionError: the bucket has an invalid row.
    """
    compacted = max(compact_revisions(lambda name: database.get(META.name, name)))
    restorer = Restorer(KeyIndex(), {}, compacted)
    for rows in database.rows(KEY.name):
        for at in range(0, len(rows), STEP_ROWS):
            restorer.add(rows[at : at + STEP_ROWS])
            yield
    return (yield from finish_index(restorer, database))


def finish_index(restorer: Restorer, database: DatabaseFile) -> Generator[None, None, StoredIndex]:
    """Sort and pack an index that has all rows of `database`, in steps."""
    finished, scheduled = compact_revisions(lambda name: database.get(META.name, name))
    index = restorer.index
    index.key_counts.forget(max(finished, scheduled))
    revision = yield from restorer.sort()
    yield from pack(index)
    return StoredIndex(index, restorer.leases, revision, finished, scheduled)


def pack(index: KeyIndex) -> Iterator[None]:
    """Move a new index's records into the compact form of `packed`, in steps, if it has many."""
    records = index.records
    if len(records) <= index.loose_max:
        return
    ordered = heapq.merge(index.live, index.dead)
    while keys := list(islice(ordered, CHUNK_KEYS_MAX)):
        index.packed.append(Chunk.of(keys, map(records.pop, keys)))
        yield
    records.clear()  # frees the table


def _ordered(keys: list[bytes]) -> Generator[None, None, SortedList[bytes]]:
    """Sort `keys` in steps. Building the whole list at once would block for 0.1 µs a key."""
    # Sample sort: buckets of about STEP_KEYS, bounded by a sample with 16 keys per bucket.
    sample = sorted(islice(keys, 0, None, STEP_KEYS // 16))
    yield
    bounds = sample[16::16]
    parts: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
    for at in range(0, len(keys), STEP_KEYS):
        for key in keys[at : at + STEP_KEYS]:
            parts[bisect(bounds, key)].append(key)
        yield
    ordered: SortedList[bytes] = SortedList()
    for part in parts:
        part.sort()
        for key in part:
            ordered.add(key)
        yield
    return ordered


def free_incrementally(index: KeyIndex) -> None:
    """Free an unused index incrementally, on any thread.

    Freeing it at once would hold the GIL for 0.2 s per million keys.
    """
    index.live, index.dead = SortedList(), SortedList()
    index.histories.clear()
    while index.packed.chunks:
        index.packed.pop()
    records = index.records
    while records:
        for key in list(islice(records, 1000)):
            del records[key]


class Restorer:
    """Adds all rows to an index, and records each key's lease."""

    __slots__ = ("_rows", "index", "leases")

    def __init__(self, index: KeyIndex, leases: dict[bytes, int], compact_revision: int) -> None:
        self.index = index
        self.leases = leases
        self._rows = RowIndexer(index, leases, compact_revision)

    def add(self, rows: list[Row]) -> None:
        """Add the next rows. Call `sort` after the last."""
        self._rows.add(rows)

    def run(self, chunks: Iterable[list[Row]]) -> int:
        """Add every row. Returns the highest main revision, or 0.

        Raises:
            CorruptionError: a row is invalid.
        """
        index = self.index
        for rows in chunks:
            self.add(rows)
        # Sorting all keys at the end costs a fifth of adding them one by one.
        records = index.records
        # `is_alive`, inlined.
        live = [key for key, record in records.items() if record[MARK_AT:CREATE_AT] != b"t"]
        index.live = SortedList(live)
        if len(live) < len(records):
            index.dead = SortedList(
                [key for key, record in records.items() if not is_alive(record)]
            )
        return self._rows.revision

    def sort(self) -> Generator[None, None, int]:
        """Sort the existing and the deleted keys in steps. Returns the highest revision, or 0."""
        index = self.index
        live: list[bytes] = []
        dead: list[bytes] = []
        records = iter(index.records.items())
        for _ in range(0, len(index.records), STEP_KEYS):
            for key, record in islice(records, STEP_KEYS):
                (live if is_alive(record) else dead).append(key)
            yield
        index.live = yield from _ordered(live)
        index.dead = yield from _ordered(dead)
        return self._rows.revision
