"""A bucket's B+tree as the engine holds it: branches in memory, and leaves in the mapped file.

A committed branch never changes. A commit copies the path to each leaf that it changes, so a reader
of an earlier root needs no lock.
"""

from bisect import bisect_right
from collections.abc import Callable, Generator, Iterator
from typing import Final, final

from kvorum.storage.bbolt.format import BRANCH, LEAF
from kvorum.storage.bbolt.pages import (
    BadPage,
    Page,
    Pages,
    Place,
    Row,
    branch_children,
    check_outer_elements,
    has_checksums,
    leaf_rows,
    parse_leaf,
    places_below,
)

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
    """Reads a whole tree in steps, and validates how its pages fit together.

    Only in the root bucket does it check the rows: one damaged row must not keep a member down. Of
    a leaf with checksums it reads just the first and the last key. Reads and the scrub check the
    rest.

    Args:
        pages: the file.
        claim: gets each run's first page and length. It must reject a page that it already has,
            which ends a cycle.
        element_flag: see `parse_leaf`.

    Attributes:
        headers: the rows of the root bucket.
        row_count: the rows of any other bucket.
        unchecked_count: its leaves without checksums.
    """

    def __init__(
        self, pages: Pages, claim: Callable[[int, int], None], element_flag: int = 0
    ) -> None:
        self._pages, self._claim, self._element_flag = pages, claim, element_flag
        self._leaf_depth = -1
        self._step_bytes = 0
        self.headers: list[Row] = []
        self.row_count = self.unchecked_count = 0

    def load(self, root: int) -> Generator[None, None, Node]:
        """Return the tree at page `root`. Raises BadPage."""
        nodes = yield from self._load([(root, b"", None, 0)])  # no key bounds, and depth 0
        return nodes[0]

    def _load(self, places: list[Place]) -> Generator[None, None, list[Node]]:
        """Load the subtree at each of the sibling `places`, and return their top nodes."""
        nodes: list[Node] = []
        for place in places:
            page_id, low, high, depth = place
            kind, page = self._pages.read(page_id, low, high)
            self._claim(page_id, page[4])  # the page count, overflow pages included
            if kind == BRANCH:
                keys, below = branch_children(page_id, page)
                children = yield from self._load(places_below(place, keys, below))
                nodes.append(Branch(keys, children, page_id, page[4]))
                continue
            self._load_leaf(page_id, page, depth)
            nodes.append(page_id)
            self._step_bytes += page[2] - page[1]  # the run's end minus its start
            if self._step_bytes >= STEP_BYTES:
                self._step_bytes = 0
                yield
        return nodes

    def _load_leaf(self, page_id: int, page: Page, depth: int) -> None:
        """Validate a leaf, and count its rows (`page[3]`). Raises BadPage."""
        if self._leaf_depth not in {-1, depth}:
            raise BadPage(page_id, f"a leaf at depth {depth}, others at {self._leaf_depth}")
        self._leaf_depth = depth
        if flag := self._element_flag:
            self.headers += leaf_rows(page_id, page, flag)
        elif page[3] and has_checksums(page):
            check_outer_elements(page_id, page)
        else:
            self.unchecked_count += bool(parse_leaf(page_id, page, 0, has_values=False))
        self.row_count += page[3]


def read_leaf(pages: Pages, page_id: int, low: bytes, high: bytes | None) -> Page:
    """Return a page that has to be a leaf within these bounds. Raises BadPage."""
    kind, page = pages.read(page_id, low, high)
    if kind != LEAF:
        raise BadPage(page_id, "invalid type: branch")
    return page


def high_of(branch: Branch, place: int, high: bytes | None) -> bytes | None:
    """Return the upper bound of a branch's child, given that of the branch."""
    return branch.keys[place + 1] if place + 1 < len(branch.keys) else high


def nodes_from(
    node: Node, start: bytes, low: bytes = b"", high: bytes | None = None
) -> Iterator[tuple[Node, bytes, bytes | None]]:
    """Yield the nodes that can have keys from `start` on, with their bounds, in pre-order."""
    if node != NO_PAGE:
        yield node, low, high
    if isinstance(node, Branch):
        for place in range(bisect_right(node.keys, start, 1) - 1, len(node.keys)):
            child = node.children[place]
            yield from nodes_from(child, start, node.keys[place], high_of(node, place, high))


def leaves_from(pages: Pages, root: Node, start: bytes) -> Iterator[tuple[int, Page]]:
    """Read the leaves that can have keys from `start` on, in key order. Raises BadPage."""
    for node, low, high in nodes_from(root, start):
        if isinstance(node, int):
            yield node, read_leaf(pages, node, low, high)


def last_leaf_low(node: Node) -> bytes:
    """Return the lower bound of a tree's last leaf."""
    low = b""
    while isinstance(node, Branch):
        low, node = node.keys[-1], node.children[-1]
    return low


def last_key(pages: Pages, node: Node, low: bytes = b"", high: bytes | None = None) -> bytes:
    """Return the highest key, or b"" if there is none. Raises BadPage."""
    if isinstance(node, Branch):
        for place in reversed(range(len(node.keys))):
            bounds = node.keys[place], high_of(node, place, high)
            if key := last_key(pages, node.children[place], *bounds):
                return key
        return b""
    rows = leaf_rows(node, read_leaf(pages, node, low, high), 0) if node != NO_PAGE else []
    return rows[-1][0] if rows else b""
