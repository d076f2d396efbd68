"""Go's parsing of integers, booleans and durations, with its error texts.

Stock's programs parse flags and arguments with strconv and time, so users know those errors.
`kvorum.golang.text` has the formatters.

Source: Go 1.16 strconv (ParseInt, ParseUint, ParseBool) and time (ParseDuration); texts and limits
were compared with those of stock etcdctl 3.5.
"""

import re

from kvorum.golang.quote import quote
from kvorum.golang.text import read_digits

INT64_MAX = 2**63 - 1

TRUE_TEXTS = frozenset({"1", "t", "T", "TRUE", "true", "True"})
FALSE_TEXTS = frozenset({"0", "f", "F", "FALSE", "false", "False"})

_DIGITS = "0123456789abcdef"
_PREFIX_BASES = {"0x": 16, "0o": 8, "0b": 2}

_UNIT_NS = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,
    "μs": 1_000,
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
}
# Compiled on first use: few commands parse a duration.
_NUMBER_AND_UNIT = r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)"


class GoParseError(ValueError):
    """Go would reject the text. The message is Go's."""


class GoRangeError(GoParseError):
    """The number is out of range for its type."""


def parse_int(text: str, base: int, bits: int = 64) -> int:
    """Parse a signed integer of `bits` bits.

    `base` is 10, 16, or 0 for Go literals (`0x1f`, `0b1`, `017`, `1_000`).

    Raises:
        GoParseError: `text` is malformed, or (GoRangeError) out of range.
    """
    value = _unsigned(text[1:] if text[:1] in {"-", "+"} else text, base, bits)
    if value is None:
        raise _syntax_error("ParseInt", text)
    if text[0] == "-":
        value = -value
    if not -(1 << (bits - 1)) <= value < 1 << (bits - 1):
        raise _range_error("ParseInt", text)
    return value


def parse_uint(text: str, base: int, bits: int = 64) -> int:
    """Parse an unsigned integer; see `parse_int`."""
    value = _unsigned(text, base, bits)
    if value is None:
        raise _syntax_error("ParseUint", text)
    if value >= 1 << bits:
        raise _range_error("ParseUint", text)
    return value


def _unsigned(text: str, base: int, bits: int) -> int | None:
    """Parse digits, or return None if they are malformed.

    It stops at the first overflow, so that a range error takes precedence and the work is bounded.
    """
    is_literal = base == 0
    digits = text
    if is_literal:
        base = 8 if text[:1] == "0" else 10
        if len(text) > 2 and text[:2].lower() in _PREFIX_BASES:
            base, digits = _PREFIX_BASES[text[:2].lower()], text[2:]
    value = 0
    for character in digits:
        if character == "_" and is_literal:
            continue
        digit = _DIGITS.find(character.lower())
        if not 0 <= digit < base:
            return None
        value = value * base + digit
        if value >> bits:
            return value
    # An underscore may only separate digits, or follow the prefix.
    return value if text and "__" not in text and text[0] != "_" != text[-1] else None


def _syntax_error(function: str, text: str) -> GoParseError:
    return GoParseError(f"strconv.{function}: parsing {quote(text)}: invalid syntax")


def _range_error(function: str, text: str) -> GoRangeError:
    return GoRangeError(f"strconv.{function}: parsing {quote(text)}: value out of range")


def parse_bool(text: str) -> bool:
    """Parse a boolean.

    Raises:
        GoParseError: `text` is not one.
    """
    if text in TRUE_TEXTS:
        return True
    if text in FALSE_TEXTS:
        return False
    raise _syntax_error("ParseBool", text)


def parse_duration_ns(text: str) -> int:
    """Parse a duration (`1h2m`, `1.5s`, `-3ms`) into nanoseconds.

    Raises:
        GoParseError: `text` is malformed, or overflows 64 bits.
    """
    rest = text[1:] if text[:1] in {"-", "+"} else text
    if rest == "0":
        return 0
    invalid = GoParseError(f"time: invalid duration {_quote_ascii(text)}")
    if not rest:
        raise invalid
    total_ns = 0
    while rest:
        match = re.match(_NUMBER_AND_UNIT, rest)
        assert match is not None, rest  # every part of the pattern may be empty
        whole, fraction, unit = read_digits(match[1]), match[2] or "", match[3]
        if not (match[1] or fraction) or whole > INT64_MAX:
            raise invalid
        if not unit:
            raise GoParseError(f"time: missing unit in duration {_quote_ascii(text)}")
        if unit not in _UNIT_NS:
            raise GoParseError(
                f"time: unknown unit {_quote_ascii(unit)} in duration {_quote_ascii(text)}"
            )
        total_ns += whole * _UNIT_NS[unit] + _fraction_ns(fraction, _UNIT_NS[unit])
        if total_ns > INT64_MAX:
            raise invalid
        rest = rest[match.end() :]
    return -total_ns if text[0] == "-" else total_ns


def _quote_ascii(text: str) -> str:
    """Quote as Go's package time does: unlike `quote`, it escapes bytes, not characters."""
    data = text.replace("\\", "\\\\").replace('"', '\\"').encode(errors="surrogateescape")
    escaped = "".join(chr(byte) if 0x20 <= byte < 0x80 else f"\\x{byte:02x}" for byte in data)
    return f'"{escaped}"'


def _fraction_ns(digits: str, unit_ns: int) -> int:
    """Convert the digits after the decimal point to nanoseconds.

    Go takes the digits that fit 63 bits and multiplies in floating point: a third of an hour,
    written with 19 digits, is exactly 20 minutes.
    """
    value, scale = 0, 1.0
    for digit in digits:
        longer = value * 10 + int(digit)
        if longer > INT64_MAX:
            break
        value, scale = longer, scale * 10
    return int(value * (unit_ns / scale))
