"""The permutation that Go's `sort.Sort` produces, for results that etcd stores.

Go's sort is not stable, and etcd stores a role's permissions in the order that it leaves them in.
Members agree only if equal keys land in the same places, so every swap here matters.

Source: pattern-defeating quicksort (Peters, 2021) with the parameters of Go 1.19 to 1.26;
`tests/unit/golang/test_sort.py` compares it with the Go toolchain.
"""

from collections.abc import Callable, Iterable
from typing import Final

_INSERTION_MAX: Final = 12
_LONG: Final = 50
"""From this length on, the pivot is a ninther (a median of three medians), and `_finish` shifts."""
_SHIFTS_MAX: Final = 5
_NINTHER_INVERSIONS: Final = 12
_UINT64: Final = 2**64 - 1


def go_sorted[T](items: Iterable[T], key: Callable[[T], bytes]) -> list[T]:
    """Return the items sorted by `key`, with ties in the order that Go leaves them in."""
    given = list(items)
    sorter = _Sorter([key(item) for item in given])
    sorter.sort(0, len(given), len(given).bit_length())
    return [given[position] for position in sorter.order]


class _Sorter:
    """Permutes `keys`, and `order` along with it. Ranges are half-open."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys = keys
        self.order = list(range(len(keys)))

    def swap(self, one: int, other: int) -> None:
        keys, order = self.keys, self.order
        keys[one], keys[other] = keys[other], keys[one]
        order[one], order[other] = order[other], order[one]

    def sort(self, start: int, end: int, budget: int) -> None:
        """Sort a range; after `budget` unbalanced partitions, fall back to heapsort."""
        keys, balanced, untouched = self.keys, True, True
        while (size := end - start) > _INSERTION_MAX:
            if not budget:
                self._heapsort(start, size)
                return
            if not balanced:
                self._scatter(start, size)
                budget -= 1
            pivot, inversions = self._pivot(start, size)
            if inversions == _NINTHER_INVERSIONS:  # all samples descend, so reverse the range
                for offset in range(size // 2):
                    self.swap(start + offset, end - 1 - offset)
                pivot, inversions = start + end - 1 - pivot, 0
            if balanced and untouched and not inversions and self._finish(start, end):
                return
            # No key in the range is below the one before it. If the pivot equals that one, its
            # equals only need to be moved to the left.
            repeats = start > 0 and keys[start - 1] >= keys[pivot]
            self.swap(start, pivot)
            if repeats:
                start, _ = self._split(start, end, keys[start].__ge__)
                continue
            right, untouched = self._split(start, end, keys[start].__gt__)
            middle = right - 1
            self.swap(start, middle)
            shorter, longer = (start, middle), (right, end)
            if middle - start >= end - middle:
                shorter, longer = longer, shorter
            balanced = min(middle - start, end - middle) >= size // 8
            self.sort(*shorter, budget)
            start, end = longer
        for position in range(start + 1, end):
            self._sink(position, start)

    def _sink(self, position: int, floor: int) -> None:
        """Move a key left past the greater ones, down to `floor`: a step of insertion sort."""
        while position > floor and self.keys[position] < self.keys[position - 1]:
            self.swap(position, position - 1)
            position -= 1

    def _split(self, start: int, end: int, goes_left: Callable[[bytes], bool]) -> tuple[int, bool]:
        """Partition what follows the pivot. Return the boundary, and whether nothing moved."""
        left, right, untouched = start + 1, end - 1, True
        while left <= right:
            if goes_left(self.keys[left]):
                left += 1
            elif not goes_left(self.keys[right]):
                right -= 1
            else:
                self.swap(left, right)
                untouched = False
        return left, untouched

    def _pivot(self, start: int, size: int) -> tuple[int, int]:
        """Return the pivot's position, and the inversions seen among the samples."""
        inversions = 0

        def median(*positions: int) -> int:
            nonlocal inversions
            three = list(positions)
            for at in (0, 1, 0):
                if self.keys[three[at + 1]] < self.keys[three[at]]:
                    three[at], three[at + 1] = three[at + 1], three[at]
                    inversions += 1
            return three[1]

        samples = [start + size // 4 * quarter for quarter in (1, 2, 3)]
        if size >= _LONG:
            samples = [median(at - 1, at, at + 1) for at in samples]
        return median(*samples), inversions

    def _finish(self, start: int, end: int) -> bool:
        """Try to complete a nearly sorted range. Return whether it is sorted."""
        keys, at = self.keys, start + 1
        for _ in range(_SHIFTS_MAX):
            at = next((one for one in range(at, end) if keys[one] < keys[one - 1]), end)
            if at == end or end - start < _LONG:
                return at == end
            self.swap(at, at - 1)
            if at - start >= 2:
                self._sink(at - 1, 0)  # as in Go, the floor is 0 and not `start`
            rising = at + 1
            while rising < end and keys[rising] < keys[rising - 1]:
                self.swap(rising, rising - 1)
                rising += 1
        return False

    def _scatter(self, start: int, size: int) -> None:
        """Swap three items around the middle with positions from a xorshift generator."""
        state, middle = size, start + size // 4 * 2
        for position in (middle - 1, middle, middle + 1):
            state ^= (state << 13) & _UINT64
            state ^= state >> 7
            state ^= (state << 17) & _UINT64
            self.swap(position, start + state % (1 << size.bit_length()) % size)

    def _heapsort(self, start: int, size: int) -> None:
        def sift(parent: int, count: int) -> None:
            while children := range(2 * parent + 1, min(2 * parent + 3, count)):
                child = max(children, key=lambda one: self.keys[start + one])
                if self.keys[start + parent] >= self.keys[start + child]:
                    return
                self.swap(start + parent, start + child)
                parent = child

        for parent in reversed(range((size + 1) // 2)):
            sift(parent, size)
        for count in reversed(range(size)):
            self.swap(start, start + count)
            sift(0, count)
