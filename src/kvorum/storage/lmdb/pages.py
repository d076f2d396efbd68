"""A validating reader of LMDB pages.

LMDB has no checksums. So this reader checks IDs, flags, counts, offsets, lengths and key order, and
raises a CorruptionError with the offset. The file is mapped read-only.

    file      pages 0 and 1 are meta pages; the one with the higher transaction id is valid
    page      id u64, pad u16, flags u16, lower u16, upper u16 (overflow: count u32); 16 bytes
    node      lo u16, hi u16, flags u16, key length u16; key; value
    branch    child = lo | hi << 16 | flags << 32; the first node's key is ignored
    leaf      value's length = lo | hi << 16; flag 1: the value is the id of its overflow pages,
              flag 2: the value is the root of a table (only in the main table)
    table     pad u32, flags u16, depth u16, branch, leaf and overflow pages, entries, root: 5 u64

That is data format 1. Release 0.1.0 wrote format 3 under `LMDB_DEFAULT_LIB_VERSION=1`. There a
transaction ID follows the page's ID, offsets count from the end of the header, and keys are padded
to an even length.

Cost: 0.5 to 0.7 µs a row.

Source: LMDB 0.9 mdb.c (MDB_page, MDB_node, MDB_db, MDB_meta), 64-bit little-endian layout;
format 3 from files of py-lmdb 3.0.
"""

import mmap
import os
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple, NoReturn

from kvorum.errors import CorruptionError

MAGIC: Final = b"\xde\xc0\xef\xbe"
PAGE_BYTES_MIN: Final = 512
PAGE_BYTES_MAX: Final = 64 * 1024
DEPTH_MAX: Final = 32  # CURSOR_STACK of liblmdb

BRANCH: Final = 0x01
LEAF: Final = 0x02
OVERFLOW: Final = 0x04
META: Final = 0x08
KIND_BITS: Final = 0x6F
"""Branch, leaf, overflow, meta, and two page types that Kvorum's tables never have."""
BIG_VALUE: Final = 0x01
SUB_TABLE: Final = 0x02
EMPTY_ROOT: Final = (1 << 64) - 1
META_PAGES: Final = 2

_HEADS: Final = {1: Struct("<Q2xHHH"), 3: Struct("<Q10xHHH")}
"""A page's ID, flags, and lower and upper bound, by data format."""
_META = Struct("<IIQQ48s48sQQ")
_TABLE = Struct("<IHH5Q")
_NODE = Struct("<HHHH")
_U64 = Struct("<Q")
HEAD_BYTES: Final = _HEADS[1].size
NODE_BYTES: Final = _NODE.size
TABLE_BYTES: Final = _TABLE.size
assert TABLE_BYTES == 48

ADVICE: Final = "the file is corrupt or truncated; use another copy or backup"

_pointers_of = lru_cache(maxsize=4096)(lambda count: Struct(f"<{count}H").unpack_from)


def has_magic(page: bytes, data_format: int) -> bool:
    """Return whether a page starts as the meta pages of a data format do."""
    return page.startswith(MAGIC, _HEADS[data_format].size)


class Table(NamedTuple):
    """A table's root page, depth, and number of rows."""

    root: int
    depth: int
    entries: int


