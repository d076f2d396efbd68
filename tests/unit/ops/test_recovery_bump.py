from __future__ import annotations

from kvorum.ops.recovery import bump
from tests.support.cases import for_each

NOW_MS = 2 * 10**12
BY_CLOCK, MICROSECONDS = 42_216_320_000_000, 2 * 10**15


@for_each(
    ("highest", "is_kubernetes", "expected"),
    [
        (1, False, BY_CLOCK),
        (BY_CLOCK - 1, False, BY_CLOCK),
        (BY_CLOCK, False, MICROSECONDS),
        (1, True, MICROSECONDS),
        (MICROSECONDS, False, MICROSECONDS + 10**9),
        (MICROSECONDS, True, MICROSECONDS + 10**9),
    ],
)
def test_first_revision_is_of_the_lowest_clock_that_is_ahead(
    monkeypatch, highest, is_kubernetes, expected
):
    monkeypatch.setattr(bump, "unix_ms", lambda: NOW_MS)
    assert bump.first_revision(highest, is_kubernetes=is_kubernetes) == expected
