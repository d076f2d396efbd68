"""The structured logger, with the keys and field order of etcd's zap logs.

    log.info("published local member to cluster through raft", local_member_id=hex_id(n))

writes `{"level":"info","ts":"…","caller":"server/server.py:120","msg":"published …",
"local-member-id":"…"}`. Underscores in field names become hyphens, and trailing ones are dropped.
`kvorum.logs.outputs` configures outputs and formats.

Lines are sampled, because logging every slow request would slow an overloaded member further: per
second, level and message, the first `SAMPLED_FIRST` are written, then every `SAMPLED_NEXT`th.
Source: etcd's zap configuration (sampling: initial 100, thereafter 100).

A call below the level costs about 170 ns (one field, pure Python) and still evaluates its
arguments, so the request path does not log.

Field values may be str, bool, int, float, None, or lists, tuples and dicts of them. Anything else,
including an exception, is logged as its `str()`. Fields with names such as `password` or `token`
are redacted.
"""

import sys
import time
import traceback
import weakref
from collections.abc import Callable, Mapping
from enum import IntEnum
from types import FrameType
from typing import Any, Final, NamedTuple

SAMPLED_FIRST: Final = 100
SAMPLED_NEXT: Final = 100


class Level(IntEnum):
    """The severity of a log event, in ascending order."""

    DEBUG = 0
    INFO = 1
    WARN = 2
    ERROR = 3
    DPANIC = 4
    PANIC = 5
    FATAL = 6


class Event(NamedTuple):
    """A log event before encoding. `logger` names the component, and is often empty."""

    level: Level
    logger: str
    caller: str
    message: str
    fields: Mapping[str, Any]
    stack: str
    """The stack trace for ERROR and above, otherwise empty."""


Sink = Callable[[Event], None]
"""Writes an event. Must not raise: a full disk must not stop the member."""

_SECRETS = frozenset({"password", "hashed-password", "token", "secret", "authorization", "key-pem"})
_BLANK = "<redacted>"


class _Sampler:
    """Limits identical messages per second, as zap's sampler does."""

    __slots__ = ("_counts", "_until_s")

    def __init__(self) -> None:
        self._counts: dict[tuple[Level, str], int] = {}
        self._until_s = 0.0

    def takes(self, level: Level, message: str) -> bool:
        now_s = time.monotonic()
        if now_s >= self._until_s:
            self._until_s = now_s + 1
            self._counts.clear()
        count = self._counts[level, message] = self._counts.get((level, message), 0) + 1
        return count <= SAMPLED_FIRST or (count - SAMPLED_FIRST) % SAMPLED_NEXT == 0


class Logger:
    """Passes events at or above `level` to a sink, adding any bound fields."""

    __slots__ = ("__weakref__", "_common", "_family", "_name", "_sampler", "_sink", "level")

    def __init__(
        self,
        sink: Sink,
        level: Level = Level.INFO,
        *,
        name: str = "",
        common: Mapping[str, Any] | None = None,
        family: weakref.WeakSet[Logger] | None = None,
        sampler: _Sampler | None = None,
    ) -> None:
        self._sink = sink
        self._name = name
        self._common = dict(common or {})
        self._sampler = sampler or _Sampler()
        self.level = level
        # Each logger keeps a copy of the level, which is read often and rarely changed.
        self._family: weakref.WeakSet[Logger] = weakref.WeakSet() if family is None else family
        self._family.add(self)

    def set_level(self, level: Level) -> None:
        """Set the level of this logger and of all loggers derived from the same root."""
        for logger in tuple(self._family):
            logger.level = level

    def named(self, name: str) -> Logger:
        """Return a child logger whose lines have `"logger":name`."""
        full = f"{self._name}.{name}" if self._name else name
        return self._related(full, self._common)

    def bound(self, **fields: Any) -> Logger:
        """Return a child logger that adds these fields to every line."""
        return self._related(self._name, self._common | fields)

    def _related(self, name: str, common: Mapping[str, Any]) -> Logger:
        return Logger(
            self._sink,
            self.level,
            name=name,
            common=common,
            family=self._family,
            sampler=self._sampler,
        )

    def takes(self, level: Level, message: str) -> bool:
        """Return whether a line passes the level and sampling. Follow it with `emit`."""
        return level >= self.level and self._sampler.takes(level, message)

    def debug(self, message: str, **fields: Any) -> None:
        if self.level <= Level.DEBUG and self._sampler.takes(Level.DEBUG, message):
            self.emit(Level.DEBUG, message, fields)

    def info(self, message: str, **fields: Any) -> None:
        if self.level <= Level.INFO and self._sampler.takes(Level.INFO, message):
            self.emit(Level.INFO, message, fields)

    def warn(self, message: str, **fields: Any) -> None:
        if self.level <= Level.WARN and self._sampler.takes(Level.WARN, message):
            self.emit(Level.WARN, message, fields)

    def error(self, message: str, **fields: Any) -> None:
        if self.level <= Level.ERROR and self._sampler.takes(Level.ERROR, message):
            self.emit(Level.ERROR, message, fields)

    def fatal(self, message: str, **fields: Any) -> None:
        """Log a fatal error. The caller is responsible for exiting."""
        self.emit(Level.FATAL, message, fields)

    def emit(
        self, level: Level, message: str, fields: Mapping[str, Any], *, caller: str = ""
    ) -> None:
        """Write a line unconditionally. `caller` defaults to the calling location."""
        frame = sys._getframe(2)  # the caller of `info`, `warn` and the like
        shown = {_key(name): value for name, value in {**self._common, **fields}.items()}
        for name in _SECRETS & shown.keys():
            shown[name] = _BLANK
        stack = _stack(frame, fields.get("error")) if level >= Level.ERROR else ""
        where = caller or f"{short_path(frame.f_code.co_filename)}:{frame.f_lineno}"
        self._sink(Event(level, self._name, where, message, shown, stack))


def _key(name: str) -> str:
    """Convert a field name: `listen_client_urls` to `listen-client-urls`, `from_` to `from`."""
    return name.rstrip("_").replace("_", "-")


def short_path(path: str) -> str:
    """Return the last directory and the file name, as in etcd's `embed/etcd.go`."""
    return "/".join(path.rsplit("/", 2)[-2:])


def _stack(frame: FrameType, error: Any) -> str:
    """Format the exception's traceback or the current stack, innermost first as in Go."""
    if isinstance(error, BaseException) and error.__traceback__ is not None:
        frames = traceback.extract_tb(error.__traceback__)
    else:
        frames = traceback.extract_stack(frame)
    lines = (f"{f.name}\n\t{f.filename}:{f.lineno}" for f in reversed(frames))
    return "\n".join(lines)


def _drop(event: Event) -> None:
    return None


NO_LOG = Logger(_drop, Level.FATAL)
"""A logger that discards everything, for tools and tests."""
