"""Rows as a leaf stores them: each key joined to its value, with their checksum.

A hash and a copy of the file need no separate values. Checking a row then takes one CRC instead of
two, and a copy keeps the checksum.
"""

from collections.abc import Iterable
from typing import final

from kvorum.storage.bbolt.format import (
    ELEMENT_BYTES,
    HEADER_BYTES,
    OVERFLOW_BYTES,
    ROW_BYTES,
    crc32c,
    read_elements,
)
from kvorum.storage.bbolt.pages import Page, Row, check_leaf_gap, leaf_rows, stored_checksums


@final
class PackedRows:
    """Consecutive rows. The three lists have an item for each."""

    __slots__ = ("checksums", "joined", "key_sizes")

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self.joined: list[bytes] = []
        self.key_sizes: list[int] = []
        self.checksums: list[int] = []
        self._add_rows(rows)

    def first_key(self) -> bytes:
        return self.joined[0][: self.key_sizes[0]]

    def add_part(self, other: PackedRows, start: int, end: int) -> None:
        self.joined += other.joined[start:end]
        self.key_sizes += other.key_sizes[start:end]
        self.checksums += other.checksums[start:end]

    def add_leaf(self, page_id: int, page: Page, bucket: bytes) -> None:
        """Append the rows of a leaf. Raises BadPage unless all are sound."""
        if not self._add_sound_leaf(page_id, page):  # it has no checksums, or this raises why
            self._add_rows(leaf_rows(page_id, page, element_flag=0, bucket=bucket))

    def _add_rows(self, rows: Iterable[Row]) -> None:
        for key, value in rows:
            joined = key + value
            self.joined.append(joined)
            self.key_sizes.append(len(key))
            self.checksums.append(crc32c(len(key), joined))  # equals `row_checksum`

    def _add_sound_leaf(self, page_id: int, page: Page) -> bool:
        """Append a leaf that is exactly as Kvorum writes one. Returns False for any other."""
        data, base, end, count, _ = page
        element = base + HEADER_BYTES
        row_at = element + ROW_BYTES * count + OVERFLOW_BYTES
        if not count or row_at > end:
            return False
        checksums = stored_checksums(page)
        rows: list[bytes] = []
        key_sizes: list[int] = []
        previous = b""  # so an empty key is out of order as well
        elements = data[element : element + ELEMENT_BYTES * count]
        for flags, pos, key_size, value_size in read_elements(elements):
            row_end = row_at + key_size + value_size
            if flags or element + pos != row_at or row_end > end:
                return False
            row = data[row_at:row_end]
            key = row[:key_size]
            if key <= previous or crc32c(key_size, row) != checksums[len(rows)]:
                return False
            rows.append(row)
            key_sizes.append(key_size)
            previous, row_at = key, row_end
            element += ELEMENT_BYTES
        check_leaf_gap(page_id, page)
        self.joined += rows
        self.key_sizes += key_sizes
        self.checksums += checksums
        return True
