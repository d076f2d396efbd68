"""Go's formatting of durations, sizes and numbers, for log lines, flags and tables.

Source: Go time (Duration.String), strconv (FormatFloat); dustin/go-humanize (Bytes).
"""

import math

NS_PER_S = 1_000_000_000
_BELOW_A_SECOND = ((1_000, "ns"), (1_000_000, "µs"), (NS_PER_S, "ms"))
_EXPONENT_FROM = 1_000_000
_SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
_DIGITS_MAX = 40
"""The most digits that are parsed exactly. A 64-bit number has at most 20."""


def format_duration(duration_ns: int) -> str:
    """Format nanoseconds: `0s`, `901.026µs`, `100ms`, `1m30s`, `1h0m0.5s`."""
    if duration_ns == 0:
        return "0s"
    sign, left = ("-", -duration_ns) if duration_ns < 0 else ("", duration_ns)
    for limit_ns, unit in _BELOW_A_SECOND:
        if left < limit_ns:
            return f"{sign}{_decimal(left, limit_ns // 1_000)}{unit}"
    minutes, left = divmod(left, 60 * NS_PER_S)
    hours, minutes = divmod(minutes, 60)
    head = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{sign}{head}{_decimal(left, NS_PER_S)}s"


def duration_text(duration_s: float) -> str:
    """Format seconds as a Go duration."""
    return format_duration(round(duration_s * NS_PER_S))


def _decimal(value: int, unit: int) -> str:
    """Format `value / unit` exactly, without trailing zeros. `unit` is a power of ten."""
    whole, below = divmod(value, unit)
    if not below:
        return str(whole)
    return f"{whole}.{below:0{len(str(unit)) - 1}d}".rstrip("0")


def format_float(value: float) -> str:
    """Format a number in its shortest form: `0.25`, `+Inf`, and from a million `1.5e+06`."""
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    text = repr(float(value))
    if "e" in text or abs(value) < _EXPONENT_FROM:
        return text.removesuffix(".0")
    digits = text.lstrip("-").replace(".", "").rstrip("0")
    return f"{value:.{len(digits) - 1}e}"


def format_size(size_bytes: int) -> str:
    """Format a size with two significant digits: `20 kB`, `2.1 MB`, `8.6 GB`."""
    if size_bytes < 10:
        return f"{size_bytes} B"
    # Floating point, as in Go: 10**9 is "1000 MB", because its logarithm falls just below 3.
    power = math.floor(math.log(size_bytes) / math.log(1000))
    value = math.floor(size_bytes / 1000**power * 10 + 0.5) / 10
    return f"{value:.{1 if value < 10 else 0}f} {_SIZE_UNITS[power]}"


def read_digits(digits: str) -> int:
    """Parse decimal digits. Too many give a number that is out of every range.

    `int` raises ValueError beyond 4300 digits, and is slow well before that.
    """
    digits = digits.lstrip("0")
    return int(digits or "0") if len(digits) <= _DIGITS_MAX else 10**_DIGITS_MAX
