"""Builds the key index of a leader's LMDB snapshot while it is still being downloaded.

LMDB's compacting copy writes each table depth first: a leaf follows its overflow pages, and the
leaves of a table are in key order. But no leaf names its table, and the root comes last. So every
leaf that starts with a revision is taken for one of the bucket `key`, and likewise for the tails
before them (`storage.layouts`). The index is only used if the finished trees have exactly those
leaves.
"""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from itertools import chain, zip_longest
from pathlib import Path
from typing import Final, TypeVar

from kvorum.errors import CorruptionError
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.restore import (
    STEP_KEYS,
    STEP_ROWS,
    Restorer,
    StoredIndex,
    finish_index,
    free_incrementally,
)
from kvorum.mvcc.revision import NEVER_COMPACTED, is_row
from kvorum.server.scheduling.time_budget import Background, next_turn
from kvorum.storage.layouts import TAIL_TABLES, GetTail, Splitter, tail_table_of
from kvorum.storage.lmdb_file import LIST_BYTES, LmdbFile
from kvorum.storage.lmdb_pages import META_PAGES, ForwardCursor, Pages

T = TypeVar("T")

POLL_S: Final = 0.02
HEAD_BYTES: Final = 128 * 1024
"""Enough for both meta pages."""


async def run_steps(steps: Generator[None, None, T]) -> T:
    """Run a generator to its result, one step per turn."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        await next_turn(Background.SNAPSHOT)


def free_in_background(index: KeyIndex) -> None:
    asyncio.get_running_loop().run_in_executor(None, free_incrementally, index)


def _cursor_over(pages: Pages, leaves: Iterable[int]) -> ForwardCursor:
    return ForwardCursor(pages, lambda _: iter(leaves))


class DownloadIndexer:
    """Indexes the file `path` as it grows. Always `close` it."""

    def __init__(self, path: Path, layout: int) -> None:
        self._path = path
        self._layout = layout
        self._tail_leaves = [array("q") for _ in TAIL_TABLES]
        self._tail_cursors: list[ForwardCursor] = []
        # The compact revision is in a later table.
        self._restorer: Restorer | None = Restorer(KeyIndex(), {}, NEVER_COMPACTED)
        self._leaves = array("q")
        self._next_page = META_PAGES
        self._last_row = b""
        self._is_complete = False
        self._task = asyncio.ensure_future(self._follow(self._restorer))

    async def result(self, database: LmdbFile) -> StoredIndex | None:
        """Return the index of the finished download, or None if it must be built from the tree.

        Raises:
            CorruptionError: the tree is corrupt.
        """
        self._is_complete = True
        if not await self._task or not await run_steps(self._has_leaves(database)):
            self.close()
            return None
        assert self._restorer is not None
        stored = await run_steps(finish_index(self._restorer, database))
        self._restorer = None
        return stored

    def close(self) -> None:
        """Stop, and free the index unless `result` has returned it. Idempotent."""
        self._task.cancel()
        restorer, self._restorer = self._restorer, None
        if restorer is not None:
            free_in_background(restorer.index)

    async def _follow(self, restorer: Restorer) -> bool:
        """Index the pages as they arrive. Returns False if some are invalid."""
        seen_bytes = HEAD_BYTES
        try:
            while True:
                is_last, size_bytes = self._is_complete, self._path.stat().st_size
                if is_last or size_bytes > seen_bytes:
                    seen_bytes = size_bytes
                    with closing(Pages(self._path)) as pages:
                        await run_steps(self._add_leaves(restorer, pages))
                    await next_turn(Background.SNAPSHOT)
                else:
                    await asyncio.sleep(POLL_S)
                if is_last:
                    return True
        except (OSError, CorruptionError):
            return False  # a wrong guess, or a fault that reading the tree reports

    def _add_leaves(self, restorer: Restorer, pages: Pages) -> Generator[None, None, None]:
        rows_count, step_page = 0, self._next_page
        step_pages = 2 * LIST_BYTES // pages.page_bytes
        splitter, tails = Splitter(self._path, self._layout, pages.page_bytes), self._tails(pages)
        while self._next_page < pages.present_count:
            number, self._next_page = pages.next_leaf(self._next_page, step_pages)
            first_key = pages.first_key(number) if number else b""
            if (table := tail_table_of(first_key)) is not None:
                self._tail_leaves[table].append(number)
            elif is_row(first_key):
                rows = pages.leaf(number, self._last_row)
                splitter.join_rows(rows, tails)
                restorer.add(rows)
                self._leaves.append(number)
                self._last_row = rows[-1][0]
                rows_count += len(rows)
            if rows_count >= STEP_ROWS or self._next_page - step_page >= step_pages:
                yield
                rows_count, step_page = 0, self._next_page

    def _tails(self, pages: Pages) -> list[GetTail]:
        """Return the lookups of tails, which continue where those in the previous map ended."""
        if not self._tail_cursors:
            self._tail_cursors = [_cursor_over(pages, leaves) for leaves in self._tail_leaves]
        for cursor in self._tail_cursors:
            cursor.pages = pages
        return [cursor.get for cursor in self._tail_cursors]

    def _has_leaves(self, database: LmdbFile) -> Generator[None, None, bool]:
        pairs: Iterator[tuple[int | None, int | None]]
        pairs = zip_longest(database.revision_leaves(), chain(*self._tail_leaves, self._leaves))
        for count, (expected, actual) in enumerate(pairs):
            if expected != actual:
                return False
            if count % STEP_KEYS == 0:
                yield
        return True
