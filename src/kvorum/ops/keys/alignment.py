"""Where two texts differ. `difflib` finds smaller differences, but takes quadratic time."""

import sys
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from itertools import groupby, product, takewhile
from operator import eq, itemgetter

ANCHOR_CHARS = (64, 8)
ANCHOR_PLACES = (0.5, 0.25, 0.75, 0.05, 0.95)
DEPTH_MAX = 10
COMPARED_LINES_MAX = 2_000
"""For `difflib`, between the first and the last difference."""

Run = tuple[bool, str, str]
"""Whether a part has changed, and its old and new text."""


def count_equal(old: Sequence[str], new: Sequence[str]) -> int:
    """Return the length of the common beginning."""
    return sum(takewhile(bool, map(eq, old, new, strict=False)))


def align(old: str, new: str) -> list[Run]:
    """Partition two texts into runs, which are equal and changed in turn."""
    parts = (run for run in _split(old, new, DEPTH_MAX) if run[1] or run[2])
    runs = []
    for is_changed, group in groupby(parts, itemgetter(0)):
        _, olds, news = zip(*group, strict=True)
        runs.append((is_changed, "".join(olds), "".join(news)))
    return runs


def align_lines(old: list[str], new: list[str]) -> list[tuple[bool, range, range]]:
    """Partition both texts into blocks: whether it changed, and its line indexes in each."""
    head = count_equal(old, new)
    tail = count_equal(old[head:][::-1], new[head:][::-1])
    left, right = range(head, len(old) - tail), range(head, len(new) - tail)
    if max(len(left), len(right)) > COMPARED_LINES_MAX:
        middle = list(_long_blocks(old[head : left.stop], new[head : right.stop], head))
    else:
        matcher = SequenceMatcher(None, old[head : left.stop], new[head : right.stop])
        middle = [
            (tag != "equal", left[a:b], right[c:d]) for tag, a, b, c, d in matcher.get_opcodes()
        ]
    ends = range(left.stop, len(old)), range(right.stop, len(new))
    return [(False, range(head), range(head)), *middle, (False, *ends)]


def _long_blocks(old: list[str], new: list[str], start: int) -> Iterator[tuple[bool, range, range]]:
    """Align many lines as two texts, with one character for each distinct line."""
    lines = dict.fromkeys([*old, *new])
    if len(lines) > sys.maxunicode:
        yield True, range(start, start + len(old)), range(start, start + len(new))
        return
    chars = {line: chr(number) for number, line in enumerate(lines)}
    texts = ("".join(chars[line] for line in side) for side in (old, new))
    left = right = range(start)
    for is_changed, before, after in align(*texts):
        left = range(left.stop, left.stop + len(before))
        right = range(right.stop, right.stop + len(after))
        yield is_changed, left, right


def _split(old: str, new: str, depth: int) -> Iterator[Run]:
    """Take off the equal ends, and divide the rest at some text that both have."""
    head = count_equal(old, new)
    tail = count_equal(old[head:][::-1], new[head:][::-1])
    left, right = old[head : len(old) - tail], new[head : len(new) - tail]
    yield False, old[:head], new[:head]
    if depth and (anchor := _find_anchor(left, right)):
        yield from _split(left[: anchor[0]], right[: anchor[1]], depth - 1)
        yield from _split(left[anchor[0] :], right[anchor[1] :], depth - 1)
    else:
        yield True, left, right
    yield False, old[len(old) - tail :], new[len(new) - tail :]


def _find_anchor(old: str, new: str) -> tuple[int, int] | None:
    """Return the offsets in `old` and in `new` of a passage that both have; None if none is found.

    It tries a few passages of `old`, the long ones first.
    """
    for size, place in product(ANCHOR_CHARS, ANCHOR_PLACES):
        if size <= len(old):
            at = int((len(old) - size) * place)
            new_at = _find_nearest(new, old[at : at + size], at)
            if new_at is not None:
                return at, new_at
    return None


def _find_nearest(text: str, passage: str, offset: int) -> int | None:
    """Return the start of the occurrence nearest to `offset`, as a repetitive text has many."""
    before = text.rfind(passage, 0, offset + len(passage))
    after = text.find(passage, offset)
    starts = [start for start in (before, after) if start != -1]
    return min(starts, key=lambda start: abs(start - offset), default=None)
