"""Compaction: deletes superseded revisions from the backend, in steps.

A compaction at revision C keeps each key's newest revision up to C and all later ones; of a key
that was deleted at C, only the later ones. It first computes the compaction hash, if that is
enabled. Then it sweeps the key index, which knows every row to delete, so the file is not scanned.

Reads and writes continue between steps. A key's rows are deleted oldest first, so the database is
valid after a crash at any point, and a restart simply begins again.

A commit copies each page that it changes, and the file grows by those copies. In key order nearly
every delete would hit another page, so all rows are collected first and deleted in revision order.
Each page is then copied once.

Source: docs/facts/disk.md, "Compaction".
"""

from collections.abc import Callable, Iterable
from time import monotonic, time_ns
from typing import TYPE_CHECKING, Final

from kvorum.errors import CorruptionError
from kvorum.mvcc import pins
from kvorum.mvcc.revision import row_key
from kvorum.mvcc.row_queue import RowQueue
from kvorum.storage.buckets import FINISHED_COMPACT_REV, KEY, META

if TYPE_CHECKING:
    from kvorum.mvcc.compaction_hash import CompactionHash, CompactionHashing
    from kvorum.mvcc.store import Store

STEP_ROWS: Final = 1000
"""Rows deleted per step: 1 to 2 ms. Source: etcd --experimental-compaction-batch-limit."""
STEP_SWEEPS: Final = 6
"""The most batches of the index that a step sweeps."""


class Compaction:
    """One compaction. `on_done`, if set, is called when its last row is deleted.

    Attributes:
        made: its compaction hash; None if it computes none, or has not finished it.
        took_s: its duration, once it is done.
    """

    __slots__ = (
        "_blocked_s",
        "_dropped",
        "_hashing",
        "_started_s",
        "_store",
        "_sweep",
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
        """Start a compaction at `revision`.

        `known` are rows to delete that the index has dropped already; `hashing` is then None.
        """
        self._store = store
        self._dropped = RowQueue()
        """The rows that the index has dropped, and the backend still has."""
        self._dropped.add(known)
        keeps = store.rules.keep_tombstone_at_compact
        self._sweep = store.index.sweep(revision, keeps_tombstone=keeps)
        self._started_s = monotonic()
        self._blocked_s = self._started_s if store.pins.has_before(revision) else None
        """Since when pins have blocked it, also while an earlier compaction ran."""
        self._hashing = hashing
        self.revision = revision
        self.done = False
        self.rows_removed = 0
        self.made: CompactionHash | None = None
        self.took_s = 0.0
        self.on_done: Callable[[], None] | None = None

    @property
    def is_hashing(self) -> bool:
        return self._hashing is not None

    @property
    def has_dropped(self) -> bool:
        """Whether the backend still has rows that the index has dropped."""
        return not self._dropped.is_empty

    def step(self, rows_max: int | None = None) -> bool:
        """Hash, sweep or delete a batch. Returns False if there is nothing to do right now.

        Compactions run in request order. Their deletes wait for readers of older revisions (see
        `pins`). Later reads need none of these rows, so they cannot starve a compaction.

        The deletes also wait for a defragmentation, as in stock. It would replay them onto its
        copy, which then starts with thin pages, and they would fill the batch in its last round.
        """
        store = self._store
        if self.done or (self._hashing is None and self._is_blocked()):
            return False
        assert store.compactions[0] is self
        step_s = monotonic()
        rows_max = rows_max or STEP_ROWS
        if not self._hash_more() or self._is_blocked():
            store.counters.compaction_pauses_ms.observe((monotonic() - step_s) * 1000)
            return self.is_hashing
        is_swept = self._drop_more(rows_max)
        has_deleted = is_swept and self.delete_dropped(rows_max)
        counters, now_s = store.counters, monotonic()
        counters.compaction_pauses_ms.observe((now_s - step_s) * 1000)
        if has_deleted or not is_swept:
            return True
        # Nothing is left to sweep or to delete, so the compaction is finished.
        self.took_s = now_s - self._started_s
        counters.compaction_totals_ms.observe(self.took_s * 1000)
        counters.compacted_unix_s = time_ns() / 1e9
        store.backend.put(META, FINISHED_COMPACT_REV, row_key(self.revision))
        store.compactions.popleft()
        self._end()
        if store.on_compacted is not None:
            store.on_compacted(self)
        return bool(store.compactions)

    def delete_dropped(self, rows_max: int = STEP_ROWS) -> bool:
        """Delete rows that the index has dropped. Returns False if the two agree already."""
        rows, backend = self._dropped.take(rows_max), self._store.backend
        for row in rows:
            backend.delete(KEY, row)
        self.rows_removed += len(rows)
        self._store.counters.rows_compacted += len(rows)
        return bool(rows)

    def _is_blocked(self) -> bool:
        """Return whether to wait for a defragmentation or pins. Revokes pins that take too long."""
        if self._store.backend.is_rewriting:
            return True
        if self._store.pins.has_before(self.revision):
            if self._blocked_s is None:
                self._blocked_s = monotonic()
            if monotonic() - self._blocked_s < pins.WAIT_S_MAX:
                return True
            self._store.pins.revoke_before(self.revision)
        self._blocked_s = None
        return False

    def _hash_more(self) -> bool:
        """Hash the next rows. Returns whether the hash is done, so that rows may be deleted."""
        try:
            if self._hashing is not None and (result := self._hashing.step()) is not None:
                self.made, self._hashing = result, None
                self._store.compaction_hashes.add(result)
        except CorruptionError:
            self._hashing = None  # go on without a hash: the deletes may drop the damaged row
        return self._hashing is None

    def _drop_more(self, rows_max: int) -> bool:
        """Drop about a batch of rows from the index. Returns whether the sweep has ended."""
        count = 0
        for _ in range(STEP_SWEEPS):
            rows = next(self._sweep, None)
            if rows is None:
                return True
            self._dropped.add(rows)
            count += len(rows)
            if count >= max(rows_max, STEP_ROWS):
                break
        return False

    def abandon(self) -> None:
        """Abandon the compaction, because a snapshot has replaced the store."""
        self._end()

    def _end(self) -> None:
        self.done = True
        if self.on_done is not None:
            self.on_done()
