"""Hash and HashKV, equal to stock etcd's on the same data.

Both are CRC-32C from 0 over the concatenated bucket names, keys and values, without lengths. So
rows can be joined and hashed a chunk at a time.

Source: docs/facts/disk.md, "Hashes"; checked against live 3.5.1 and 3.4.23 members in
`tests/interop/test_stock_hash.py`.
"""

from bisect import bisect_left
from collections.abc import Container, Iterator, Sequence
from itertools import chain

import google_crc32c

from kvorum.errors import CompactedError, FutureRevisionError
from kvorum.mvcc.revision import NEVER_COMPACTED, first_row, is_tombstone, main_of
from kvorum.storage.buckets import BUCKETS, KEY, META
lazy from kvorum.mvcc.store import Store
lazy from kvorum.storage.bbolt import BoltFile

HASH_CHUNK_ROWS = 1000
HASH_CHUNK_BYTES = 512 * 1024
"""Rows and bytes hashed per step of a HashKV: 1 to 2 ms."""

Rows = Sequence[tuple[bytes, bytes]]


def extended(crc: int, rows: Rows) -> int:
    """Return the CRC-32C `crc`, continued over the keys and values of `rows`."""
    return int(google_crc32c.extend(crc, b"".join(chain.from_iterable(rows))))


class HashKV:
    """Computes the KV hash at a revision, in steps.

    It covers the rows up to the revision; of those up to the compact revision, only the ones
    visible at the revision. So a compaction's progress does not matter, and members with the same
    revision and compact revision have the same hash.

    Later compactions wait for it; earlier ones continue. Call `close` to abandon it.
    """

    def __init__(self, store: Store, revision: int = 0) -> None:
        """Start the hash.

        `revision` 0 means the current one. A negative one hashes nothing, as in stock.

        Raises:
            CompactedError, FutureRevisionError
        """
        self._store = store
        self.compact_revision = store.compact_revision
        self.current_revision = store.revision
        if revision > store.revision:
            raise FutureRevisionError
        if revision > 0:
            lowest = store.compact_revision
            if not store.rules.hash_at_compact_revision:
                lowest += 1
            if revision < lowest:
                raise CompactedError
        self.revision = revision or store.revision
        self._reloads = store.reloads
        # Count now: a later compaction makes the index drop the history needed for it.
        self._keeps_any = store.index.count_at(b"", b"", self.revision) > 0  # of all keys
        self._crc = int(google_crc32c.extend(0, KEY.name))
        self._open = True
        self._pin = store.pins.add(self.compact_revision)
        self._start, self._end = b"", first_row(max(self.revision + 1, 0))

    def step(self) -> bool:
        """Hash a batch of rows. Returns True when done. After a CorruptionError it tries again."""
        assert self._open
        store = self._store
        for rows in store.backend.scan(
            KEY, self._start, self._end, chunk_rows=HASH_CHUNK_ROWS, chunk_bytes=HASH_CHUNK_BYTES
        ):
            kept = covered(
                store, rows, self.compact_revision, self.revision, keeps_any=self._keeps_any
            )
            self._crc, self._start = extended(self._crc, kept), rows[-1][0] + b"\0"
            return False
        self.close()
        return True

    @property
    def is_settled(self) -> bool:
        """Whether the hash is stable while no key changes.

        Without live keys it includes rows that a compaction has yet to delete, so consistent
        members differ for a while.
        """
        return self._keeps_any or self.compact_revision == NEVER_COMPACTED

    @property
    def is_void(self) -> bool:
        """Whether a leader's snapshot or a compaction has taken its rows away."""
        return self._reloads != self._store.reloads or self._pin.is_revoked

    def result(self) -> int:
        """Return the hash, after `step` has returned True."""
        assert not self._open
        return self._crc

    def close(self) -> None:
        """Unblock compactions. Idempotent."""
        self._open = False
        self._pin.release()


def covered(
    store: Store, rows: Rows, compact_revision: int, revision: int, *, keeps_any: bool
) -> Rows:
    """Return those of a chunk's rows that a hash at `revision` covers.

    These are all rows after the compact revision, and the earlier ones visible at `revision`. Stock
    looks the latter up in a keep set and treats an empty set as no filter, so then even rows about
    to be compacted count. `keeps_any` says that this set is non-empty.

    `rows` are in order, and none is above `revision`. For the hash of a compaction,
    `compact_revision` is that of the one before it.
    """
    split = bisect_left(rows, (first_row(max(compact_revision, 0) + 1),))
    older = rows[:split]
    if keeps_any:
        older = store.index.held(older, revision)  # those that are visible at `revision`
    elif store.rules.hash_skips_tombstone_at_compact:  # only some versions keep that row
        older = [
            item
            for item in older
            if not (is_tombstone(item[0]) and main_of(item[0]) == compact_revision)
        ]
    return [*older, *rows[split:]]


def hash_database(database: BoltFile, ignored_meta: Container[bytes]) -> Iterator[int]:
    """Yield the hash of all buckets so far, a chunk of rows at a time (Maintenance.Hash)."""
    crc = 0
    for bucket in BUCKETS:
        crc = int(google_crc32c.extend(crc, bucket.name))
        if bucket is META:
            for rows in database.rows(META.name):
                crc = extended(crc, [row for row in rows if row[0] not in ignored_meta])
            continue
        for packed in database.packed_rows(bucket.name):
            crc = int(google_crc32c.extend(crc, b"".join(packed.joined)))
            yield crc
    yield crc