class Pages:
    """The pages of one file at its newest transaction.

    Raises:
        CorruptionError: there is no valid meta page.
        OSError: the file cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._length = os.fstat(fd).st_size
            if self._length < META_PAGES * PAGE_BYTES_MIN:
                self.damaged(0, f"only {self._length} bytes long")
            self._map = mmap.mmap(fd, self._length, prot=mmap.PROT_READ)
        finally:
            os.close(fd)
        self._format = 3 if has_magic(self._map[:PAGE_BYTES_MIN], 3) else 1
        self._head = _HEADS[self._format]
        # Where offsets in a page count from, and 1 if keys are padded to an even length.
        self._origin, self._key_padding = (self._head.size, 1) if self._format == 3 else (0, 0)
        try:
            self._read_metas()
        except BaseException:
            self._map.close()
            raise

    def close(self) -> None:
        self._map.close()

    def damaged(self, offset: int, reason: str) -> NoReturn:
        raise CorruptionError(self.path, offset, reason, ADVICE)

    # Meta pages.

    def _read_metas(self) -> None:
        size, table, pages_count, transaction = self._meta(number=0, offset=0)
        if size & (size - 1) or not PAGE_BYTES_MIN <= size <= PAGE_BYTES_MAX:
            self.damaged(HEAD_BYTES, f"pages of {size} bytes")
        other = self._meta(number=1, offset=size)
        if other[0] != size:
            self.damaged(size, f"pages of {other[0]} bytes, but page 0 says {size}")
        if other[3] > transaction:  # page 1 is the newer
            _, table, pages_count, _ = other
        self.page_bytes = size
        self.pages_count = pages_count
        self.size_bytes = pages_count * size
        if pages_count < META_PAGES:
            self.damaged(HEAD_BYTES, f"{pages_count} pages")
        self.present_count = min(pages_count, self._length // size)
        self.main = self.table(table, page=0, offset=HEAD_BYTES)

    def _meta(self, number: int, offset: int) -> tuple[int, bytes, int, int]:
        """Return a meta page's page size, main table, page count and transaction ID."""
        if offset + self._head.size + _META.size > self._length:
            self.damaged(offset, f"meta page {number} is missing")
        page_id, flags, _, _ = self._head.unpack_from(self._map, offset)
        magic, version, _, _, free, main, last, transaction = _META.unpack_from(
            self._map, offset + self._head.size
        )
        if page_id != number or flags & KIND_BITS != META or magic.to_bytes(4, "little") != MAGIC:
            self.damaged(offset, f"page {number} is not a meta page")
        if version != self._format:
            self.damaged(offset, f"version {version} of the format; this program knows 1 and 3")
        return int.from_bytes(free[:4], "little"), main, last + 1, transaction

    def table(self, raw: bytes, page: int, offset: int) -> Table:
        """Parse the table descriptor `raw`, found at `offset` of page `page`."""
        if len(raw) != TABLE_BYTES:
            self.damaged(page * self.page_bytes + offset, f"a table's root of {len(raw)} bytes")
        _, flags, depth, _, _, _, entries, root = _TABLE.unpack(raw)
        if flags:
            self.damaged(page * self.page_bytes + offset, f"a table with flags {flags:#x}")
        if depth > DEPTH_MAX or (root == EMPTY_ROOT) != (depth == 0):
            self.damaged(page * self.page_bytes + offset, f"a table of depth {depth}")
        return Table(root, depth, entries)

    # Pages.

    def page(self, number: int, kind: int) -> tuple[bytes, tuple[int, ...]]:
        """Return a page and the offsets of its nodes. `kind` is BRANCH or LEAF."""
        size = self.page_bytes
        base = number * size
        if not META_PAGES <= number < self.present_count:
            self._missing(number)
        page = self._map[base : base + size]
        page_id, flags, lower, upper = self._head.unpack_from(page)
        if page_id != number or flags & KIND_BITS != kind:
            self.damaged(base, f"page {number} says it is page {page_id} with flags {flags:#x}")
        page, first = page[self._origin :], self._head.size - self._origin
        if not first < lower <= upper <= len(page) or lower & 1:
            self.damaged(base, f"page {number} says {lower} and {upper} are its bounds")
        pointers: tuple[int, ...] = _pointers_of((lower - first) >> 1)(page, first)
        if min(pointers) < upper or max(pointers) > len(page) - NODE_BYTES:
            self.damaged(base, f"page {number} points outside itself")
        return page, pointers

    def _missing(self, number: int) -> NoReturn:
        if number < META_PAGES or number >= self.pages_count:
            self.damaged(0, f"page {number} is referred to, of {self.pages_count}")
        self.damaged(
            number * self.page_bytes,
            f"the file ends here, at {self._length} bytes, but page {number} is in use",
        )

    def _big_value(self, raw: bytes, length: int, holder: int) -> bytes:
        if len(raw) != _U64.size:
            self.damaged(holder * self.page_bytes, f"page {holder} has a broken reference")
        (number,) = _U64.unpack(raw)
        base, head_bytes = number * self.page_bytes, self._head.size
        count = (head_bytes + length + self.page_bytes - 1) // self.page_bytes
        if number < META_PAGES or number + count > self.present_count:
            self._missing(number + count - 1)
        page_id, flags, low, high = self._head.unpack_from(self._map, base)
        if page_id != number or flags & KIND_BITS != OVERFLOW or low | high << 16 < count:
            self.damaged(base, f"page {number} should begin a value of {length} bytes")
        return self._map[base + head_bytes : base + head_bytes + length]

    def children(self, number: int) -> tuple[list[bytes], list[int]]:
        """Return a branch page's keys (the first is empty) and child pages."""
        page, pointers = self.page(number, BRANCH)
        keys, pages = [], []
        for pointer in pointers:
            low, high, top, key_bytes = _NODE.unpack_from(page, pointer)
            start = pointer + NODE_BYTES
            if start + key_bytes > len(page):
                self.damaged(number * self.page_bytes, f"page {number} has a key that is too long")
            keys.append(page[start : start + key_bytes])
            pages.append(low | high << 16 | top << 32)
        keys[0] = b""
        if any(keys[at] >= keys[at + 1] for at in range(len(keys) - 1)):
            self.damaged(number * self.page_bytes, f"page {number} has keys out of order")
        return keys, pages

    def leaf(self, number: int, previous: bytes, node_flag: int = 0) -> list[tuple[bytes, bytes]]:
        """Return a leaf page's rows. In the main table, pass `SUB_TABLE` as `node_flag`.

        Raises:
            CorruptionError: the page is corrupt, or its first key does not follow `previous`.
        """
        page, pointers = self.page(number, LEAF)
        size, padding = self.page_bytes, self._key_padding
        rows = []
        for pointer in pointers:
            low, high, flags, key_bytes = _NODE.unpack_from(page, pointer)
            start = pointer + NODE_BYTES
            value_at = start + key_bytes
            key = page[start:value_at]
            value_at += key_bytes & padding
            if not flags or flags == node_flag:
                end = value_at + low + (high << 16)
                if end > len(page):
                    self.damaged(number * size, f"page {number} has a value that is too long")
                value = page[value_at:end]
            elif flags == BIG_VALUE and not node_flag:
                value = self._big_value(page[value_at : value_at + 8], low | high << 16, number)
            else:
                self.damaged(number * size, f"page {number} has a row with flags {flags:#x}")
            if key <= previous:
                self.damaged(number * size, f"page {number} has keys out of order")
            previous = key
            rows.append((key, value))
        return rows

    # Trees.

    def leaves(self, table: Table, start: bytes = b"") -> Iterator[int]:
        """Yield the leaf page numbers in order, from the one that could hold `start`."""
        if table.depth:
            yield from self._leaves(table.root, table.depth, start)

    def _leaves(self, number: int, depth: int, start: bytes) -> Iterator[int]:
        if depth == 1:
            yield number
            return
        keys, pages = self.children(number)
        first = 0
        while first + 1 < len(keys) and keys[first + 1] <= start:
            first += 1
        for at in range(first, len(pages)):
            yield from self._leaves(pages[at], depth - 1, start if at == first else b"")

    def last_leaf(self, table: Table) -> int | None:
        """Return the number of the last leaf page, or None for an empty table."""
        if not table.depth:
            return None
        number = table.root
        for _ in range(table.depth - 1):
            number = self.children(number)[1][-1]  # its last child page
        return number


class ForwardCursor:
    """Looks up ascending keys in a table, reading each leaf once."""

    def __init__(self, pages: Pages, table: Table) -> None:
        self._pages, self.table = pages, table
        self._leaves: Iterator[int] | None = None
        self._rows: dict[bytes, bytes] = {}
        self._last = b""
        self.found_count = 0

    def get(self, key: bytes) -> bytes | None:
        if self._leaves is None:
            self._leaves = self._pages.leaves(self.table, key)
        while key > self._last and (number := next(self._leaves, 0)):  # 0: no leaf is left
            rows = self._pages.leaf(number, self._last)
            self._rows, self._last = dict(rows), rows[-1][0]
        value = self._rows.get(key)
        if value is not None:
            self.found_count += 1
        return value
