"""Finds rows by their keys in one committed tree. Every read of a revision comes here."""

from bisect import bisect_right
from typing import Final, final

from kvorum.storage.bbolt.format import (
    CRC_BYTES,
    ELEMENT_BYTES,
    HEADER_BYTES,
    LEAF,
    OVERFLOW_BYTES,
    ROW_BYTES,
    read_checksum,
    read_element,
    read_leaf_start,
)
from kvorum.storage.bbolt.nodes import NO_PAGE, Branch, Node, leaves_from
from kvorum.storage.bbolt.pages import BadPage, Page, Pages, bad_row, checked_row, row_checksum
from kvorum.storage.buckets import KEY, Bucket
from kvorum.storage.damage import is_key_value

_ROOT_KEYS: Final = [b""]
_MISLED: Final = -1
"""As `_place`: the search has met an element that points outside of its leaf."""


@final
class Cursor:
    """A position in a tree. It stays at the row last found, as a range often needs the next one."""

    __slots__ = (
        "_bucket",
        "_count",
        "_end",
        "_high",
        "_leaf",
        "_low",
        "_next",
        "_pages",
        "_place",
        "_root",
        "_start",
        "_table",
        "_value_at",
        "_value_size",
    )

    def __init__(self, pages: Pages, root: Node, bucket: Bucket) -> None:
        self._pages, self._root, self._bucket = pages, root, bucket
        self._leaf = NO_PAGE
        self._low = self._high = b""
        """The leaf has the keys from `_low` up to `_high`, and perhaps more."""
        self._start = self._end = self._count = 0
        """Where its elements start and its run ends, and its number of rows."""
        self._table = 0
        """Where its checksums start; 0 if it has none."""
        self._next = 0
        """The place that a search tries first."""
        self._place = self._value_at = self._value_size = 0
        """The result of `_search`."""

    def find(self, key: bytes) -> bytes | None:
        """Return a key's value. It checks only the row that it returns.

        Raises:
            CorruptionError: the row, or its absence, is not certain.
        """
        try:
            if not self._search(key):
                is_absent = self._place != _MISLED and self._is_gap_sound(key, self._place)
                return None if is_absent else self._find_among_all(key)
            value = self._pages.window[self._value_at : self._value_at + self._value_size]
            if self._table:
                if self._stored_checksum() == row_checksum(key, value):
                    return value
            elif self._bucket is not KEY or is_key_value(value):
                return value
            raise bad_row(self._leaf, (key, value))
        except BadPage as bad:
            raise self._pages.damaged(bad, self._bucket.name) from bad

    def locate(self, key: bytes) -> tuple[int, int, int] | None:
        """Return a value's offset in the file, its size and its checksum, without reading it.

        Returns None if the row has no checksum or is not found. Then only `find` can tell why.
        """
        try:
            if self._search(key) and self._table:
                return self._value_at, self._value_size, self._stored_checksum()
        except BadPage:
            pass
        return None

    def _search(self, key: bytes) -> bool:
        """Move to a key's row, and return whether it is there. Raises BadPage.

        If it is not, `_place` is where it would be, or `_MISLED` by a damaged element.
        """
        if not self._low <= key < self._high:
            self._enter_leaf_of(key)
        data, start = self._pages.window, self._start
        low, middle, high = 0, self._next, self._count
        while low < high:
            element = start + ELEMENT_BYTES * middle
            _, pos, key_size, value_size = read_element(data, element)
            value_at = element + pos + key_size
            if value_at + value_size > self._end:
                self._place = _MISLED
                return False
            found = data[value_at - key_size : value_at]
            if found == key:
                self._place, self._value_at, self._value_size = middle, value_at, value_size
                self._next = middle + 1 if middle + 1 < self._count else 0
                return True
            if found < key:
                low = middle + 1
            else:
                high = middle
            middle = (low + high) >> 1
        self._place = low
        return False

    def _stored_checksum(self) -> int:
        return read_checksum(self._pages.window, self._table + CRC_BYTES * self._place)[0]

    def _enter_leaf_of(self, key: bytes) -> None:
        """Move to the leaf that would have `key`, and note its layout. Raises BadPage."""
        self._high = b""  # so that no search uses a leaf whose header is damaged
        node, keys, after = self._root, _ROOT_KEYS, 1
        while isinstance(node, Branch):
            keys = node.keys
            after = bisect_right(keys, key, 1)
            node = node.children[after - 1]
        if node == NO_PAGE:
            return
        pages = self._pages
        start = node * pages.page_size
        own_id, kind, count, overflow, first_pos = read_leaf_start(pages.window, start)
        end = start + (overflow + 1) * pages.page_size
        start += HEADER_BYTES
        # The first key follows the elements, and in Kvorum's leaves also the checksums.
        has_checksums = first_pos == ROW_BYTES * count + OVERFLOW_BYTES
        if (
            own_id != node
            or kind != LEAF
            or not (has_checksums or first_pos == ELEMENT_BYTES * count)
            or node + overflow >= pages.high_water
            or start + first_pos > end
        ):
            raise BadPage(node, "its header has changed since the file was opened")
        if self._bucket is not KEY:  # a revision never changes, so any leaf that has it is right
            self._read_leaf_of(key)  # raises if a lost write has left another leaf here
        self._leaf, self._low = node, keys[after - 1]
        if after < len(keys):  # a branch does not know where its last leaf ends
            self._high = keys[after]
        self._start, self._end, self._count = start, end, count
        self._table = start + ELEMENT_BYTES * count + OVERFLOW_BYTES if has_checksums else 0
        self._next = 0 if key == self._low else count >> 1

    def _read_leaf_of(self, key: bytes) -> Page:
        """Return the leaf of a key, with the checks of every other reader. Raises BadPage."""
        return next(leaves_from(self._pages, self._root, key))[1]  # without its page ID

    def _is_gap_sound(self, key: bytes, place: int) -> bool:
        """Return whether the rows on both sides of an absent key's place match their checksums."""
        if self._leaf == NO_PAGE:
            return True
        page = self._read_leaf_of(key)
        sides = range(max(0, place - 1), min(self._count, place + 1))
        return not self._table or all(checked_row(page, side) is not None for side in sides)

    def _find_among_all(self, key: bytes) -> bytes:
        """Find a sound row although a damaged one has misled the search, or raise BadPage."""
        page = self._read_leaf_of(key)
        for place in range(page[3] if self._table else 0):  # `page[3]` is its row count
            if (row := checked_row(page, place)) is not None and row[0] == key:
                return row[1]
        raise bad_row(self._leaf, (key, b""))
