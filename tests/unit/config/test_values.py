import pytest

from kvorum.config.values import (
    parse_bool,
    parse_duration_ns,
    parse_int,
    parse_uint,
)
from kvorum.errors import ConfigError
from tests.support.cases import for_each


@for_each(
    ("text", "number"),
    [("0", 0), ("10", 10), ("0x1F", 31), ("0b101", 5), ("0o17", 15), ("010", 8), ("1_000", 1000)],
)
def test_numbers_are_read_in_gos_bases(text: str, number: int) -> None:
    assert parse_uint(text) == number
    assert parse_int(f"-{text}") == -number


@for_each("text", ["", "x", "-1", "+1", " 1", "1 ", "1.5", "1__0", "_1", "08", "٣"])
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


def test_invalid_duration_is_a_config_error_with_gos_text() -> None:
    with pytest.raises(ConfigError, match=r'^time: missing unit in duration "5"$'):
        parse_duration_ns("5")
