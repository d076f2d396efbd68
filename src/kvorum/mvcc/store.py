"""The MVCC store: every revision of every key since the compact revision.

The server applies requests to it (`requests`, `txn`) and serves reads from it. Watchers get its
changes through `on_events`, and read its history. Rows are in the backend's `key` bucket, and their
index is in memory (`index`).

It is synchronous and not thread-safe. Long work (compaction, hashing) runs in steps that the owner
schedules.

Source: docs/facts/disk.md, "Revisions" and "Compaction".
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator, Sequence, Sized
from dataclasses import dataclass, field
from time import monotonic
from typing import Protocol

from kvorum.base.histogram import Histogram, doubling
from kvorum.errors import CompactedError, FutureRevisionError
from kvorum.mvcc.compaction import Compaction
from kvorum.mvcc.compaction_hash import CompactionHashes, CompactionHashing
from kvorum.mvcc.events import Event
from kvorum.mvcc.hashing import HashKV
from kvorum.mvcc.history import HISTORY_CHUNK_ROWS, read_history, read_range_history
from kvorum.mvcc.pins import Pins
from kvorum.mvcc.restore import StoredIndex, build_index, compact_revisions
from kvorum.mvcc.revision import PUT_ROW_BYTES, row_key
from kvorum.mvcc.version_compat import V3_6, Rules
from kvorum.mvcc.work import value_work
from kvorum.mvcc.write import WriteTxn
from kvorum.runtime.clock import let_threads_run
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY, META, SCHEDULED_COMPACT_REV

FIRST_REVISION = 1
"""The revision of an empty store."""


class LeaseAttacher(Protocol):
    """The lessor, as the store uses it. Keys are only attached to existing leases.

    A revoke deletes the lease's keys in a write transaction, which detaches them one by one:
    iterate over a copy.
    """

    def exists(self, lease_id: int) -> bool: ...

    def attach(self, lease_id: int, key: bytes) -> None: ...

    def detach(self, lease_id: int, key: bytes) -> None: ...


COMPACTION_PAUSE_MS = doubling(1.0, 13)
COMPACTION_TOTAL_MS = doubling(100.0, 14)
INDEX_PAUSE_MS = doubling(0.5, 14)
"""Histogram buckets of compaction durations."""


@dataclass(slots=True)
class Counters:
    """A store's metrics since startup."""

    ranges: int = 0
    puts: int = 0
    put_bytes: int = 0
    """Bytes of the keys and values put."""
    deletes: int = 0
    """Delete requests, whether or not they deleted anything."""
    txns: int = 0
    """Transactions of more than one operation."""
    rows_compacted: int = 0
    compacted_unix_s: float = 0
    """When the last compaction finished; 0 if none has."""
    compaction_pauses_ms: Histogram = field(default_factory=lambda: Histogram(COMPACTION_PAUSE_MS))
    """The duration of each step."""
    compaction_totals_ms: Histogram = field(default_factory=lambda: Histogram(COMPACTION_TOTAL_MS))
    compaction_index_pauses_ms: Histogram = field(default_factory=lambda: Histogram(INDEX_PAUSE_MS))
    """The duration of scheduling a compaction."""


OnEvents = Callable[[int, Sequence[Event]], None]


