"""Expected texts are those of Go 1.16, seen in stock etcdctl's errors and outputs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.golang.text import format_duration, format_size
from kvorum.golang.values import (
    GoParseError,
    parse_bool,
    parse_duration_ns,
    parse_int,
    parse_uint,
)
from tests.support.cases import for_each


@for_each(
    ("text", "base", "value"),
    [
        ("5", 10, 5),
        ("+5", 10, 5),
        ("-5", 10, -5),
        ("010", 10, 10),
        ("ff", 16, 255),
        ("FF", 16, 255),
        ("0x1F", 0, 31),
        ("0b11", 0, 3),
        ("0o17", 0, 15),
        ("017", 0, 15),
        ("1_000", 0, 1000),
        ("0x_f", 0, 15),
        ("0", 0, 0),
        ("-0x10", 0, -16),
        ("9223372036854775807", 10, 2**63 - 1),
        ("-9223372036854775808", 0, -(2**63)),
    ],
)
def test_numbers_are_read_as_go_reads_them(text: str, base: int, value: int) -> None:
    assert parse_int(text, base) == value


@for_each(
    ("text", "base"),
    [
        ("", 10),
        ("x", 10),
        ("1_0", 10),
        ("0x5", 16),
        (" 5", 10),
        ("5 ", 10),
        ("1__0", 0),
        ("_1", 0),
        ("08", 0),
        ("0x", 0),
        ("--5", 0),
        ("\u0665", 10),
        ("1.5", 0),
    ],
)
def test_malformed_number_is_invalid_syntax(text: str, base: int) -> None:
    with pytest.raises(GoParseError, match="invalid syntax"):
        parse_int(text, base)


def test_number_of_more_than_64_bits_is_out_of_range() -> None:
    with pytest.raises(GoParseError) as caught:
        parse_int("9223372036854775808", 10)
    assert str(caught.value) == (
        'strconv.ParseInt: parsing "9223372036854775808": value out of range'
    )


@for_each("prefix", ["", "-", "+"])
@for_each("base", [0, 10, 16])
def test_number_of_very_many_digits_is_out_of_range(prefix: str, base: int) -> None:
    """Python itself would not read one of more than 4300."""
    text = prefix + "9" * 5000
    with pytest.raises(GoParseError) as caught:
        parse_int(text, base)
    assert str(caught.value) == f'strconv.ParseInt: parsing "{text}": value out of range'
    assert parse_int(f"{prefix}{'0' * 5000}7", 10) == (-7 if prefix == "-" else 7)
    with pytest.raises(GoParseError, match="invalid duration"):
        parse_duration_ns(f"{text}s")
    assert parse_duration_ns(f"0.{'3' * 5000}s") == 333_333_333


@for_each(
    ("text", "reason"),
    [
        ("99999999999999999999x", "value out of range"),  # told before the letter is looked at
        ("99999999999999999999__", "value out of range"),
        ("9999999999999999999x", "invalid syntax"),  # 64 bits hold it without a sign
        ("0_", "invalid syntax"),
        ("-0x", "invalid syntax"),
        ("+_5", "invalid syntax"),
    ],
)
def test_number_reports_first_error(text: str, reason: str) -> None:
    """Seen in stock etcdctl 3.5.1, `get k --limit=...`."""
    with pytest.raises(GoParseError) as caught:
        parse_int(text, 0)
    assert str(caught.value) == f'strconv.ParseInt: parsing "{text}": {reason}'


@for_each("text", ["1", "t", "T", "TRUE", "true", "True"])
def test_bool_parses_true_spellings(text: str) -> None:
    assert parse_bool(text) is True
    with pytest.raises(GoParseError):
        parse_bool(text + "x")


@for_each("text", ["0", "f", "F", "FALSE", "false", "False"])
def test_bool_parses_false_spellings(text: str) -> None:
    assert parse_bool(text) is False


@for_each(
    ("text", "nanoseconds"),
    [
        ("5s", 5_000_000_000),
        ("1h2m3s4ms5us6ns", 3_723_004_005_006),
        ("1.5s", 1_500_000_000),
        (".5s", 500_000_000),
        ("1.s", 1_000_000_000),
        ("-1s", -1_000_000_000),
        ("+1s", 1_000_000_000),
        ("0", 0),
        ("1µs", 1_000),
        ("1.5us", 1_500),
        ("1h15m30.918273645s", 4_530_918_273_645),
        ("9223372036854775807ns", 2**63 - 1),
        # Fractions are multiplied in floating point: not 1_199_999_999_999.
        ("0.3333333333333333333h", 1_200_000_000_000),
        ("0.9223372036854775807h", 3_320_413_933_267),
    ],
)
def test_durations_are_parsed(text: str, nanoseconds: int) -> None:
    assert parse_duration_ns(text) == nanoseconds


@for_each(
    ("text", "error"),
    [
        ("x", 'time: invalid duration "x"'),
        ("", 'time: invalid duration ""'),
        ("-", 'time: invalid duration "-"'),
        (".s", 'time: invalid duration ".s"'),
        ("5", 'time: missing unit in duration "5"'),
        ("1h30", 'time: missing unit in duration "1h30"'),
        ("1 s", 'time: unknown unit " s" in duration "1 s"'),
        ("1h-5m", 'time: unknown unit "h-" in duration "1h-5m"'),
        ("s", 'time: invalid duration "s"'),
        ("9223372036854775808ns", 'time: invalid duration "9223372036854775808ns"'),
        ("5parsecs", 'time: unknown unit "parsecs" in duration "5parsecs"'),
        ("9999999h", 'time: invalid duration "9999999h"'),
        ("9999999h5", 'time: invalid duration "9999999h5"'),
        ("99999999999999999999", 'time: invalid duration "99999999999999999999"'),
        ('5"', r'time: unknown unit "\"" in duration "5\""'),
        ("5\x7f", 'time: unknown unit "\x7f" in duration "5\x7f"'),
        ("5é", r'time: unknown unit "\xc3\xa9" in duration "5\xc3\xa9"'),
    ],
)
def test_invalid_duration_has_gos_error(text: str, error: str) -> None:
    with pytest.raises(GoParseError) as caught:
        parse_duration_ns(text)
    assert str(caught.value) == error


@for_each(
    ("nanoseconds", "text"),
    [
        (0, "0s"),
        (1, "1ns"),
        (1_500, "1.5µs"),
        (649_956, "649.956µs"),
        (4_090_322, "4.090322ms"),
        (1_000_000, "1ms"),
        (5_000_786_219, "5.000786219s"),
        (5_000_000_000, "5s"),
        (60_000_000_000, "1m0s"),
        (3_600_500_000_000, "1h0m0.5s"),
        (-1_500_000, "-1.5ms"),
    ],
)
def test_durations_are_formatted(nanoseconds: int, text: str) -> None:
    assert format_duration(nanoseconds) == text


@given(st.integers(-(2**63) + 1, 2**63 - 1))
def test_duration_round_trips(nanoseconds: int) -> None:
    assert parse_duration_ns(format_duration(nanoseconds)) == nanoseconds


@for_each(
    ("size_bytes", "text"),
    [
        (0, "0 B"),
        (9, "9 B"),
        (10, "10 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (20_480, "20 kB"),
        (24_576, "25 kB"),
        (9_949, "9.9 kB"),
        (9_950, "10 kB"),
        (2_097_152, "2.1 MB"),
        (9_960_000, "10 MB"),
        (999_999, "1000 kB"),
        (10**12, "1.0 TB"),
    ],
)
def test_sizes_are_formatted(size_bytes: int, text: str) -> None:
    assert format_size(size_bytes) == text


@pytest.mark.parametrize(
    ("text", "base", "value"),
    [("5", 10, 5), ("0x1F", 0, 31), ("18446744073709551615", 0, 2**64 - 1)],
)
def test_unsigned_numbers_are_parsed(text: str, base: int, value: int) -> None:
    assert parse_uint(text, base) == value


@for_each("text", ["-1", "+1", "", "x"])
@for_each("base", [0, 10])
def test_unsigned_number_rejects_sign(text: str, base: int) -> None:
    with pytest.raises(GoParseError) as caught:
        parse_uint(text, base)
    assert str(caught.value) == f'strconv.ParseUint: parsing "{text}": invalid syntax'


def test_unsigned_number_has_64_bits() -> None:
    with pytest.raises(GoParseError, match="value out of range"):
        parse_uint("18446744073709551616", 10)
