"""One step of a scrub: it reads pages of a tree from the file again, and checks all of them."""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.errors import CorruptionError
from kvorum.storage.bbolt.format import BRANCH
from kvorum.storage.bbolt.nodes import NO_PAGE, Branch, Node, page_of, read_leaf
from kvorum.storage.bbolt.pages import (
    BadPage,
    Pages,
    bad_row,
    branch_children,
    damaged_places,
    has_checksums,
    parse_leaf,
)

STEP_S: Final = 0.00025
STEP_LEAVES_MAX: Final = 64
"""Also bounds what one step adds to a commit, if its leaves lack checksums."""


@dataclass(slots=True)
class Scrubbed:
    """What a step has found."""

    next_key: bytes | None = None
    """Where the next step starts; None at the end of the bucket."""
    errors: list[CorruptionError] = field(default_factory=list)
    unchecked: list[tuple[bytes, int]] = field(default_factory=list)
    """The first key and the size of each sound leaf that has no checksums."""


def scrub_step(pages: Pages, root: Node, bucket: bytes, start: bytes) -> Scrubbed:
    """Check the pages from the key `start` on, for `STEP_S`, and at least one leaf."""
    found, leaves_count, end_s = Scrubbed(), 0, monotonic_s() + STEP_S
    for low, node in _nodes_from(root, b"", start):
        if leaves_count >= STEP_LEAVES_MAX or (leaves_count and monotonic_s() >= end_s):
            found.next_key = low
            break
        try:
            if isinstance(node, Branch):
                _check_branch(pages, node)
            else:
                leaves_count += 1
                _check_leaf(pages, node, bucket, found)
        except BadPage as bad:
            found.errors.append(pages.damaged(bad, bucket))
        except CorruptionError as error:  # an I/O error
            found.errors.append(error)
    return found


def _nodes_from(node: Node, low: bytes, start: bytes) -> Iterator[tuple[bytes, Node]]:
    """Yield the leaves from `start` and the branches that begin there, each with its lowest key."""
    if isinstance(node, Branch):
        if low >= start:
            yield low, node
        for place in range(bisect_right(node.keys, start, 1) - 1, len(node.keys)):
            yield from _nodes_from(node.children[place], node.keys[place] if place else low, start)
    elif node != NO_PAGE:
        yield low, node


def _check_branch(pages: Pages, branch: Branch) -> None:
    # Reads use the branch in memory, but a snapshot and the next start need the file's.
    kind, page = pages.read(branch.page_id)
    expected = branch.keys, [*map(page_of, branch.children)]
    if kind != BRANCH or branch_children(branch.page_id, page) != expected:
        raise BadPage(branch.page_id, "it has changed since the file was opened")


def _check_leaf(pages: Pages, page_id: int, bucket: bytes, found: Scrubbed) -> None:
    page = read_leaf(pages, page_id)
    rows = parse_leaf(page_id, page, 0)
    damaged = damaged_places(page, rows, bucket)
    found.errors += [pages.damaged(bad_row(page_id, rows[place]), bucket) for place in damaged]
    if not (damaged or has_checksums(page)):
        found.unchecked.append((rows[0][0], page[4] * pages.page_size))
