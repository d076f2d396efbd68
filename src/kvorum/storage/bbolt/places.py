"""Notes where the values of revisions lie in the file, to copy them later without a search.

Most commits only append revisions, which moves nothing but the last leaf. Any other commit, and
any other file, has a new *placement*, in which the earlier places are void.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from struct import Struct
from typing import Final, final

from kvorum.runtime.clock import read_deadline_s
from kvorum.storage.bbolt.cursor import Cursor
from kvorum.storage.bbolt.pages import Pages, row_checksum

_PLACE: Final = Struct("<QII")
"""A value's offset, its size, and its row's checksum."""
_pack: Final[Callable[[int, int, int], bytes]] = _PLACE.pack
_unpack: Final[Callable[[bytes], Iterator[tuple[int, int, int]]]] = _PLACE.iter_unpack


@final
class Placement:
    """An identity, which commits share while they leave the rows in place."""


@final
class Places:
    """Where some values are."""

    __slots__ = ("packed", "placement")

    def __init__(self, placement: Placement, packed: bytes) -> None:
        self.placement, self.packed = placement, packed


@final
class Locator:
    """Locates and copies values in one commit. Rows from the key `end` on are about to move."""

    def __init__(self, pages: Pages, cursor: Cursor, end: bytes, placement: Placement) -> None:
        self._pages, self._cursor, self._end, self._placement = pages, cursor, end, placement

    def locate(self, rows: Sequence[bytes], room_bytes: int) -> tuple[Places, list[int]]:
        """Return the places and sizes of the first rows' values, until they reach `room_bytes`.

        It ends before a row without a lasting place, and at a read's deadline.
        """
        packed: list[bytes] = []
        sizes: list[int] = []
        end_s = read_deadline_s()
        for row in rows:
            place = self._cursor.locate(row) if row < self._end else None
            if place is None:
                break
            offset, size, checksum = place
            packed.append(_pack(offset, size, checksum))
            sizes.append(size)
            room_bytes -= size
            if room_bytes <= 0 or time.monotonic() >= end_s:
                break
        return Places(self._placement, b"".join(packed)), sizes

    def copy(self, rows: list[bytes], places: Places) -> list[bytes]:
        """Return the values of the rows that were located, or none if the places are void.

        It ends before a damaged row, and at a read's deadline.
        """
        values: list[bytes] = []
        if places.placement is self._placement:
            data, end_s = self._pages.window, read_deadline_s()
            for offset, size, checksum in _unpack(places.packed):
                value = data[offset : offset + size]
                if checksum != row_checksum(rows[len(values)], value):
                    break
                values.append(value)
                if time.monotonic() >= end_s:
                    break
        return values
