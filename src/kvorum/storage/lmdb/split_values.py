"""Joins the values of the bucket `key`, which releases 0.5.0 to 0.8.0 stored in parts.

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

Source: LMDB 0.9 mdb.c (me_nodemax, OVPAGES, mdb_dbi_open).
"""

from pathlib import Path
from typing import Final

from kvorum.errors import CorruptionError
from kvorum.storage.buckets import REVISION_BYTES
from kvorum.storage.lmdb.pages import HEAD_BYTES, NODE_BYTES, ForwardCursor

MARKER: Final = b"kvorum layout 2"
HEADS_TABLE: Final = b"kvorum.values"
TAIL_TABLES: Final = (b"kvorum.tails1", b"kvorum.tails2")

_TAIL_KEY_BYTES: Final = 11
_SMALL_SUB: Final = b"_\0\0\0\0\0\0"
_POINTER_BYTES: Final = 2


class Joiner:
    """Joins the values of one file, in ascending order of their rows."""

    def __init__(self, path: Path, page_bytes: int, tails: list[ForwardCursor]) -> None:
        # The largest key and value that LMDB keeps in a leaf page.
        inline_bytes = (page_bytes - HEAD_BYTES) // 2 - _POINTER_BYTES - NODE_BYTES
        self._path, self._page_bytes, self._tails = path, page_bytes, tails
        self._tail_bytes = inline_bytes - _TAIL_KEY_BYTES
        self._head_bytes_min = inline_bytes - REVISION_BYTES

    def join_rows(self, rows: list[tuple[bytes, bytes]]) -> None:
        """Replace the heads in `rows` with their values.

        Raises:
            CorruptionError: a tail is missing.
        """
        head_bytes_min = self._head_bytes_min
        for place, (row, head) in enumerate(rows):
            if len(head) >= head_bytes_min:
                rows[place] = row, self._join(row, head)

    def _join(self, row: bytes, head: bytes) -> bytes:
        size = len(head)
        is_full = size == self._head_bytes_min or (size + HEAD_BYTES) % self._page_bytes == 0
        if not is_full or len(row) != REVISION_BYTES or row[8:15] != _SMALL_SUB:
            return head
        first = self._tails[0].get(row[:8] + b"1" + row[15:])  # main, `1`, the low bytes of sub
        if first is not None:
            if len(first) < self._tail_bytes:
                return head + first
            second = self._tails[1].get(row[:8] + b"2" + row[15:])
            if second is not None:
                return b"".join([head, first, second])
        raise CorruptionError(
            self._path,
            None,
            f"a part of the row {row.hex()} is missing",
            "restore this member from a snapshot or from its peers",
        )
