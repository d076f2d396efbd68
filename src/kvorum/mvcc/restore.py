"""Building the key index from the rows of the backend: at start, and for a leader's snapshot.

A start takes the saved index, if there is one that fits, and reads the rows behind it
(`open_index`). A leader's snapshot is read while the member serves, in steps (`read_index`).

Source: docs/facts/disk.md, "Revisions".
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from sortedcontainers import SortedList

from kvorum.clock import monotonic_s
from kvorum.logs.logger import Logger
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.keyvalue import key_of, parse
from kvorum.mvcc.record import CREATE_AT, MARK_AT, TOMBSTONE_NUMBERS, first_known, is_alive
from kvorum.mvcc.revision import (
    NEVER_COMPACTED,
    PUT_ROW_BYTES,
    check_row,
    first_row,
    is_tombstone,
    main_of,
)
from kvorum.mvcc.saved_index import UnfitIndexError, read_saved
from kvorum.mvcc.version_compat import Rules
from kvorum.storage import Backend
from kvorum.storage.buckets import FINISHED_COMPACT_REV, KEY, MARKS, META, SCHEDULED_COMPACT_REV
from kvorum.storage.files import DatabaseFile, Row

PROGRESS_S = 5.0
STEP_ROWS = 500
STEP_KEYS = 4096
"""What is done at once where others wait: 2 ms."""


@dataclass(slots=True)
class StoredIndex:
    """What a store keeps in memory of the rows of a database."""

    index: KeyIndex
    leases: dict[bytes, int]
    revision: int
    """The largest main revision; 0: there are no rows."""
    finished: int
    """The revision that was compacted last, or `NEVER_COMPACTED`."""
    scheduled: int
    """The revision that is to be compacted; not above `finished`: that is done."""
    swept: int = 0
    """Up to here compactions have left nothing that should have gone."""
    removed: Sequence[bytes] = ()
    """Rows that the compaction at `scheduled` has still to remove, and the index has forgotten."""
    saved: int = 0
    """Up to here there is a saved index."""
    made_up_rows: int = 0
    """Rows that came, or went, after the index was saved."""


def compact_revisions(get: Callable[[bytes], bytes | None]) -> tuple[int, int]:
    """The revisions of the last compaction that was finished, and scheduled."""
    finished, scheduled = (get(name) for name in (FINISHED_COMPACT_REV, SCHEDULED_COMPACT_REV))
    return (
        NEVER_COMPACTED if finished is None else main_of(finished),
        NEVER_COMPACTED if scheduled is None else main_of(scheduled),
    )


def open_index(backend: Backend, rules: Rules, path: Path, log: Logger) -> StoredIndex:
    """What a member starts from: the saved index at `path` and what came later, or all rows.

    Raises:
        CorruptionError: the bucket holds what cannot be.
    """
    try:
        return _read_behind(backend, rules, path)
    except UnfitIndexError as error:
        path.unlink(missing_ok=True)
        rows = backend.count(KEY)
        if rows:
            log.info("building the index of keys from all revisions", reason=str(error), rows=rows)
    return build_index(backend, log)


def _read_behind(backend: Backend, rules: Rules, path: Path) -> StoredIndex:
    """The saved index, brought up to what the database is now."""
    marks = {mark for mark, _ in backend.range(MARKS, b"", None)}
    saved = read_saved(path, marks, keeps_tombstone=rules.keep_tombstone_at_compact)
    index, head = saved.index, saved.head
    finished, scheduled = compact_revisions(lambda name: backend.get(META, name))
    compacted = max(finished, scheduled)
    if compacted > head.revision:
        # A key may have died behind the saved index, and nothing be left that tells so.
        raise UnfitIndexError("the saved one is older than the last compaction")
    rows, revision = saved.rows, head.revision
    for later in backend.scan(KEY, first_row(revision + 1)):
        _repeat(index, saved.leases, later)
        rows, revision = rows + len(later), main_of(later[-1][0])
    removed: list[bytes] = []
    if compacted > head.finished:
        bound = first_row(compacted + 1)
        keeps = rules.keep_tombstone_at_compact
        removed = index.sweep(bound, first_row(compacted) if keeps else bound)
    index.liveness.forget(compacted)
    made_up_rows = rows - saved.rows + len(removed)
    rows -= len(removed)
    pending = removed if scheduled > finished else []
    if not rows <= backend.count(KEY) <= rows + len(pending):
        raise UnfitIndexError(f"the saved one leads to {rows} rows, and that is not so")
    return StoredIndex(
        index,
        saved.leases,
        revision,
        finished,
        scheduled,
        swept=head.swept,
        removed=pending,
        saved=head.revision,
        made_up_rows=made_up_rows,
    )


def _repeat(index: KeyIndex, leases: dict[bytes, int], rows: Sequence[Row]) -> None:
    """Change an index as the writes did that made some rows."""
    for row, stored in rows:
        check_row(row)
        kv = parse(stored)
        key, lease = kv.key, kv.lease
        if not is_tombstone(row):
            index.put(key, row, main_of(row))
        elif index.count(key, None):
            index.delete([key], (row,), main_of(row))
        else:
            raise UnfitIndexError("a key that the saved one does not have was deleted later")
        if lease:
            leases[key] = lease
        elif leases:
            leases.pop(key, None)


def build_index(backend: Backend, log: Logger | None = None) -> StoredIndex:
    """Read every row, and tell of it in the log where that takes long.

    Raises:
        CorruptionError: the bucket holds what cannot be.
    """
    finished, scheduled = compact_revisions(lambda name: backend.get(META, name))
    index, leases = KeyIndex(), dict[bytes, int]()
    restorer = Restorer(index, leases, max(finished, scheduled))
    rows = backend.scan(KEY)
    revision = restorer.run(rows if log is None else _told(rows, backend.count(KEY), log))
    return StoredIndex(index, leases, revision, finished, scheduled)


def _told(pieces: Iterable[Sequence[Row]], total: int, log: Logger) -> Iterator[Sequence[Row]]:
    done, told_s = 0, monotonic_s()
    for rows in pieces:
        yield rows
        done += len(rows)
        if monotonic_s() - told_s >= PROGRESS_S:
            told_s = monotonic_s()
            log.info("building the index of keys", rows_done=done, rows=total)


def read_index(database: DatabaseFile) -> Generator[None, None, StoredIndex]:
    """Read a database that is not used yet, in steps of some 2 ms, for others to go on in between.

    Not on a thread: whoever is put aside by a busy machine while it has the interpreter holds up
    all others. The longest step with 1.5 million keys takes 0.08 s: a dictionary grows then.

    Raises:
        CorruptionError: the bucket holds what cannot be.
    """
    finished, scheduled = compact_revisions(lambda name: database.get(META.name, name))
    index = KeyIndex()
    leases: dict[bytes, int] = {}
    restorer = Restorer(index, leases, max(finished, scheduled))
    revision = yield from restorer.steps(database.rows(KEY.name))
    return StoredIndex(index, leases, revision, finished, scheduled)


def _ordered(keys: list[bytes]) -> Generator[None, None, SortedList[bytes]]:
    """Sort `keys` in steps. A list of all of them that is made at once takes 0.1 µs a key."""
    # Parts of about STEP_KEYS, bounded by every n-th of a sample that has 16 keys of each.
    sample = sorted(islice(keys, 0, None, STEP_KEYS // 16))
    yield
    bounds = sample[16::16]
    parts: list[list[bytes]] = [[] for _ in range(len(bounds) + 1)]
    for at in range(0, len(keys), STEP_KEYS):
        for key in islice(keys, at, at + STEP_KEYS):
            parts[bisect(bounds, key)].append(key)
        yield
    found: SortedList[bytes] = SortedList()
    for part in parts:
        part.sort()
        for key in part:
            found.add(key)
        yield
    return found


def take_apart(index: KeyIndex) -> None:
    """Let go of an index that nobody uses any more, piece by piece, on any thread.

    Freeing it in one go would hold up all others: 0.2 s for a million keys.
    """
    index.live, index.dead = SortedList(), SortedList()
    index.histories.clear()
    while index.packed.pieces:
        index.packed.pop()
    records = index.records
    while records:
        for key in list(islice(records, 1000)):
            del records[key]


class Restorer:
    """Adds all rows there are to an index, and to the leases of keys.

    Cost: 3 µs a row (CPython 3.11), a quarter of it for reading the rows.
    """

    __slots__ = ("_compact_revision", "_index", "_leases", "_main")

    def __init__(self, index: KeyIndex, leases: dict[bytes, int], compact_revision: int) -> None:
        self._index = index
        self._leases = leases
        self._compact_revision = compact_revision
        self._main = 0

    def run(self, pieces: Iterable[Sequence[Row]]) -> int:
        """Take every row. Returns the largest main revision; 0: there are none.

        Raises:
            CorruptionError: a row is not what a store writes.
        """
        index = self._index
        for rows in pieces:
            self._add(rows)
        # Sorting all keys at the end costs a fifth of adding them one by one.
        records = index.records
        # `is_alive`, without a call for each key.
        live = [key for key, record in records.items() if record[MARK_AT:CREATE_AT] != b"t"]
        index.live = SortedList(live)
        if len(live) < len(records):
            index.dead = SortedList([key for key, one in records.items() if not is_alive(one)])
        return self._main

    def steps(self, pieces: Iterable[Sequence[Row]]) -> Generator[None, None, int]:
        """As `run`, cut into steps."""
        index = self._index
        for rows in pieces:
            for at in range(0, len(rows), STEP_ROWS):
                self._add(rows[at : at + STEP_ROWS])
                yield
        live: list[bytes] = []
        dead: list[bytes] = []
        records = iter(index.records.items())
        for _ in range(0, len(index.records), STEP_KEYS):
            for key, record in islice(records, STEP_KEYS):
                (live if is_alive(record) else dead).append(key)
            yield
        index.live = yield from _ordered(live)
        index.dead = yield from _ordered(dead)
        return self._main

    def _add(self, rows: Sequence[Row]) -> None:
        # One flat loop with what it needs in local names: a start reads every row there is, and
        # each call in here that is not needed costs 25 ms for 400,000 rows.
        index, leases, main = self._index, self._leases, self._main
        records, follow = index.records, index.follow
        main_bytes = main.to_bytes(8, "big")
        for row, stored in rows:
            if row[:8] != main_bytes:
                check_row(row)
                main_bytes, main = row[:8], main_of(row)
            if len(row) != PUT_ROW_BYTES:
                check_row(row)
                self._add_tombstone(row, main, key_of(stored))
                continue
            kv = parse(stored)
            key, lease = kv.key, kv.lease
            record = records.get(key)
            if record is None:
                # The first revision since the last compaction: what came before is in its numbers.
                # The row without a value has none.
                create = kv.create_revision or main
                records[key] = first_known(row, create, kv.version or 1)
                if create == main:
                    self._note_birth(main, key)
            else:
                if not is_alive(record):
                    self._note_birth(main, key)
                follow(key, record, row, main)
            if lease:
                leases[key] = lease
            elif leases:
                leases.pop(key, None)
        self._main = main

    def _note_birth(self, main: int, key: bytes) -> None:
        if main > self._compact_revision:  # nobody can count before
            self._index.liveness.add(main, key, True)

    def _add_tombstone(self, row: bytes, main: int, key: bytes) -> None:
        index = self._index
        record = index.records.get(key)
        if record is None:
            # All that a compaction left of a key; the next one removes it.
            index.records[key] = row + TOMBSTONE_NUMBERS
        else:
            if is_alive(record):
                index.liveness.add(main, key, False)
            index.bury(key, record, row)
        self._leases.pop(key, None)
