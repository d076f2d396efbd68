"""Which pages of a file are free. As in etcd, that is not stored: opening the file works it out.

A page that commit W wrote and commit F dropped belongs to the commits W to F - 1. It is reused once
F is durable, and none of those commits is read. So a long reader holds only the pages of its own
commit, and not those that are written and dropped beside it.
"""

from array import array
from collections.abc import Collection
from typing import Final

from kvorum.storage.bbolt.pages import FIRST_DATA_PAGE, BadPage

_FREE: Final = b"\1"
BLOCK_PAGES: Final = 4096
"""A search skips a block of this many pages where an earlier one has failed."""


class Freelist:
    """Allocates runs of consecutive pages for one commit after another. `run` is their length."""

    def __init__(self, high_water: int) -> None:
        """Begin with all data pages free; `claim` those in use."""
        self._is_free = bytearray(FIRST_DATA_PAGE) + _FREE * (high_water - FIRST_DATA_PAGE)
        self._written_in = array("Q", bytes(8 * high_water))
        """The commit that wrote each run, at its first page; 0 if it was there at the opening."""
        self._waiting: dict[int, list[tuple[int, int]]] = {}
        """The dropped runs, by the last commit that has them and may still be read."""
        self._searched: dict[int, int] = {}
        """For each length: no such run is free before this page."""
        self._too_long = [0] * (high_water // BLOCK_PAGES + 1)
        """For each block: no free run of this length touches it; 0 if that is not known."""
        self._txid = 0
        self.used_count = FIRST_DATA_PAGE
        """The number of pages that the newest commit has."""

    @property
    def high_water(self) -> int:
        return len(self._is_free)

    def claim(self, page_id: int, run: int) -> None:
        """Mark a run of the file as used. Raises BadPage if a page of it already is."""
        if (taken := self._is_free.find(0, page_id, page_id + run)) >= 0:
            raise BadPage(taken, "multiple references")
        self._is_free[page_id : page_id + run] = bytes(run)
        self.used_count += run

    def begin(self, txid: int, read: Collection[int]) -> None:
        """Begin a commit. All earlier ones must be durable; `read` has those that have a reader."""
        self._txid = txid
        self._searched.clear()
        for holder in [commit for commit in self._waiting if commit not in read]:
            # `holder` has no reader. Its runs now wait for the newest older commit that has one,
            # unless they were written after that.
            older_reader = max((commit for commit in read if commit < holder), default=-1)
            for page_id, run in self._waiting.pop(holder):
                if self._written_in[page_id] <= older_reader:
                    self._waiting.setdefault(older_reader, []).append((page_id, run))
                else:
                    self._is_free[page_id : page_id + run] = _FREE * run
                    for block in range(page_id // BLOCK_PAGES, (page_id + run) // BLOCK_PAGES + 1):
                        self._too_long[block] = 0

    def allocate(self, run: int) -> int:
        """Return the first page of the lowest free run, or of a new one at the end of the file."""
        page_id = self._find(run)
        if page_id < 0:
            page_id = self.high_water
            self._is_free += _FREE * run
            self._written_in.frombytes(bytes(8 * run))
            self._too_long += [0] * (self.high_water // BLOCK_PAGES + 1 - len(self._too_long))
        self.claim(page_id, run)
        self._searched[run] = page_id + run
        self._written_in[page_id] = self._txid
        return page_id

    def _find(self, run: int) -> int:
        """Return the first page of the lowest free run, or -1."""
        searched, too_long = self._searched.get(run, 0), self._too_long
        for block in range(searched // BLOCK_PAGES, len(too_long)):
            if not 0 < too_long[block] <= run:
                start = block * BLOCK_PAGES
                low, high = max(searched, start - run + 1), start + BLOCK_PAGES + run - 1
                if (page_id := self._is_free.find(_FREE * run, low, high)) >= 0:
                    return page_id
                too_long[block] = run
        return -1

    def drop(self, page_id: int, run: int) -> None:
        """Take a run out of the tree. The previous commit still has it, so it is not free yet."""
        self._waiting.setdefault(self._txid - 1, []).append((page_id, run))
        self.used_count -= run
