"""Reads past changes from the backend's rows, for unsynced watchers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from kvorum.errors import CompactedError
from kvorum.mvcc.events import Event
from kvorum.mvcc.keyvalue import mod_field, summary_of
from kvorum.mvcc.revision import first_row, is_tombstone, main_of
from kvorum.storage.buckets import KEY

if TYPE_CHECKING:
    from kvorum.mvcc.store import Store

HISTORY_CHUNK_ROWS: Final = 100
READ_BYTES: Final = 64 * 1024
"""Rows and bytes read at a time. A sync round discards what it has read beyond its window."""


def read_history(
    store: Store, start: int, end: int, chunk_rows: int
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the rows of some revisions in chunks; see `History.rows_between`."""
    current, first, stop = start, first_row(max(0, start)), first_row(end + 1)
    for chunk in store.backend.scan(
        KEY, first, stop, chunk_rows=chunk_rows, chunk_bytes=READ_BYTES
    ):
        # A compaction that started since the last chunk may have deleted rows of this one.
        if current < store.compact_revision:
            raise CompactedError
        current = main_of(chunk[-1][0])
        yield [row for row in chunk if row[1]]  # `restore --bump-revision` writes an empty row


def event_of(row: bytes, stored: bytes) -> Event:
    """Decode a row of `read_history`."""
    main = main_of(row)
    key, create, version, _ = summary_of(stored)
    if is_tombstone(row):
        return Event(True, key, stored + mod_field(main), main)
    return Event(False, key, stored, main, create, version)


def frame_of(row: bytes, main: int, stored: bytes) -> bytes:
    """Return `event_of(row, stored).frame()`, which needs none of the fields."""
    is_delete = is_tombstone(row)
    return Event(is_delete, b"", stored + mod_field(main) if is_delete else stored, main).frame()
