"""Parsers for server flag values: `kvorum.golang.values` with the errors of Go's `flag`.

Source: Go's package flag, which reduces strconv's errors to two texts; checked against etcd 3.5.1.
"""

import re

from kvorum.errors import ConfigError
from kvorum.golang import values
from kvorum.golang.values import GoParseError, GoRangeError

PARSE_ERROR = "parse error"
RANGE_ERROR = "value out of range"


def parse_bool(text: str) -> bool:
    """Parse a boolean as Go does, or raise ConfigError with `parse error`."""
    try:
        return values.parse_bool(text)
    except GoParseError as error:
        raise _short(error) from None


def parse_uint(text: str, bits: int = 64) -> int:
    """Parse an unsigned Go literal, such as `0x1f`, or raise ConfigError with `flag`'s text."""
    try:
        return values.parse_uint(text, base=0, bits=bits)
    except GoParseError as error:
        raise _short(error) from None


def parse_int(text: str, bits: int = 64) -> int:
    """Like `parse_uint`, for a signed integer."""
    try:
        return values.parse_int(text, base=0, bits=bits)
    except GoParseError as error:
        raise _short(error) from None


def parse_duration_ns(text: str) -> int:
    """Parse a duration such as `1h15m30.5s`, or raise ConfigError with Go's full text."""
    try:
        return values.parse_duration_ns(text)
    except GoParseError as error:
        raise ConfigError(str(error)) from None


def check_no_space_beside_comma(text: str) -> None:
    """Raise ConfigError for a list such as `a, b`, whose space may or may not belong to `b`."""
    if re.search(r"\s,|,\s", text):
        raise ConfigError("a space beside a comma is ambiguous; remove it")


def _short(error: GoParseError) -> ConfigError:
    return ConfigError(RANGE_ERROR if isinstance(error, GoRangeError) else PARSE_ERROR)
