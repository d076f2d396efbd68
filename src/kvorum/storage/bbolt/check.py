"""Verifies a bbolt file and reports all of its problems.

The texts are those of bbolt's own check, which `etcdutl snapshot status` prints. As there, one
corrupt meta page is no problem: a crash may leave that, which is why there are two.
"""

from struct import Struct
from typing import Final

from kvorum.storage.bbolt.format import (
    BRANCH,
    BUCKET_FLAG,
    COUNT_MANY,
    HEADER_BYTES,
    NO_FREELIST,
    PAGE_HEADER,
    Meta,
)
from kvorum.storage.bbolt.pages import (
    FIRST_DATA_PAGE,
    BadPage,
    Page,
    Pages,
    Place,
    branch_children,
    bucket_of,
    leaf_rows,
    places_below,
)

PROBLEMS_MAX: Final = 100_000
"""Further problems are not listed: a line takes more memory than its page's state."""

_REACHABLE: Final = 1
_FREE: Final = 2
_MET: Final = bytes([_REACHABLE])
_ID = Struct("<Q")


def check_file(pages: Pages, meta: Meta) -> list[str]:
    check = _Check(pages)
    if meta.freelist != NO_FREELIST:
        check.freelist(meta.freelist)
    for name, value in check.tree(meta.root, BUCKET_FLAG, bucket=b""):
        check.bucket(meta.root, name, value)
    if meta.freelist != NO_FREELIST:
        check.unreachable()
    return check.problems


class _Check:
    """The state of each page below the high-water mark, and the problems found."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._states = bytearray(pages.high_water)
        self._states[:FIRST_DATA_PAGE] = bytes([_REACHABLE]) * FIRST_DATA_PAGE
        self.problems: list[str] = []

    def _report(self, page_id: int, reason: str) -> None:
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(f"page {page_id}: {reason}")

    def freelist(self, page_id: int) -> None:
        """Check the freelist: no duplicates, and all below the high-water mark."""
        try:
            data, at = self._pages.freelist(page_id), HEADER_BYTES
        except BadPage as bad:
            self._report(bad.page_id, bad.reason)
            return
        _, _, count, overflow = PAGE_HEADER.unpack_from(data)
        self._states[page_id : page_id + overflow + 1] = bytes([_REACHABLE]) * (overflow + 1)
        if count == COUNT_MANY:
            (count,) = _ID.unpack_from(data, at)
            at += _ID.size
        end = at + count * _ID.size
        if end > len(data):
            self._report(page_id, f"{count} free pages do not fit into {len(data)} bytes")
            return
        for (free,) in _ID.iter_unpack(data[at:end]):
            self._free(free)

    def _free(self, page_id: int) -> None:
        if not FIRST_DATA_PAGE <= page_id < self._pages.high_water:
            self._report(page_id, f"out of bounds: {self._pages.high_water}")
        elif self._states[page_id] == _FREE:
            self._report(page_id, "already freed")
        elif self._states[page_id] == _REACHABLE:
            self._report(page_id, "reachable freed")
        else:
            self._states[page_id] = _FREE

    def bucket(self, root: int, name: bytes, value: bytes) -> None:
        """Check a row of the root bucket and its tree."""
        try:
            page_id, _ = bucket_of(root, name, value)
        except BadPage as bad:
            self._report(bad.page_id, bad.reason)
            return
        if page_id:  # 0: it is inline, and has no pages
            self.tree(page_id, element_flag=0, bucket=name)

    def tree(self, root: int, element_flag: int, bucket: bytes) -> list[tuple[bytes, bytes]]:
        """Check a tree. Returns its rows if they are buckets, which are few."""
        bucket_rows: list[tuple[bytes, bytes]] = []
        stack: list[Place] = [(root, b"", None, 0)]  # no key bounds, and depth 0
        while stack:
            page_id, low, high, _ = place = stack.pop()
            if page_id >= FIRST_DATA_PAGE and self._states[page_id : page_id + 1] == _MET:
                self._report(page_id, "multiple references")  # so it is out of bounds as well
                continue
            try:
                kind, page = self._pages.read(page_id, low, high)
                if not self._reach(page_id, page):
                    continue
                if kind == BRANCH:
                    stack += reversed(places_below(place, *branch_children(page_id, page)))
                    continue
                rows = leaf_rows(page_id, page, element_flag, bucket)
                if element_flag:
                    bucket_rows += rows
            except BadPage as bad:
                self._report(bad.page_id, bad.reason)
                if page_id < self._pages.high_water:
                    self._states[page_id] = _REACHABLE
        return bucket_rows

    def _reach(self, page_id: int, page: Page) -> bool:
        """Mark a page and its overflow (`page[4]` in all) reachable. False if one already was."""
        states = self._states
        if page[4] == 1 and not states[page_id]:  # nearly always: a run of one page, not met yet
            states[page_id] = _REACHABLE
            return True
        is_new = True
        for one in range(page_id, page_id + page[4]):
            state = states[one]
            if state:
                self._report(
                    one, "multiple references" if state == _REACHABLE else "reachable freed"
                )
                is_new = is_new and state != _REACHABLE
            states[one] = _REACHABLE
        return is_new

    def unreachable(self) -> None:
        """Report the pages that are neither reachable nor free."""
        page_id = self._states.find(0)
        while page_id >= 0:
            self._report(page_id, "unreachable unfreed")
            page_id = self._states.find(0, page_id + 1)
