"""Reproduces stock's RBAC decisions for inverted ranges.

A range that ends before it starts has no keys, but all members must agree whether a transaction
with one is denied. Stock looks permissions up in a red-black interval tree whose pruning is only
correct for valid ranges. For inverted requests the result depends on the tree's shape, as does
every result once a permission is itself inverted (3.5 and older accept those). So this builds the
same tree: ordered by start, since 3.7 then by end, and filled in permission order.

Source: 60,000 responses of stock 3.4.23, 3.5.1 and 3.6.16 to random permissions and requests; for
the tree, Cormen and others, Introduction to Algorithms, chapters 13 and 14, and etcd pkg/adt (3.7).
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import final

from kvorum.proto.ranges import EVERYTHING_AFTER

type Place = tuple[bool, bytes]
"""A comparable key. The empty key sorts last."""


class _Node:
    """One permission interval, with its left and right subtrees."""

    __slots__ = ("begin", "children", "end", "end_max", "is_red", "parent")

    def __init__(self, begin: Place, end: Place, parent: _Node | None) -> None:
        self.begin, self.end = begin, end
        self.end_max = end
        """The highest interval end in this subtree, once the tree is filled."""
        self.parent = parent
        self.children: list[_Node | None] = [None, None]
        """Left and right, so that a side is an index: 0 or 1."""
        self.is_red = True

    def intersects(self, begin: Place, end: Place) -> bool:
        return begin < self.end and not (begin < self.begin and end <= self.begin)

    def set_end_max(self) -> Place:
        self.end_max = max([self.end, *(node.set_end_max() for node in self.children if node)])
        return self.end_max


@final
class PermissionTree:
    """An interval tree, filled in the order of the user's roles and of their permissions."""

    def __init__(self, intervals: Iterable[tuple[bytes, bytes]], *, orders_by_end: bool) -> None:
        self._orders_by_end = orders_by_end
        self._root: _Node | None = None
        bounds: set[bytes] = set()
        for begin, end in intervals:
            self._add(_place(begin), _place(end))
            bounds |= {begin, end}
        self._bounds = sorted(bounds)
        if self._root is not None:
            self._root.set_end_max()

    def permits_between(self, first: bytes, last: bytes) -> bool:
        """Return True only if every key in `[first, last]` is permitted.

        A lookup only asks whether its key is below a bound, so keys between two bounds fare alike.
        """
        is_alike = bisect_right(self._bounds, first) == bisect_right(self._bounds, last)
        return is_alike and self.permits(first, range_end=b"")

    def permits(self, key: bytes, range_end: bytes) -> bool:
        r"""Return whether a range is permitted. `range_end` is "" for one key, "\0" for no end."""
        if not range_end:
            return self._contains_key(key)
        begin, end = _place(key), _place(b"" if range_end == EVERYTHING_AFTER else range_end)
        reached: Place | None = None  # how far the intervals so far cover the range without a gap
        for node in self._intersecting(begin, end):
            if reached is None:
                if node.begin > begin:
                    return False
            elif reached < node.begin:
                return False
            reached = node.end if reached is None else max(reached, node.end)
        return reached is not None and reached >= end

    def _contains_key(self, key: bytes) -> bool:
        """Return whether a permission contains `key`, by the textbook's interval search.

        The search follows one path from the root: left if any interval there ends after the key,
        and otherwise right. With an inverted permission in the tree it can miss, as stock's does.
        """
        begin, end = _place(key), _place(key + b"\0")
        node = self._root
        while node is not None and not node.intersects(begin, end):
            left, right = node.children
            node = left if left is not None and left.end_max > begin else right
        return node is not None

    def _intersecting(self, begin: Place, end: Place) -> Iterator[_Node]:
        """Yield the intervals that intersect a range, in order, with stock's pruning."""
        stack: list[tuple[_Node | None, bool]] = [(self._root, False)]
        while stack:
            node, is_left_done = stack.pop()
            if node is None:
                continue
            if is_left_done:
                yield node
            elif node.intersects(begin, end):
                stack += [(node.children[1], False), (node, True), (node.children[0], False)]
            elif begin < node.begin and end <= node.begin:
                stack.append((node.children[0], False))
            elif node.begin < end and (node.begin >= begin or node.end_max > begin):
                stack += [(node.children[1], False), (node.children[0], False)]

    def _add(self, begin: Place, end: Place) -> None:
        parent, node, is_right = None, self._root, False
        while node is not None:
            is_tie = self._orders_by_end and begin == node.begin
            is_right = end >= node.end if is_tie else begin >= node.begin
            parent, node = node, node.children[is_right]
        added = _Node(begin, end, parent)
        if parent is None:
            self._root = added
        else:
            parent.children[is_right] = added
        self._balance(added)

    def _balance(self, node: _Node) -> None:
        """Restore the red-black invariants after an insert."""
        while (parent := node.parent) is not None and parent.is_red:
            grandparent = parent.parent
            assert grandparent is not None  # the root is black
            side = int(grandparent.children[1] is parent)
            uncle = grandparent.children[1 - side]
            if uncle is not None and uncle.is_red:
                parent.is_red = uncle.is_red = False
                grandparent.is_red = True
                node = grandparent
                continue
            if parent.children[1 - side] is node:
                self._rotate(parent, side)
                node, parent = parent, node
            parent.is_red, grandparent.is_red = False, True
            self._rotate(grandparent, 1 - side)
        assert self._root is not None
        self._root.is_red = False

    def _rotate(self, node: _Node, side: int) -> None:
        """Rotate `node` down to `side`."""
        parent, rises = node.parent, node.children[1 - side]
        assert rises is not None
        moves = node.children[1 - side] = rises.children[side]
        if moves is not None:
            moves.parent = node
        rises.children[side], rises.parent, node.parent = node, parent, rises
        if parent is None:
            self._root = rises
        else:
            parent.children[parent.children[1] is node] = rises


def _place(key: bytes) -> Place:
    return not key, key
