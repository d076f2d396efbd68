"""Compaction: deletes superseded revisions from the backend, in steps.

A compaction at revision C keeps each key's newest revision up to C and all later ones; of a key
that was deleted at C, only the later ones. Every row to delete is a tombstone or is superseded by a
later row, and what an earlier compaction at P kept needs no second scan. So it scans the rows from
P to C, and the last row of each key deletes its predecessors: the cost depends on the changes since
P, not on the data size. Reads and writes continue between steps. After a crash each remaining row
still has its successor, so a restart simply begins again.

Stock scans the whole bucket up to C instead, as does a compaction that computes a hash. Both leave
the same rows.

Source: docs/facts/disk.md, "Compaction".
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from time import monotonic, time_ns
from typing import TYPE_CHECKING, Final

from kvorum.mvcc.keyvalue import is_creation, key_of
from kvorum.mvcc.revision import first_row, is_tombstone, row_key
from kvorum.storage.buckets import FINISHED_COMPACT_REV, KEY, META

if TYPE_CHECKING:
    from kvorum.mvcc.compaction_hash import CompactionHash, CompactionHashing
    from kvorum.mvcc.store import Store

STEP_ROWS: Final = 1000
"""Rows deleted per step: 1 to 2 ms. Source: etcd --experimental-compaction-batch-limit."""
READ_ROWS: Final = 1000
"""Rows scanned per step."""
ROW_BYTES: Final = 8192
"""Larger values count as several rows."""
CHUNK_ROWS: Final = 200
"""Rows read at a time: few enough to stay in the CPU cache until they are hashed."""
_END: Final[list[bytes]] = []
_NO_ROWS: Final[list[tuple[bytes, bytes]]] = []


class Compaction:
    """One compaction. `on_done`, if set, is called when its last row is deleted.

    Attributes:
        made: its compaction hash; None if it computes none, or has not finished it.
        took_s: its duration, once it is done.
    """

    __slots__ = (
        "_dropped",
        "_found",
        "_hashing",
        "_rows_read",
        "_started_s",
        "_store",
        "done",
        "made",
        "on_done",
        "revision",
        "rows_removed",
        "took_s",
    )

    def __init__(
        self,
        store: Store,
        revision: int,
        hashing: CompactionHashing | None = None,
        known: Iterable[bytes] = (),
    ) -> None:
        """Start a compaction.

        Args:
            store: the MVCC store.
            revision: the compact revision.
            hashing: computes the compaction hash, if enabled. Not together with `known`.
            known: rows to delete that the index has dropped already.
        """
        self._store = store
        self._dropped = deque(known)
        """Rows that the index has dropped, and the backend still has."""
        self._found = self._find_removed()
        self._rows_read = 0
        """In the current step."""
        self._started_s = monotonic()
        self._hashing = hashing
        self.revision = revision
        self.done = False
        self.rows_removed = 0
        self.made: CompactionHash | None = None
        self.took_s = 0.0
        self.on_done: Callable[[], None] | None = None

    @property
    def is_hashing(self) -> bool:
        """Whether the compaction hash is still being computed."""
        return self._hashing is not None

    def step(self, rows_max: int | None = None) -> bool:
        """Delete a batch of rows. Returns False if there is nothing to do right now.

        Compactions run in request order. They wait for large reads and hashes that pin an older
        revision. Later reads need none of these rows, so they cannot starve a compaction.
        """
        store = self._store
        if self.done or (store.revisions_read and min(store.revisions_read) < self.revision):
            return False
        assert store.compactions[0] is self
        step_s = monotonic()
        rows_max = rows_max or STEP_ROWS
        is_last = self._drop_more(rows_max)
        has_deleted = self.delete_dropped(rows_max)
        counters, now_s = store.counters, monotonic()
        counters.compaction_pauses_ms.observe((now_s - step_s) * 1000)
        if has_deleted or not is_last:
            return True
        self.took_s = now_s - self._started_s
        counters.compaction_totals_ms.observe(self.took_s * 1000)
        counters.compacted_unix_s = time_ns() / 1e9
        store.backend.put(META, FINISHED_COMPACT_REV, row_key(self.revision))
        store.swept_revision = self.revision
        store.compactions.popleft()
        self._end()
        if store.on_compacted is not None:
            store.on_compacted(self)
        return bool(store.compactions)

    def delete_dropped(self, rows_max: int = STEP_ROWS) -> bool:
        """Delete rows that the index has dropped. Returns False if the two agree already."""
        dropped, backend = self._dropped, self._store.backend
        count = min(rows_max, len(dropped))
        for _ in range(count):
            backend.delete(KEY, dropped.popleft())
        self.rows_removed += count
        self._store.counters.rows_compacted += count
        return count > 0

    def _drop_more(self, rows_max: int) -> bool:
        """Drop rows from the index until a batch awaits deletion. Returns whether that was all."""
        self._rows_read = 0
        while len(self._dropped) < rows_max:
            rows = next(self._found, _END)
            if rows is _END or rows is None:
                return rows is _END
            self._dropped += rows
        return False

    def _find_removed(self) -> Iterator[list[bytes] | None]:
        """Drop each key's compacted rows and yield them. None marks the end of a step.

        A row drops only itself and earlier ones, so the hash has seen them all.
        """
        store, last = self._store, first_row(self.revision + 1)
        buried = first_row(self.revision) if store.rules.keep_tombstone_at_compact else last
        index, hashing = store.index, self._hashing
        previous = first_row(store.swept_revision)
        start = previous if hashing is None else b""
        chunks = store.backend.scan(KEY, start, last, chunk_rows=CHUNK_ROWS)
        rows = next(chunks, _NO_ROWS)
        while True:
            # One chunk ahead, so that the hash does not wait for the deletes of the last.
            following = next(chunks, _NO_ROWS)
            size_bytes = sum([len(stored) for _, stored in following])
            self._rows_read += max(len(following), size_bytes // ROW_BYTES)
            if hashing is not None:
                hashing.add(rows)
                if not following:
                    self.made, self._hashing = hashing.result(), None
                    store.compaction_hashes.add(hashing.result())
            for row, stored in rows:
                if row < previous:
                    continue
                key = key_of(stored)
                if row < buried and is_creation(stored, key):
                    continue  # if it has predecessors, their tombstone has dropped them
                record = index.record(key) or b""
                if record == row:
                    continue  # the key's only revision
                if is_tombstone(row) and row < buried:
                    yield index.drop(key, row + b"\0") or [row]  # the index may have dropped it
                elif record.startswith(row) or (
                    record >= last and index.last_before(key, record, last) == row
                ):
                    yield index.drop(key, row)
            if not following:
                return
            rows = following
            if self._rows_read >= READ_ROWS:
                yield None

    def abandon(self) -> None:
        """Abandon the compaction, because a snapshot has replaced the store."""
        self._end()

    def _end(self) -> None:
        self.done = True
        if self.on_done is not None:
            self.on_done()
