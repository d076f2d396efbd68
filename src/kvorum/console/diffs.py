"""The diff of two values: the changed lines, and the changes within each."""

from collections.abc import Iterator
from itertools import zip_longest

from kvorum.console.api.call import RESPONSE_BYTES, Document, json_size
from kvorum.console.values import Value
from kvorum.ops.keys.alignment import Run, align, align_lines

ROWS_MAX = 2_000
CONTEXT_LINES = 3
UNCUT_CHARS_MAX = 2_000
"""Of a line, or of one change in it."""
CONTEXT_CHARS = 60
ROW_CHARS_MAX = 40_000

Line = tuple[int, str]
"""A line number and the text."""
Row = tuple[bool, Line | None, Line | None]
"""Whether it changed, the old line and the new one. A row without lines stands for omitted ones."""


def compare(values: list[Value | None]) -> Document:
    """Return the diff of two values, of which one may be absent."""
    present = [one for one in values if one]
    shared = [
        form for one in present for form in one.formats if all(form in v.formats for v in present)
    ]
    before, after = (one.render((shared or one.formats)[0]) if one else "" for one in values)
    if before == after and "json" in shared:  # indenting hides white space
        before, after = (one.render("text") for one in present)
    rows: list[Row] = []
    marks: list[list[list[tuple[int, int]]]] = []
    size, is_truncated = 0, False
    for is_changed, left, right in side_by_side(before, after):
        if len(rows) == ROWS_MAX or size > RESPONSE_BYTES:
            is_truncated = True
            break
        runs, is_cut = _shortened(left[1] if left else "", right[1] if right else "")
        is_truncated |= is_cut
        old, old_marks = _joined([(changed, text) for changed, text, _ in runs])
        new, new_marks = _joined([(changed, text) for changed, _, text in runs])
        rows.append((is_changed, left and (left[0], old), right and (right[0], new)))
        needs_marks = len(runs) > 1 or old.isspace() or new.isspace()
        marks.append([old_marks, new_marks] if needs_marks else [[], []])
        size += json_size([rows[-1], marks[-1]])
    return {
        "rows": rows,
        "marks": marks,
        "is_truncated": is_truncated,
        "is_hidden": any(one.is_hidden for one in present),
        "is_equal": len({one and one.data for one in values}) == 1,
    }


def _shortened(old: str, new: str) -> tuple[list[Run], bool]:
    """Return a line's equal and changed runs, cut if it is long, and whether a change was cut."""
    runs = align(old, new)
    if max(len(old), len(new)) <= UNCUT_CHARS_MAX:
        return runs, False
    kept: list[Run] = []
    size, is_cut = 0, False
    for is_changed, left, right in runs:
        if size > ROW_CHARS_MAX:
            return [*kept, (False, "…", "…")], True
        most = UNCUT_CHARS_MAX if is_changed else 2 * CONTEXT_CHARS
        is_cut |= is_changed and max(len(left), len(right)) > most
        kept.append((is_changed, _ends(left, most), _ends(right, most)))
        size += min(most, len(left)) + min(most, len(right))
    return kept, is_cut


def _ends(text: str, most: int) -> str:
    return text if len(text) <= most else f"{text[: most // 2]} … {text[-most // 2 :]}"


def _joined(parts: list[tuple[bool, str]]) -> tuple[str, list[tuple[int, int]]]:
    """Return one side's text, and where each change starts and ends, in code points."""
    line, marks = "", []
    for is_changed, text in parts:
        if is_changed and text:
            marks.append((len(line), len(line) + len(text)))
        line += text
    return line, marks


def side_by_side(before: str, after: str) -> Iterator[Row]:
    """Yield the rows of a line diff: the changes, with some unchanged lines around each."""
    old, new = (text.split("\n") if text else [] for text in (before, after))
    blocks = align_lines(old, new)
    if not any(is_changed for is_changed, _, _ in blocks):
        return
    for is_changed, left, right in blocks:
        rows: list[Row] = [
            (is_changed, _line(old, one), _line(new, other))
            for one, other in zip_longest(left, right)
        ]
        if not is_changed and len(rows) > 2 * CONTEXT_LINES + 1:
            rows[CONTEXT_LINES:-CONTEXT_LINES] = [(False, None, None)]
        yield from rows


def _line(lines: list[str], index: int | None) -> Line | None:
    return None if index is None else (index + 1, lines[index])
