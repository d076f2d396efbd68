from datetime import UTC, datetime

import pytest

from kvorum.errors import ConfigError
from kvorum.rules.schedule import Schedule
from tests.support.cases import for_each

BEGIN = datetime(2026, 12, 17, 13, 45, 30, tzinfo=UTC)  # a Thursday


@for_each(
    ("text", "expected"),
    [
        ("* * * * *", "2026-12-17 13:46"),
        ("0 * * * *", "2026-12-17 14:00"),
        ("@hourly", "2026-12-17 14:00"),
        ("*/15 * * * *", "2026-12-17 14:00"),
        ("50/5 * * * *", "2026-12-17 13:50"),
        ("45 13 * * *", "2026-12-18 13:45"),
        ("0 */6 * * *", "2026-12-17 18:00"),
        ("30 2 * * 1-5", "2026-12-18 02:30"),
        ("0 0 * * 0", "2026-12-20 00:00"),
        ("0 0 * * 7", "2026-12-20 00:00"),
        ("0 0 1,15 * *", "2027-01-01 00:00"),
        ("0 0 19 * 5", "2026-12-18 00:00"),
        ("0 0 29 2 *", "2028-02-29 00:00"),
        ("30 3 * * sun", "2026-12-20 03:30"),
        ("0 0 * JAN mon-fri", "2027-01-01 00:00"),
        ("@midnight", "2026-12-18 00:00"),
        ("@yearly", "2027-01-01 00:00"),
        ("0 0 */2 * 5", "2026-12-25 00:00"),  # with a star, both days must match
        ("0 0 31 2 1", "2027-02-01 00:00"),
        ("5-5/2 * * * *", "2026-12-17 14:05"),
    ],
)
def test_next_time_matches_cron(text: str, expected: str) -> None:
    assert f"{Schedule(text).next(BEGIN):%Y-%m-%d %H:%M}" == expected


@for_each(
    ("text", "told"),
    [
        ("* * * *", "five fields"),
        ("* * * * * *", "five fields"),
        ("60 * * * *", r"bad minute; .* minute \(0-59\)"),
        ("*/0 * * * *", "bad minute"),
        ("0 9-5 * * *", "bad hour"),
        ("0 0 * JANUARY *", "bad month"),
        ("0 0 31 2 *", "bad day-of-month"),
        ("0 0 */31 * 1#2", "that day never comes"),
    ],
)
def test_invalid_schedule_is_rejected(text: str, told: str) -> None:
    with pytest.raises(ConfigError, match=told):
        Schedule(text)


@for_each(
    ("weekdays", "expected"),
    [("7", "0"), ("5-7", "0,5,6"), ("1-7/2,tue", "0,1,3,5,tue"), ("*/7", "*/7"), ("1-5", "1-5")],
)
def test_schedule_for_kubernetes_writes_sunday_as_zero(weekdays: str, expected: str) -> None:
    assert Schedule(f"7 7 * 7 {weekdays}").for_kubernetes() == f"7 7 * 7 {expected}"
