"""Log lines of the tools, in the form that stock's have."""

from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

from kvorum.cli.shared.console import line_of
from kvorum.logs.logger import Event, Level

NOON = datetime(2026, 11, 21, 12, tzinfo=UTC)


def event(message: str = "m", logger: str = "", **fields: object) -> Event:
    return Event(Level.INFO, logger, "datadir/restore.py:1", message, fields, "")


def test_console_log_is_tab_separated_with_json_fields() -> None:
    line = line_of(event("restoring snapshot", path=Path("s.db"), urls=["a", "b"], n=1), NOON)
    assert line == (
        "2026-11-21T12:00:00Z\tinfo\tdatadir/restore.py:1\trestoring snapshot\t"
        '{"path": "s.db", "urls": ["a", "b"], "n": 1}\n'
    )


def test_line_without_fields_ends_with_its_message() -> None:
    assert line_of(event("Trimming"), NOON).endswith("\tTrimming\n")


def test_console_log_puts_logger_name_before_caller() -> None:
    assert "\tinfo\tadoption\tdatadir/restore.py:1\t" in line_of(event(logger="adoption"), NOON)


def test_console_log_keeps_time_zone() -> None:
    there = NOON.astimezone(timezone(timedelta(hours=2)))
    assert line_of(event(), there).startswith("2026-11-21T14:00:00+02:00\t")
