from kvorum.ops.recovery import bump
from tests.support.cases import for_each

NOW_MS = 2 * 10**12
BY_CLOCK, MICROSECONDS = 42_216_320_000_000, 2 * 10**15


@for_each(
    ("highest", "expected"),
    [
        (1, BY_CLOCK),
        (BY_CLOCK - 1, BY_CLOCK),
        (BY_CLOCK, MICROSECONDS),
        (MICROSECONDS, MICROSECONDS + BY_CLOCK),
    ],
)
def test_first_revision_is_of_the_lowest_clock_that_is_ahead(monkeypatch, highest, expected):
    monkeypatch.setattr(bump, "unix_ms", lambda: NOW_MS)
    assert bump.first_revision(highest) == expected


@for_each("highest", [1, 2 * BY_CLOCK, 2 * MICROSECONDS])
def test_later_restore_of_one_source_starts_higher(monkeypatch, highest):
    monkeypatch.setattr(bump, "unix_ms", iter([NOW_MS, NOW_MS + 1]).__next__)
    assert highest < bump.first_revision(highest) < bump.first_revision(highest)


def test_first_revision_is_ahead_with_a_clock_at_1970(monkeypatch):
    monkeypatch.setattr(bump, "unix_ms", lambda: 0)
    assert bump.first_revision(5) == 5 + 10**9
