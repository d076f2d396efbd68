"""Space usage as a tree of prefixes with their largest keys, in bounded memory.

A tree that grows too large drops its lightest prefixes. They still count towards their parents, and
the figures of every prefix that remains are exact.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import heappush, heappushpop
from typing import NamedTuple

from kvorum.ops.keys.browse import SEPARATOR, prefix_below
from kvorum.ops.keys.sizes import Usage

NODES_MAX = 8_000
LARGEST_MAX = 20
DEPTH_MAX = 16
NAME_BYTES_MAX = 512


class LargeKey(NamedTuple):
    """One of the largest keys under a prefix."""

    size: int
    """Of the key and its value."""
    name: bytes
    is_truncated: bool
    """`name` is only the beginning of the key."""


@dataclass(slots=True, eq=False)
class Node:
    """A prefix. Its figures include all keys under it."""

    prefix: bytes
    usage: Usage = field(default_factory=Usage)
    largest: list[LargeKey] = field(default_factory=list)
    """A min-heap."""
    children: dict[bytes, Node] = field(default_factory=dict)
    is_pruned: bool = False
    """It has dropped a child."""

    @property
    def weight(self) -> int:
        return self.usage.bytes + self.usage.revisions_bytes

    def walk(self) -> Iterator[Node]:
        """Yield this node and its descendants, parents first."""
        yield self
        for child in self.children.values():
            yield from child.walk()


class UsageTree:
    """The usage under one prefix. Add all keys in ascending order, and then any old revisions."""

    def __init__(self, prefix: bytes) -> None:
        self.root = Node(prefix)
        self._count = 1
        self._last: tuple[bytes | None, list[Node]] = None, []
        """The last key up to its last separator, and its path, which its siblings share."""

    def add_key(self, key: bytes, size: int) -> None:
        large = LargeKey(size, key[:NAME_BYTES_MAX], len(key) > NAME_BYTES_MAX)
        parent = large.name[: large.name.rfind(SEPARATOR) + 1]
        if parent != self._last[0]:
            self._last = parent, self._path(large.name, is_in_order=True)
        for node in self._last[1]:
            node.usage.keys += 1
            node.usage.bytes += size
            (heappush if len(node.largest) < LARGEST_MAX else heappushpop)(node.largest, large)

    def add_revision(self, key: bytes, size: int) -> None:
        for node in self._path(key[:NAME_BYTES_MAX], is_in_order=False):
            node.usage.revisions += 1
            node.usage.revisions_bytes += size

    def remove_revision(self, key: bytes, size: int) -> None:
        """Undo an `add_revision`."""
        for node in self._path(key[:NAME_BYTES_MAX], is_in_order=False):
            node.usage.revisions -= 1
            node.usage.revisions_bytes -= size

    def clear_revisions(self) -> None:
        for node in self.root.walk():
            node.usage.revisions = node.usage.revisions_bytes = 0

    def find(self, prefix: bytes) -> Node | None:
        node: Node | None = self.root
        while node and node.prefix != prefix:
            is_below = prefix.startswith(node.prefix)
            node = node.children.get(prefix_below(node.prefix, prefix)) if is_below else None
        return node

    def _path(self, key: bytes, *, is_in_order: bool) -> list[Node]:
        """Return the nodes that a key counts towards, and create those that are new."""
        path = [node := self.root]
        while len(path) <= DEPTH_MAX and (below := prefix_below(node.prefix, key)) != node.prefix:
            if below not in node.children:
                if node.is_pruned and not is_in_order:
                    break  # it may have been dropped, and would come back without its keys
                node.children[below] = Node(below)
                self._count += 1
            path.append(node := node.children[below])
        if self._count > NODES_MAX:
            self._prune(path)
        return path

    def _prune(self, path: list[Node]) -> None:
        """Keep the heavier half, and `path`, to which the next keys may belong."""
        # No child outweighs its parent, and the sort is stable, so these form a tree.
        kept = {*sorted(self.root.walk(), key=lambda node: -node.weight)[: NODES_MAX // 2], *path}
        for node in kept:
            children = {prefix: one for prefix, one in node.children.items() if one in kept}
            node.is_pruned |= len(children) < len(node.children)
            node.children = children
        self._count = len(kept)
