"""The two layouts of the bucket `key` in an LMDB file.

LMDB keeps a value in its leaf page if it takes at most half of it, and otherwise rounds it up to
whole pages. In layout 1 each value is one row, so a Pod of 4.2 kB takes 8 KiB. Layout 2 splits such
a value into a *head* that wastes nothing, and one or two *tails* that share leaf pages with others:

    table            key                           value
    kvorum.values    the revision                  whole pages, or else half a leaf page
    kvorum.tails1    main (8), `1`, sub (2 bytes)  up to half a leaf page
    kvorum.tails2    main (8), `2`, sub (2 bytes)  the rest

Only its length says that a part is continued: one that fills its space exactly has a tail, if need
be an empty one. So a missing tail is noticed. Tombstones and sub revisions above 65,535 are never
split. Each kind of part has a table of its own, because two halves fill a page only if no other row
is between them.

**The marker.** From layout 2 on, LMDB's main table has a plain row `key` with the layout's number.
Releases up to 0.4.0 know no marker, but they expect a table of that name, and so cannot open the
file.

Source: LMDB 0.9 mdb.c (me_nodemax, OVPAGES, mdb_dbi_open).
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final, final

from kvorum.errors import ConfigError, CorruptionError
from kvorum.storage.buckets import KEY, REVISION_BYTES, Bucket
from kvorum.storage.lmdb_pages import HEAD_BYTES, NODE_BYTES, TABLE_BYTES

WHOLE: Final = 1
SPLIT: Final = 2
LAYOUTS: Final = (WHOLE, SPLIT)

HEADS_TABLE: Final = b"kvorum.values"
TAIL_TABLES: Final = (b"kvorum.tails1", b"kvorum.tails2")
"""They sort before the heads, so a snapshot's receiver has a head's tails when it arrives."""

_MARKER: Final = b"kvorum layout "
_TAIL_MARKS: Final = [b"1", b"2"]
_TAIL_KEY_BYTES: Final = 11
_SMALL_SUB: Final = b"_\0\0\0\0\0\0"
_POINTER_BYTES: Final = 2

GetTail = Callable[[bytes], bytes | None]
"""Looks a key up in one of `TAIL_TABLES`."""


def marker_of(layout: int) -> bytes:
    return _MARKER + str(layout).encode()


def layout_of(path: Path, marker: bytes | None) -> int:
    """Return the layout of a file whose main table has `marker` under the name `key`.

    Raises:
        ConfigError: a later release wrote the file.
        CorruptionError: it is neither a marker nor a table.
    """
    if marker is None or len(marker) == TABLE_BYTES:
        return WHOLE
    if marker == marker_of(SPLIT):
        return SPLIT
    number = marker.removeprefix(_MARKER)
    if not number.isdigit():
        raise CorruptionError(path, None, f"the layout marker is {marker[:40]!r}")
    raise ConfigError(
        f"{path} has database layout {number.decode()}, and this release of Kvorum reads only"
        f" {WHOLE} and {SPLIT}; use the release that wrote it, or restore a snapshot"
    )


def table_name(bucket: Bucket, layout: int) -> bytes:
    return HEADS_TABLE if bucket is KEY and layout == SPLIT else bucket.name


def can_split(row: bytes) -> bool:
    """Return whether a row key has a `tail_key`."""
    return len(row) == REVISION_BYTES and row[8:15] == _SMALL_SUB


def tail_key(row: bytes, table: int) -> bytes:
    """Return a row's key in `TAIL_TABLES[table]`. These keys sort as the rows do."""
    return row[:8] + _TAIL_MARKS[table] + row[15:]


def tail_table_of(key: bytes) -> int | None:
    """Return the table whose keys have this form, if any."""
    if len(key) == _TAIL_KEY_BYTES and key[0] == 0 and key[8:9] in _TAIL_MARKS:
        return _TAIL_MARKS.index(key[8:9])
    return None


@final
class Splitter:
    """Splits and joins the values of one file. In layout 1 it leaves them all whole."""

    __slots__ = (
        "_last_bytes",
        "_page_bytes",
        "_path",
        "_tail_bytes",
        "head_bytes_min",
        "inline_bytes",
    )

    def __init__(self, path: Path, layout: int, page_bytes: int) -> None:
        inline_bytes = (page_bytes - HEAD_BYTES) // 2 - _POINTER_BYTES - NODE_BYTES
        self.inline_bytes = inline_bytes
        """The largest key and value that LMDB keeps in a leaf page."""
        self._path = path
        self._page_bytes = page_bytes
        self._tail_bytes = inline_bytes - _TAIL_KEY_BYTES
        # What may follow half a leaf page. With more, a whole page is smaller in the long run,
        # because compactions free it entirely and leave shared pages partly empty.
        self._last_bytes = page_bytes // 8
        self.head_bytes_min = inline_bytes - REVISION_BYTES if layout == SPLIT else 1 << 32
        """Anything shorter is whole, so that loops over rows need no call for it."""

    def split(self, row: bytes, value: bytes) -> list[bytes]:
        """Return a value's head and its tails."""
        size = len(value)
        if size < self.head_bytes_min or not can_split(row):
            return [value]
        head = size - (size + HEAD_BYTES) % self._page_bytes
        if head < 0:
            head = half = self.head_bytes_min
        else:
            half = head + self._tail_bytes
        if size - half > self._last_bytes:
            return [value]
        if size - head < self._tail_bytes:
            return [value[:head], value[head:]]
        return [value[:head], value[head:half], value[half:]]

    def join(self, row: bytes, head: bytes, tails: list[GetTail]) -> bytes:
        """Return the value that starts with `head`, which has at least `head_bytes_min`.

        Raises:
            CorruptionError: a tail is missing.
        """
        size = len(head)
        is_full = size == self.head_bytes_min or (size + HEAD_BYTES) % self._page_bytes == 0
        if not is_full or not can_split(row):
            return head
        first = tails[0](tail_key(row, 0))
        if first is not None:
            if len(first) < self._tail_bytes:
                return head + first
            second = tails[1](tail_key(row, 1))
            if second is not None:
                return b"".join([head, first, second])
        raise CorruptionError(
            self._path,
            None,
            f"a part of the row {row.hex()} is missing",
            "restore this member from a snapshot or from its peers",
        )

    def join_rows(self, rows: list[tuple[bytes, bytes]], tails: list[GetTail]) -> None:
        """Replace the heads in `rows` with their values."""
        head_bytes_min = self.head_bytes_min
        for place, (row, head) in enumerate(rows):
            if len(head) >= head_bytes_min:
                rows[place] = row, self.join(row, head, tails)
