from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.config.values import (
    parse_bool,
    parse_duration_ns,
    parse_int,
    parse_uint,
)
from kvorum.errors import ConfigError
from kvorum.golang.text import format_duration
from tests.cases import for_each


@pytest.mark.parametrize(
    ("text", "number"),
    [("0", 0), ("10", 10), ("0x1F", 31), ("0b101", 5), ("0o17", 15), ("010", 8), ("1_000", 1000)],
)
def test_numbers_are_read_in_gos_bases(text: str, number: int) -> None:
    assert parse_uint(text) == number
    assert parse_int(f"-{text}") == -number


@pytest.mark.parametrize("text", ["", "x", "-1", "+1", " 1", "1 ", "1.5", "1__0", "_1", "08", "٣"])
def test_invalid_unsigned_number_is_a_parse_error(text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_uint(text)
    assert str(caught.value) == "parse error"


def test_numbers_are_limited_to_64_bits() -> None:
    assert parse_uint(str(2**64 - 1)) == 2**64 - 1
    assert parse_int(str(-(2**63))) == -(2**63)
    for parse, text in ((parse_uint, 2**64), (parse_int, 2**63), (parse_int, -(2**63) - 1)):
        with pytest.raises(ConfigError, match="value out of range"):
            parse(str(text))


def test_booleans_parse_as_in_go() -> None:
    assert [parse_bool(text) for text in ("1", "t", "T", "true", "True", "TRUE")] == [True] * 6
    assert [parse_bool(text) for text in ("0", "f", "F", "false", "False", "FALSE")] == [False] * 6
    for text in ("", "yes", "tRUE", "2"):
        with pytest.raises(ConfigError):
            parse_bool(text)


@pytest.mark.parametrize(
    ("text", "duration_ns"),
    [
        ("0", 0),
        ("10s", 10_000_000_000),
        ("1h15m30.918273645s", 4_530_918_273_645),
        ("100ms", 100_000_000),
        ("1.5us", 1_500),
        ("2µs", 2_000),
        (".5s", 500_000_000),
        ("5.s", 5_000_000_000),
        ("-1m", -60_000_000_000),
        ("9223372036854775807ns", 2**63 - 1),
    ],
)
def test_durations_are_parsed(text: str, duration_ns: int) -> None:
    assert parse_duration_ns(text) == duration_ns


@for_each(
    ("text", "reason"),
    [
        ("", "invalid"),
        ("s", "invalid"),
        (".s", "invalid"),
        ("-", "invalid"),
        ("9223372036854775808ns", "invalid"),
        ("9223372036854775808", "invalid"),
        ("2600000h", "invalid"),
        ("5", "missing unit in"),
        ("1.5", "missing unit in"),
        ("1h30", "missing unit in"),
        ("5x", 'unknown unit "x" in'),
        ("1 s", 'unknown unit " s" in'),
        ("1h-5m", 'unknown unit "h-" in'),
        ("1_000", 'unknown unit "_" in'),
    ],
)
def test_invalid_duration_has_gos_error(text: str, reason: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_duration_ns(text)
    assert str(caught.value) == f'time: {reason} duration "{text}"'


@given(st.integers(-(2**63) + 1, 2**63 - 1))
def test_duration_round_trips(duration_ns: int) -> None:
    assert parse_duration_ns(format_duration(duration_ns)) == duration_ns
