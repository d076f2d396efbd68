"""Reads past events from the backend's rows, for unsynced watchers."""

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

HISTORY_CHUNK_ROWS: Final = 1000
READ_BYTES: Final = 64 * 1024
"""Rows and bytes read at a time. A sync round discards what it has read beyond its window."""
CHUNK_EVENTS = 1000
CHUNK_BYTES = 4 * 1024 * 1024
"""A revision with more events, or bytes, is yielded in chunks of this size."""


def read_history(
    store: Store, start: int, end: int, chunk_rows: int
) -> Iterator[tuple[int, list[Event]]]:
    """Yield each revision's events; see `History.events_between`."""
    split_revision = -1
    current, events, size = start, list[Event](), 0
    first, stop = first_row(max(0, start)), first_row(end + 1)
    for chunk in store.backend.scan(
        KEY, first, stop, chunk_rows=chunk_rows, chunk_bytes=READ_BYTES
    ):
        # A compaction that started since the last chunk may have deleted rows of this one.
        if current < store.compact_revision:
            raise CompactedError
        for row, stored in chunk:
            main = main_of(row)
            if main != current:
                if events:
                    yield current, events
                current, events, size = main, [], 0
            elif len(events) == CHUNK_EVENTS or size >= CHUNK_BYTES:
                if split_revision != current:
                    split_revision = current
                    yield current, []
                yield current, events
                events, size = [], 0
            size += len(stored)
            if stored:  # `restore --bump-revision` writes an empty row
                events.append(_event(row, main, stored))
    if events:
        yield current, events


def _event(row: bytes, main: int, stored: bytes) -> Event:
    key, create, version, _ = summary_of(stored)
    if is_tombstone(row):
        return Event(True, key, stored + mod_field(main), main)
    return Event(False, key, stored, main, create, version)
