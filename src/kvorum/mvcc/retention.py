"""Parses `--auto-compaction-mode` and `--auto-compaction-retention`.

An integer retention counts hours, or revisions in revision mode; anything else is a duration. In
revision mode etcd reads a duration as that many nanoseconds' worth of revisions, and so does
Kvorum: such a member practically never compacts.

Source: 3.5.1, run with each value of tests/unit/mvcc/test_retention.py; the error for an empty mode
is that of 3.6, where 3.5.1 disables compaction. Values with which stock misbehaves (negative
retentions, periods too short to divide by ten) are rejected.
"""

import re
from dataclasses import dataclass
from typing import Final

from kvorum.errors import ConfigError
from kvorum.golang.text import NS_PER_S
from kvorum.golang.values import INT64_MAX, GoParseError, parse_duration_ns

PERIODIC: Final = "periodic"
REVISION: Final = "revision"
MODES: Final = (PERIODIC, REVISION)
PERIOD_NS_MIN: Final = NS_PER_S // 100
_NS_PER_HOUR: Final = 3600 * NS_PER_S
_WHOLE_NUMBER = re.compile(r"[+-]?[0-9]+", re.ASCII)


@dataclass(frozen=True, slots=True)
class Retention:
    """The history to keep: a positive `amount` of nanoseconds or revisions, by `mode`."""

    mode: str
    amount: int


def parse_retention(mode: str, text: str) -> Retention | None:
    """Parse the retention. Returns None if auto-compaction is disabled.

    Raises:
        ConfigError: with etcd's text, where etcd rejects the value too.
    """
    if mode and mode not in MODES:
        raise ConfigError(f'unknown auto-compaction-mode "{mode}"')
    count = _whole_number(text)
    if count is None:
        amount = _duration_ns(text)
        if amount and not mode:
            raise ConfigError("unsupported compaction mode ")
    else:
        amount = count if mode == REVISION else count * _NS_PER_HOUR
        if amount and not mode:
            raise ConfigError("--auto-compaction-mode is undefined")
    if amount == 0:
        return None
    if not 0 < amount <= INT64_MAX:
        raise ConfigError(
            f"--auto-compaction-retention must be from 0 to 292 years (set to {text})"
        )
    if mode == PERIODIC and amount < PERIOD_NS_MIN:
        raise ConfigError(f"--auto-compaction-retention must be at least 10ms (set to {text})")
    return Retention(mode, amount)


def _whole_number(text: str) -> int | None:
    """Parse a non-negative int64 as Go's Atoi does, or return None."""
    if not _WHOLE_NUMBER.fullmatch(text):
        return None
    number = int(text) if len(text) < 32 else INT64_MAX + 1
    return number if 0 <= number <= INT64_MAX else None


def _duration_ns(text: str) -> int:
    if not text:
        return 0  # an empty flag or variable means the default
    try:
        return parse_duration_ns(text)
    except GoParseError as error:
        raise ConfigError(f"error parsing CompactionRetention: {error}") from None
