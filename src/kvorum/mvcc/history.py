"""Reads past changes from the backend's rows, for unsynced watchers."""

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
    """Yield the row keys and stored values of the revisions `[start, end]`, in chunks."""
    current, first, stop = start, first_row(max(0, start)), first_row(end + 1)
    for chunk in store.backend.scan(
        KEY, first, stop, chunk_rows=chunk_rows, chunk_bytes=READ_BYTES
    ):
        # A compaction that started since the last chunk may have deleted rows of this one.
        if current < store.compact_revision:
            raise CompactedError
        current = main_of(chunk[-1][0])
        yield [row for row in chunk if row[1]]  # `restore --bump-revision` writes an empty row


def read_range_history(
    store: Store, key: bytes, end: bytes, start: int, count_max: int, keys_max: int
) -> tuple[Iterator[list[tuple[bytes, bytes]]] | None, int]:
    """Return the rows of a watch's keys from revision `start` on, and the keys and rows visited.

    The rows come in chunks. They are None, and the caller must use `read_history`, if the range has
    more than `count_max` keys and rows, or reaches `keys_max` keys, or if `start` is not above the
    compact revision.
    """
    # Of the compact revision itself, the index may have dropped rows that a scan would still find.
    if start <= store.compact_revision:
        return None, 0
    index, keys = store.index, [key]
    if end:
        end = b"" if end == b"\0" else end  # "no upper bound", in the index's form
        if index.count(key, end) + index.count_dead(key, end) >= min(count_max, keys_max):
            return None, 0
        keys, _ = index.known_keys(key, end, count_max)
    rows: list[bytes] = []
    bound = first_row(start)
    for watched_key in keys:
        key_rows = index.rows_since(watched_key, bound, count_max - len(keys) - len(rows))
        if key_rows is None:
            return None, len(keys) + len(rows)
        rows += key_rows
    rows.sort()
    return _with_values(store, rows), len(keys) + len(rows)


def _with_values(store: Store, rows: list[bytes]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield `rows` with their values in chunks, without the empty row of a revision bump."""
    done = 0
    while part := rows[done : done + HISTORY_CHUNK_ROWS]:
        values = store.first_values(part, READ_BYTES)
        done += len(values)
        yield [row for row in zip(part, values, strict=False) if row[1]]


def event_of(row: bytes, stored: bytes) -> Event:
    """Decode a row of `read_history`."""
    main = main_of(row)
    key, create, version, _ = summary_of(stored)
    if is_tombstone(row):
        return Event(True, key, stored + mod_field(main), main)  # a delete
    return Event(False, key, stored, main, create, version)  # a put


def frame_of(row: bytes, main: int, stored: bytes) -> bytes:
    """Return `event_of(row, stored).frame()`, which needs none of the fields."""
    is_delete = is_tombstone(row)
    return Event(is_delete, b"", stored + mod_field(main) if is_delete else stored, main).frame()
