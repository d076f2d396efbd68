"""A bucket's B+tree as the engine holds it: branches in memory, and leaves in the mapped file.

A committed branch never changes. A commit copies the path to each leaf that it changes, so a reader
of an earlier root needs no lock.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Callable, Generator, Iterator
from typing import Final, final

from kvorum.storage.bbolt.format import (
    BRANCH,
    ELEMENT_BYTES,
    HEADER_BYTES,
    LEAF,
    read_element,
    read_header,
)
from kvorum.storage.bbolt.pages import (
    BadPage,
    Page,
    Pages,
    Row,
    branch_children,
    check_range,
    leaf_rows,
)
from kvorum.storage.bbolt.tree import DEPTH_MAX

NO_PAGE: Final = 0
"""As a root: the bucket is empty. As the page of a branch: it has not been written yet."""
STEP_BYTES: Final = 1 << 19
"""Validating leaves of this size takes up to 2 ms."""


@final
class Branch:
    """A branch page. Its children are all leaves, or all branches of one height."""

    __slots__ = ("children", "keys", "page_id", "run")

    def __init__(
        self, keys: list[bytes], children: list[Node], page_id: int = NO_PAGE, run: int = 0
    ) -> None:
        self.keys, self.children = keys, children
        self.page_id, self.run = page_id, run


type Node = Branch | int
"""A leaf is its page ID."""


def page_of(node: Node) -> int:
    return node if isinstance(node, int) else node.page_id


class TreeLoader:
    """Reads a whole tree in steps, and validates every page of it.

    Args:
        pages: the file.
        claim: gets each run's first page and length. It must reject a page that it already has,
            which ends a cycle.
        on_rows: gets the rows of each leaf; with their values only in the root bucket.
        element_flag: see `leaf_rows`.
    """

    def __init__(
        self,
        pages: Pages,
        claim: Callable[[int, int], None],
        on_rows: Callable[[list[Row]], None],
        element_flag: int = 0,
    ) -> None:
        self._pages, self._claim, self._on_rows = pages, claim, on_rows
        self._element_flag = element_flag
        self._leaf_depth = -1
        self._step_bytes = 0

    def load(self, root: int) -> Generator[None, None, Node]:
        """Return the tree at page `root`. Raises BadPage."""
        nodes = yield from self._load([root], [b""], None, 0)
        return nodes[0]

    def _load(
        self, page_ids: list[int], lows: list[bytes], end: bytes | None, depth: int
    ) -> Generator[None, None, list[Node]]:
        """Return sibling nodes. The keys of each are from its `low` up to the next, or `end`."""
        nodes: list[Node] = []
        for place, page_id in enumerate(page_ids):
            low, high = lows[place], lows[place + 1] if place + 1 < len(lows) else end
            kind, page = self._pages.read(page_id)
            self._claim(page_id, page[4])
            if kind == BRANCH:
                if depth >= DEPTH_MAX:
                    raise BadPage(page_id, f"more than {DEPTH_MAX} levels of branches")
                keys, below = branch_children(page_id, page)
                check_range(page_id, "branch", keys[0], keys[-1], low, high)
                children = yield from self._load(below, keys, high, depth + 1)
                nodes.append(Branch(keys, children, page_id, page[4]))
                continue
            self._load_leaf(page_id, page, low, high, depth)
            nodes.append(page_id)
            self._step_bytes += page[2] - page[1]
            if self._step_bytes >= STEP_BYTES:
                self._step_bytes = 0
                yield
        return nodes

    def _load_leaf(
        self, page_id: int, page: Page, low: bytes, high: bytes | None, depth: int
    ) -> None:
        if self._leaf_depth not in {-1, depth}:
            raise BadPage(page_id, f"a leaf at depth {depth}, others at {self._leaf_depth}")
        self._leaf_depth = depth
        flag = self._element_flag
        if rows := leaf_rows(page_id, page, flag, has_values=flag != 0):
            check_range(page_id, "leaf", rows[0][0], rows[-1][0], low, high)
            self._on_rows(rows)


def read_leaf(pages: Pages, page_id: int) -> tuple[list[Row], int]:
    """Return a leaf's rows, and the length of its run. Raises BadPage."""
    kind, page = pages.read(page_id)
    if kind != LEAF:
        raise BadPage(page_id, "invalid type: branch")
    return leaf_rows(page_id, page, 0), page[4]


def find_value(pages: Pages, root: Node, key: bytes) -> bytes | None:
    """Return the value of one key. Raises BadPage.

    Every read of a revision comes here. So it relies on the checks of `TreeLoader`, and notices
    later damage only in the leaf's header.
    """
    node = root
    while isinstance(node, Branch):
        node = node.children[bisect_right(node.keys, key, 1) - 1]
    if node == NO_PAGE:
        return None
    data, start = pages.window, node * pages.page_size
    own_id, kind, high, _ = read_header(data, start)
    if own_id != node or kind != LEAF:
        raise BadPage(node, "its header has changed since the file was opened")
    start += HEADER_BYTES
    low = 0
    try:
        while low < high:
            middle = (low + high) >> 1
            element = start + ELEMENT_BYTES * middle
            _, pos, key_size, value_size = read_element(data, element)
            value_at = element + pos + key_size
            found = data[value_at - key_size : value_at]
            if found == key:
                return data[value_at : value_at + value_size]
            if found < key:
                low = middle + 1
            else:
                high = middle
    except struct.error:
        raise BadPage(node, "its elements go beyond the end of the file") from None
    return None


def leaves_from(node: Node, start: bytes) -> Iterator[int]:
    """Yield the leaves that can have keys from `start` on, in key order."""
    if isinstance(node, Branch):
        for child in node.children[bisect_right(node.keys, start, 1) - 1 :]:
            yield from leaves_from(child, start)
    elif node != NO_PAGE:
        yield node


def last_key(pages: Pages, node: Node) -> bytes:
    """Return the highest key, or b"" if there is none. Raises BadPage."""
    if isinstance(node, Branch):
        for child in reversed(node.children):
            if key := last_key(pages, child):
                return key
        return b""
    rows = read_leaf(pages, node)[0] if node != NO_PAGE else []
    return rows[-1][0] if rows else b""
