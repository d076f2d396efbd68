"""`for_each` in `cases.py`."""

import pytest

from tests.support.cases import for_each


def test_for_each_runs_every_combination_and_names_the_one_that_fails():
    @for_each("a", "12")
    @for_each(("b", "c"), ["xy", "yz"])
    def test(seen, a, b, c):
        seen.append(a + b + c)
        assert len(seen) < 4

    with pytest.raises(AssertionError, match="'a': '2'"):
        test(seen=(seen := []))
    assert seen == ["1xy", "1yz", "2xy", "2yz"]