class Store:
    """Every revision of every key since the compact revision.

    Attributes:
        revision: the current main revision.
        compact_revision: older reads are rejected; initially `NEVER_COMPACTED`.
        index: the keys and their revisions.
        leases: the lease of each key that has one.
        on_events: called once per revision, with its events in order.
        watched: the watch groups. While there are none, `on_events` gets revisions without events.
        on_compacted: called with each finished compaction.
        saved_revision: the revision of the saved index, or 0.
        made_up_rows: the rows that startup added to or dropped from the saved index.
        reloads: how often the store was reloaded.
        writer: the open write transaction.
        pins: the revisions that compactions wait for.
        is_damaged: the owner knows that some row is damaged.
        work: the work of all reads so far; see `mvcc.work`.
        counters: metrics. The number of keys is `len(store.index.live)`.
    """

    def __init__(
        self,
        backend: Backend,
        lessor: LeaseAttacher,
        on_events: OnEvents | None = None,
        *,
        rules: Rules = V3_6,
        on_compacted: Callable[[Compaction], None] | None = None,
        stored: StoredIndex | None = None,
    ) -> None:
        """Use the index in `stored`, or else build one from `backend`. Load the lessor first.

        Raises:
            CorruptionError: the bucket has an invalid row.
        """
        self.lessor = lessor
        self.on_events = on_events
        self.watched: Sized = (on_events,)  # not empty, so events are built until it is replaced
        self.on_compacted = on_compacted
        self.reloads = 0
        self.compactions: deque[Compaction] = deque()
        self.rules = rules
        self.writer: WriteTxn | None = None
        self.counters = Counters()
        self.is_damaged = False
        self.work = 0
        self.pins = Pins()
        self.compaction_hashes = CompactionHashes()
        self.reload(backend, stored)

    def reload(self, backend: Backend, stored: StoredIndex | None = None) -> None:
        """Reload the store from `backend`, after a leader's snapshot.

        `stored` is its index, if already built (`restore.read_index`).

        Raises:
            CorruptionError: the bucket has an invalid row.
        """
        assert self.writer is None
        self.backend = backend
        self.reloads += 1
        self.compaction_hashes.clear()
        given_up, self.compactions = self.compactions, deque()
        stored = stored or build_index(backend)
        finished, scheduled = stored.finished, stored.scheduled
        self.compact_revision = max(finished, scheduled)
        self.index = stored.index
        self.leases = stored.leases
        self.revision = max(FIRST_REVISION, stored.revision, self.compact_revision)
        self.saved_revision = stored.saved
        self.made_up_rows = stored.made_up_rows
        for key, lease in self.leases.items():
            if self.lessor.exists(lease):
                self.lessor.attach(lease, key)
        if scheduled > finished:  # resume the compaction that was running
            self.compactions.append(Compaction(self, scheduled, known=stored.removed))
        for compaction in given_up:
            compaction.abandon()

    # Writes.

    def begin(self) -> WriteTxn:
        """Open the write transaction of one Raft entry."""
        assert self.writer is None
        self.writer = writer = WriteTxn(self)
        return writer

    def attach(self, key: bytes, lease: int) -> None:
        """Attach a key to a lease, or with 0 detach it."""
        old = self.leases.get(key, 0)
        if old == lease:
            return
        if old and self.lessor.exists(old):
            self.lessor.detach(old, key)
        if lease:
            self.leases[key] = lease
            self.lessor.attach(lease, key)
        else:
            del self.leases[key]

    # Reads.

    def check_readable(self, revision: int, newest: int) -> None:
        """Reject a revision above `newest` or below the compact revision.

        Raises:
            FutureRevisionError, CompactedError
        """
        if revision > newest:
            raise FutureRevisionError
        if revision < self.compact_revision:
            raise CompactedError

    def is_current(self, revision: int) -> bool:
        """Return whether nothing was written after `revision`, not even by an open transaction."""
        writer = self.writer
        return revision == (self.revision if writer is None else writer.revision)

    def value(self, row: bytes) -> bytes:
        """Return the encoded KeyValue of an indexed row.

        Raises:
            CorruptionError: the row is damaged or missing.
        """
        let_threads_run()  # one transaction may read a large value 100,000 times
        stored = self.backend.get(KEY, row)
        if stored is None:
            raise self.backend.mark_lost(row)
        self.work += value_work(1, len(stored))
        return stored

    def first_values(self, rows: Sequence[bytes], size_max: int) -> list[bytes]:
        """Return the values of the first rows, at least one, until they have `size_max` bytes.

        A slow disk ends it earlier; see `clock.read_deadline_s`.
        """
        values = self.backend.revisions_within(rows, size_max)
        if not values:
            return [self.value(rows[0])]  # reports the missing row
        self.work += value_work(len(values), sum(map(len, values)))
        return values

    def rows_from(
        self, start: bytes, end: bytes, revision: int, count: int
    ) -> tuple[list[bytes], bytes | None]:
        """Return the rows among a range's next `count` keys, and the next start key or None.

        Only an older revision has to visit deleted keys. They count as work here, and the others
        when their values are read.
        """
        index = self.index
        if self.is_current(revision):
            keys = index.live_keys(start, end, count)
            rows = [record[:PUT_ROW_BYTES] for record in index.records_of(keys)]
            return rows, keys[-1] + b"\0" if len(keys) == count else None
        rows, next_start, visited = index.rows_from(start, end, revision, count)
        self.work += visited - len(rows)
        return rows, next_start

    def values(self, rows: Sequence[bytes]) -> list[bytes]:
        """Return the encoded KeyValues of indexed rows."""
        values: list[bytes] = []
        while len(values) < len(rows):
            left = rows[len(values) :]
            if not (more := self.backend.revisions_within(left, sys.maxsize)):
                raise self.backend.mark_lost(left[0])
            values += more
        return values

    def kv_at(self, key: bytes, revision: int) -> bytes | None:
        """Return a key's encoded KeyValue at `revision`, or None if it did not exist.

        Raises:
            CompactedError: `revision` has been compacted.
        """
        if revision < self.compact_revision:
            raise CompactedError
        row = self.index.row_at(key, revision)
        return None if row is None else self.value(row)

    def rows_between(
        self, start: int, end: int, chunk_rows: int = HISTORY_CHUNK_ROWS
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the row keys and stored values of the revisions `[start, end]`, in chunks.

        `end` may be above the current revision.

        Raises:
            CompactedError: `start` is compacted, or a compaction overtakes the iteration.
        """
        if start < self.compact_revision:
            raise CompactedError
        return read_history(self, start, end, chunk_rows)

    def rows_of_range(
        self, key: bytes, end: bytes, start: int, count_max: int, keys_max: int
    ) -> tuple[Iterator[list[tuple[bytes, bytes]]] | None, int]:
        """Find the rows of a watch's keys through the index; see `history.read_range_history`."""
        return read_range_history(self, key, end, start, count_max, keys_max)

    # Compaction.

    def finished_compaction(self) -> int:
        """Return the revision of the last finished compaction, or `NEVER_COMPACTED`."""
        return compact_revisions(lambda name: self.backend.get(META, name))[0]

    def compact(self, revision: int) -> Compaction:
        """Schedule a compaction. Reads before `revision` are rejected from now on.

        `step_compaction` deletes the rows. The scheduled revision is committed no later than the
        first deletes, so `reload` resumes after a crash at any point.

        Raises:
            CompactedError: `revision` is not above the compact revision.
            FutureRevisionError: it is above the current revision.
        """
        if revision <= self.compact_revision:
            raise CompactedError
        if revision > self.revision:
            raise FutureRevisionError
        started_s = monotonic()
        previous, self.compact_revision = self.compact_revision, revision
        self.index.key_counts.forget(revision)
        self.backend.put(META, SCHEDULED_COMPACT_REV, row_key(revision))
        hashing = None
        # Without a live key, HashKV changes while rows are deleted, and a stock leader's periodic
        # check would raise CORRUPT. It skips a member that answers with a compaction hash.
        if self.compaction_hashes.enabled or (self.rules.hash_compactions and not self.index.live):
            hashing = CompactionHashing(self, revision, previous)
        compaction = Compaction(self, revision, hashing)
        self.compactions.append(compaction)
        self.counters.compaction_index_pauses_ms.observe((monotonic() - started_s) * 1000)
        return compaction

    def step_compaction(self, rows_max: int | None = None) -> bool:
        """Step the oldest compaction. Returns False if there is nothing to do right now."""
        if not self.compactions:
            return False
        return self.compactions[0].step(rows_max)

    # Hashes.

    def hash_kv(self, revision: int = 0) -> tuple[int, int, int]:
        """Return the KV hash, compact revision and current revision, without yielding."""
        job = HashKV(self, revision)
        while not job.step():
            pass
        return job.result(), job.compact_revision, job.current_revision
