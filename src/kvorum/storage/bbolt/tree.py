"""Traverses a bucket's B+tree. A page that is reached twice means corruption."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from operator import itemgetter
from typing import Final

from kvorum.runtime.clock import monotonic_s, read_deadline_s
from kvorum.storage.bbolt.format import BRANCH, BUCKET_FLAG
from kvorum.storage.bbolt.packed_rows import PackedRows
from kvorum.storage.bbolt.pages import (
    BadPage,
    Page,
    Pages,
    Place,
    Row,
    branch_children,
    leaf_rows,
    places_below,
)

BATCH_BYTES: Final = 1 << 18
"""A chunk of rows ends with the leaf that reaches this many bytes of pages: about 1 ms of work."""

_first = itemgetter(0)


class Owners:
    """The bucket that owns each page, to detect a page shared by two."""

    __slots__ = ("_of_page",)

    def __init__(self, page_count: int) -> None:
        self._of_page = array("I", bytes(4 * page_count))

    def claim(self, page_id: int, run: int, owner: int) -> None:
        """Assign a page run to `owner`, which is above 0."""
        of_page = self._of_page
        if run == 1 and not of_page[page_id]:  # nearly always
            of_page[page_id] = owner
            return
        for one in range(page_id, page_id + run):
            if of_page[one] not in {0, owner}:
                raise BadPage(one, "multiple references")
            of_page[one] = owner


def walk(
    pages: Pages, root: int, start: bytes, owners: Owners, owner: int, bucket: bytes | None
) -> Iterator[list[Row]]:
    """Yield the rows from `start` in key order, in chunks of up to about `BATCH_BYTES`.

    `bucket` is None for the root bucket. A slow disk makes the chunks smaller.

    Raises:
        BadPage: the tree is corrupt.
    """
    element_flag = BUCKET_FLAG if bucket is None else 0
    for leaves in _walk_leaves(pages, root, start, owners, owner):
        rows: list[Row] = []
        for page_id, page in leaves:
            rows += leaf_rows(page_id, page, element_flag, bucket or b"")
        if rows and rows[0][0] < start:
            del rows[: bisect_left(rows, start, key=_first)]
        if rows:
            yield rows


def walk_packed(
    pages: Pages, root: int, owners: Owners, owner: int, bucket: bytes
) -> Iterator[PackedRows]:
    """Like `walk`, for all rows of a bucket other than the root."""
    for leaves in _walk_leaves(pages, root, b"", owners, owner):
        rows = PackedRows()
        for page_id, page in leaves:
            rows.add_leaf(page_id, page, bucket)
        yield rows


def _walk_leaves(
    pages: Pages, root: int, start: bytes, owners: Owners, owner: int
) -> Iterator[list[tuple[int, Page]]]:
    """Yield the leaves of each chunk, with their page IDs. Their rows are not checked."""
    met = bytearray(pages.high_water)
    leaves: list[tuple[int, Page]] = []
    room_bytes, end_s = BATCH_BYTES, read_deadline_s()
    stack: list[Place] = [(root, b"", None, 0)]  # no key bounds, and depth 0
    while stack:
        page_id, low, high, _ = place = stack.pop()
        if page_id < len(met) and met[page_id]:  # before its bounds, which it then fails as well
            raise BadPage(page_id, "multiple references")
        kind, page = pages.read(page_id, low, high)
        run = page[4]  # the page count, overflow pages included
        for one in range(page_id, page_id + run):
            if met[one]:
                raise BadPage(page_id, "multiple references")
            met[one] = 1
        owners.claim(page_id, run, owner)
        if kind == BRANCH:
            stack += reversed(_children_from(place, page, start))
            continue
        leaves.append((page_id, page))
        room_bytes -= run * pages.page_size
        if room_bytes <= 0 or monotonic_s() >= end_s:
            yield leaves
            leaves, room_bytes, end_s = [], BATCH_BYTES, read_deadline_s()
    if leaves:
        yield leaves


def _children_from(place: Place, page: Page, start: bytes) -> list[Place]:
    """Return the children of a branch that can have keys from `start` on."""
    keys, children = branch_children(place[0], page)
    return places_below(place, keys, children)[bisect_right(keys, start, 1) - 1 :]


def find(pages: Pages, root: int, key: bytes, bucket: bytes) -> bytes | None:
    place: Place = root, b"", None, 0  # no key bounds, and depth 0
    while True:
        page_id, low, high, _ = place
        kind, page = pages.read(page_id, low, high)
        if kind != BRANCH:
            return find_in(leaf_rows(page_id, page, element_flag=0, bucket=bucket), key)
        place = _children_from(place, page, key)[0]


def find_in(rows: list[Row], key: bytes) -> bytes | None:
    """Return the value of `key` in sorted rows."""
    place = bisect_left(rows, key, key=_first)
    return rows[place][1] if place < len(rows) and rows[place][0] == key else None


def last_row(pages: Pages, root: int, bucket: bytes) -> Row | None:
    """Return the row with the highest key, or None if the bucket is empty."""
    met = bytearray(pages.high_water)
    stack: list[Place] = [(root, b"", None, 0)]  # no key bounds, and depth 0
    while stack:
        page_id, low, high, _ = place = stack.pop()
        kind, page = pages.read(page_id, low, high)
        if met[page_id]:
            raise BadPage(page_id, "multiple references")
        met[page_id] = 1
        if kind == BRANCH:
            stack += _children_from(place, page, b"")  # the last is next; others if it is empty
            continue
        if rows := leaf_rows(page_id, page, element_flag=0, bucket=bucket):
            return rows[-1]
    return None
