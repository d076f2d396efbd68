"""Compaction hashes, which members compare to detect corruption.

A compaction at C after one at P hashes the rows up to C: up to P those that it keeps, and after P
all of them. So it covers all history since the last compaction, regardless of restarts and
defragmentation. Members that ran the same two compactions have the same hash.

Source: docs/facts/disk.md, "Hashes".
"""

from collections import deque
from functools import cached_property
from typing import Final, NamedTuple

import google_crc32c

from kvorum.mvcc.hashing import HASH_CHUNK_BYTES, covered, extended
from kvorum.mvcc.revision import first_row, is_tombstone
from kvorum.storage.buckets import KEY
lazy from kvorum.mvcc.store import Store

HASHES_KEPT: Final = 10
"""Source: etcd server/storage/mvcc (hashStorageMaxSize)."""
STEP_ROWS: Final = 1000
"""Rows hashed per step, up to `HASH_CHUNK_BYTES`: 1 to 2 ms."""


class CompactionHash(NamedTuple):
    """The hash of a compaction at `revision` that followed one at `compact_revision`."""

    value: int
    compact_revision: int
    revision: int
    is_settled: bool = True
    """False without a live key: HashKV then differs on a member that has yet to compact."""


class CompactionHashes:
    """The most recent compaction hashes.

    Each costs a full scan, and only a check that is off by default needs them. So they are
    `enabled` by that check, or by the first request for one.
    """

    __slots__ = ("_kept", "enabled")

    def __init__(self) -> None:
        self.enabled = False
        self._kept: deque[CompactionHash] = deque(maxlen=HASHES_KEPT)

    def add(self, result: CompactionHash) -> None:
        self._kept.append(result)

    def at(self, revision: int) -> CompactionHash | None:
        return next((kept for kept in self._kept if kept.revision == revision), None)

    def newest_first(self) -> list[CompactionHash]:
        return sorted(self._kept, key=lambda kept: kept.revision, reverse=True)

    def clear(self) -> None:
        self._kept.clear()


class CompactionHashing:
    """Computes a compaction hash in steps, before the compaction deletes a row.

    `previous` is the compact revision before `revision`, or `NEVER_COMPACTED`.
    """

    def __init__(self, store: Store, revision: int, previous: int) -> None:
        self._store = store
        self._revision = revision
        self._previous = previous
        self._start = b""
        self._crc = int(google_crc32c.extend(0, KEY.name))
        # Count now: a later compaction makes the index drop the history needed for it.
        self._has_keys = store.index.count_at(b"", b"", revision) > 0  # in the whole key space

    def step(self) -> CompactionHash | None:
        """Hash the next rows. Returns the hash after the last. Raises CorruptionError."""
        store, end = self._store, first_row(self._revision + 1)
        scan = store.backend.scan
        chunks = scan(KEY, self._start, end, chunk_rows=STEP_ROWS, chunk_bytes=HASH_CHUNK_BYTES)
        if rows := next(chunks, None):
            kept = covered(store, rows, self._previous, self._revision, keeps_any=self._keeps_any)
            self._crc, self._start = extended(self._crc, kept), rows[-1][0] + b"\0"
        if store.backend.range(KEY, self._start, end, limit=1):
            return None
        return CompactionHash(self._crc, self._previous, self._revision, self._has_keys)

    @cached_property
    def _keeps_any(self) -> bool:
        """Whether the compaction keeps a key, or a tombstone of its own revision."""
        store, revision = self._store, self._revision
        if self._has_keys or not store.rules.keep_tombstone_at_compact:
            return self._has_keys
        newest = store.backend.scan(KEY, first_row(revision), first_row(revision + 1))
        return any(is_tombstone(row) for rows in newest for row, _ in rows)
