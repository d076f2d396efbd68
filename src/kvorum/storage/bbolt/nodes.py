"""A bucket's B+tree as the engine holds it: branches in memory, and leaves in the mapped file.

A committed branch never changes. A commit copies the path to each leaf that it changes, so a reader
of an earlier root needs no lock.
"""

from bisect import bisect_right
from collections.abc import Callable, Generator, Iterator
from typing import Final, final

from kvorum.storage.bbolt.format import (
    BRANCH,
    CRC_BYTES,
    ELEMENT_BYTES,
    HEADER_BYTES,
    LEAF,
    OVERFLOW_BYTES,
    ROW_BYTES,
    crc32c,
    read_checksum,
    read_element,
    read_leaf_start,
)
from kvorum.storage.bbolt.pages import (
    BadPage,
    Page,
    Pages,
    Row,
    bad_row,
    branch_children,
    check_range,
    has_checksums,
    leaf_rows,
    parse_leaf,
    row_checksum,
)
from kvorum.storage.bbolt.tree import DEPTH_MAX
from kvorum.storage.buckets import KEY, Bucket
from kvorum.storage.damage import is_key_value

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
    """Reads a whole tree in steps, and validates the structure of every page of it.

    Only in the root bucket does it check the rows: one damaged row must not keep a member down.

    Args:
        pages: the file.
        claim: gets each run's first page and length. It must reject a page that it already has,
            which ends a cycle.
        on_rows: gets the rows of each leaf; with their values only in the root bucket.
        element_flag: see `parse_leaf`.

    Attributes:
        unchecked_count: the leaves without checksums.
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
        self.unchecked_count = 0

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
        if flag := self._element_flag:
            rows = leaf_rows(page_id, page, flag)
        else:
            rows = parse_leaf(page_id, page, 0, has_values=False)
        if rows:
            check_range(page_id, "leaf", rows[0][0], rows[-1][0], low, high)
            self._on_rows(rows)
            self.unchecked_count += not has_checksums(page)


def read_leaf(pages: Pages, page_id: int) -> Page:
    """Return a page that has to be a leaf. Raises BadPage."""
    kind, page = pages.read(page_id)
    if kind != LEAF:
        raise BadPage(page_id, "invalid type: branch")
    return page


def find_value(pages: Pages, root: Node, bucket: Bucket, key: bytes) -> bytes | None:
    """Return the value of one key. Raises BadPage unless its row, or its absence, is certain.

    Every read of a revision comes here. So it checks only the row that it returns.
    """
    node = root
    while isinstance(node, Branch):
        node = node.children[bisect_right(node.keys, key, 1) - 1]
    if node == NO_PAGE:
        return None
    data, start = pages.window, node * pages.page_size
    own_id, kind, count, overflow, first = read_leaf_start(data, start)
    end = start + (overflow + 1) * pages.page_size
    start += HEADER_BYTES
    table = start + ELEMENT_BYTES * count + OVERFLOW_BYTES
    is_checked = first == ROW_BYTES * count + OVERFLOW_BYTES
    if (
        own_id != node
        or kind != LEAF
        or not (is_checked or first == ELEMENT_BYTES * count)
        or node + overflow >= pages.high_water
        or start + first > end
    ):
        raise BadPage(node, "its header has changed since the file was opened")
    low, high = 0, count
    while low < high:
        middle = (low + high) >> 1
        element = start + ELEMENT_BYTES * middle
        _, pos, key_size, value_size = read_element(data, element)
        value_at = element + pos + key_size
        if value_at + value_size > end:
            return _find_among_all(pages, node, key, is_checked)
        found = data[value_at - key_size : value_at]
        if found == key:
            value = data[value_at : value_at + value_size]
            if is_checked:
                stored = read_checksum(data, table + CRC_BYTES * middle)[0]
                if stored == crc32c(crc32c(key_size, key), value):  # `row_checksum`, inlined
                    return value
            elif bucket is not KEY or is_key_value(value):
                return value
            raise bad_row(node, (key, value))
        if found < key:
            low = middle + 1
        else:
            high = middle
    if is_checked:  # the key is absent only if the rows on both sides of its place are sound
        page = read_leaf(pages, node)
        for place in range(max(0, low - 1), min(count, low + 1)):
            if checked_row(page, place) is None:
                return _find_among_all(pages, node, key, is_checked)
    return None


def _find_among_all(pages: Pages, page_id: int, key: bytes, is_checked: bool) -> bytes:
    """Find a sound row although a damaged one has misled the search, or raise BadPage."""
    page = read_leaf(pages, page_id)
    for place in range(page[3] if is_checked else 0):
        if (row := checked_row(page, place)) is not None and row[0] == key:
            return row[1]
    raise bad_row(page_id, (key, b""))


def row_at(page: Page, place: int) -> Row | None:
    """Return what one element of a leaf points to, or None if that is outside of the leaf."""
    data, base, end, _, _ = page
    element = base + HEADER_BYTES + ELEMENT_BYTES * place
    _, pos, key_size, value_size = read_element(data, element)
    value_at = element + pos + key_size
    if value_at + value_size > end:
        return None
    return data[value_at - key_size : value_at], data[value_at : value_at + value_size]


def checked_row(page: Page, place: int) -> Row | None:
    """Return one row of a leaf with checksums, or None if it is damaged."""
    data, base, _, count, _ = page
    at = base + HEADER_BYTES + ELEMENT_BYTES * count + OVERFLOW_BYTES + CRC_BYTES * place
    row = row_at(page, place)
    # Zeros would pass for a row without bytes, but no key is empty.
    if row is None or not row[0] or row_checksum(*row) != read_checksum(data, at)[0]:
        return None
    return row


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
    rows = leaf_rows(node, read_leaf(pages, node), 0) if node != NO_PAGE else []
    return rows[-1][0] if rows else b""
