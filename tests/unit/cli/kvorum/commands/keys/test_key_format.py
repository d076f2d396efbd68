"""The line diff of `kvorum keys diff`."""

import difflib
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.kvorum.commands.keys.key_format import diff_lines
from kvorum.ops.keys import alignment


@given(st.lists(st.sampled_from([" ", " ", " ", "-", "+"]), min_size=3, max_size=20))
def test_diff_of_distinct_lines_is_a_unified_diff(marks: list[str]) -> None:
    before = [str(at) for at, mark in enumerate(marks) if mark != "+"]
    after = [str(at) for at, mark in enumerate(marks) if mark != "-"]
    expected = list(difflib.unified_diff(before, after, lineterm="", n=1))[2:]
    assert diff_lines("\n".join(before), "\n".join(after)) == expected


def test_long_values_show_only_their_changes_without_difflib(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delattr(alignment, "SequenceMatcher")  # it takes quadratic time
    before = list(map(str, Random(1).choices(range(150), k=5000)))
    after = ["new" if at in (10, 2500, 4990) else line for at, line in enumerate(before)]
    lines = diff_lines("\n".join(before), "\n".join(after))
    assert lines[::5] == ["@@ -10,3 +10,3 @@", "@@ -2500,3 +2500,3 @@", "@@ -4990,3 +4990,3 @@"]
    assert lines[3::5] == ["+new"] * 3
