"""Tables for `--write-out=table`: centered headers, right-aligned cells.

A cell wider than 30 columns is wrapped at word boundaries, into lines as even as possible. etcd
3.7 draws the borders with box-drawing characters instead of ASCII, and does not wrap.

Source: olekukonko/tablewriter 0.0.5 (SetAlignment(ALIGN_RIGHT)), as in stock etcdctl 3.5.1;
the output of stock etcdctl 3.7.
"""

import unicodedata
from collections.abc import Sequence
from itertools import zip_longest

WRAP_COLUMNS = 30


def render(
    headings: Sequence[str], rows: Sequence[Sequence[str]], *, is_boxed: bool = False
) -> str:
    """Draw a table. `headings` are printed in capitals; `is_boxed` selects the style of 3.7."""
    cells = [[cell.split("\n") if is_boxed else wrap(cell) for cell in row] for row in rows]
    measure = _longest_line if is_boxed else _columns
    widths = [
        max([width(heading), *(measure(row[column]) for row in rows)])
        for column, heading in enumerate(headings)
    ]
    dash, bar, *corners = ("─", "│", "┌┬┐", "├┼┤", "└┴┘") if is_boxed else ("-", "|", *["+++"] * 3)
    top, middle, bottom = (
        f"{ends[0]}{ends[1].join(dash * (columns + 2) for columns in widths)}{ends[2]}\n"
        for ends in corners
    )
    head = _row(bar, [_centre(h.upper(), w) for h, w in zip(headings, widths, strict=True)])
    body = (
        _row(bar, [_right(text, w) for text, w in zip(line, widths, strict=True)])
        for row in cells
        for line in zip_longest(*row, fillvalue="")
    )
    return "".join((top, head, middle, *body, bottom))


def _row(bar: str, cells: Sequence[str]) -> str:
    return bar + bar.join(f" {cell} " for cell in cells) + f"{bar}\n"


def _centre(text: str, columns: int) -> str:
    left = (columns - width(text)) // 2
    return " " * left + text + " " * (columns - width(text) - left)


def _right(text: str, columns: int) -> str:
    return " " * (columns - width(text)) + text


def width(text: str) -> int:
    """Return the display width of a text in a terminal."""
    if text.isascii():
        return len(text)
    return sum(
        0
        if unicodedata.combining(character)
        else 2
        if unicodedata.east_asian_width(character) in {"W", "F"}
        else 1
        for character in text
    )


def _longest_line(cell: str) -> int:
    return max(map(width, cell.split("\n")))


def _columns(cell: str) -> int:
    """Return the width of a cell; a wrapped one always takes at least `WRAP_COLUMNS`."""
    columns = _longest_line(cell)
    if columns <= WRAP_COLUMNS:
        return columns
    return max(WRAP_COLUMNS, *map(width, wrap(cell)))


def wrap(text: str) -> list[str]:
    lines: list[str] = []
    for line in text.split("\n"):
        lines += _wrap_words(line.split()) if width(line) > WRAP_COLUMNS else [line]
    return lines


def _wrap_words(words: list[str]) -> list[str]:
    """Wrap words so that the sum of the squared slack of the lines is minimal.

    The slack of the last line is free.
    """
    if not words:
        return [""]
    limit = max(WRAP_COLUMNS, *map(width, words))
    count = len(words)
    best_cost = [0] * (count + 1)
    next_break = [count] * (count + 1)
    for first in range(count - 1, -1, -1):
        columns, cheapest = -1, None
        for after in range(first + 1, count + 1):
            columns += 1 + width(words[after - 1])
            if columns > limit:
                break
            slack = 0 if after == count else (limit - columns) ** 2
            cost = slack + best_cost[after]
            if cheapest is None or cost < cheapest:
                cheapest, next_break[first] = cost, after
        assert cheapest is not None, words
        best_cost[first] = cheapest
    lines, first = [], 0
    while first < count:
        lines.append(" ".join(words[first : next_break[first]]))
        first = next_break[first]
    return lines
