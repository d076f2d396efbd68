"""The outputs and encoders of the server log.

    log = open_log(config)          # outputs, format and level from the configuration
    log.logger.info("…")
    log.close()

As in etcd there are two formats: `json` (one object per line, with level, ts, logger, caller, msg,
the fields and stacktrace) and `console` (the same, tab-separated, with the fields as JSON). Times
are UTC with microseconds. The outputs are `default`, `stderr`, `stdout`, `systemd/journal` and
files, which are opened for appending. One file may be rotated (`rotation`).

Each output is written by its own thread (`line_queue`), so logging never stops a member.

Source: docs/facts/flags.md, "Log lines"; error texts checked against 3.5.1.
"""

import json
import logging
import os
import sys
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, NamedTuple

from kvorum.errors import ConfigError, describe_error
from kvorum.logs.journal import Journal
from kvorum.logs.line_queue import Destination, LineQueue, flush_logs
from kvorum.logs.logger import Event, Level, Logger, short_path
from kvorum.logs.options import LogOptions
from kvorum.logs.rotation import RotatedFile, parse_rotation
from kvorum.logs.streams import Stream, encode_line, standard_queue

DEFAULT_OUTPUT = "default"
JOURNAL_OUTPUT = "systemd/journal"
_STREAMS = (DEFAULT_OUTPUT, "stdout", "stderr")
_FORMATS = ("json", "console")
_LIBRARIES = ("asyncio", "kvorum", "opentelemetry")
"""The standard library loggers that are routed to the server log."""

_PLAIN = (str, bool, int, float, type(None))
Encode = Callable[[Event], str]


class Output(NamedTuple):
    """An output's queue, and what it is given for a line."""

    queue: LineQueue
    frame: Callable[[bytes, Event], bytes] = lambda line, _event: line

    def close(self) -> None:
        if self.queue.name not in _STREAMS:  # the whole process shares those queues
            self.queue.close()


class Log:
    """An open server log: its logger, outputs and routed library loggers."""

    def __init__(self, logger: Logger, outputs: Iterable[Output] = ()) -> None:
        self.logger = logger
        self._outputs = list(outputs)
        self._routed: list[tuple[logging.Logger, logging.Handler, bool]] = []

    def route_libraries(self, names: Iterable[str] = _LIBRARIES) -> None:
        """Route the named `logging` loggers to this log.

        Only for the `etcd` program, which owns its process. An embedded member leaves the host
        program's loggers alone.
        """
        handler = _LibraryHandler(self.logger)
        for name in names:
            library = logging.getLogger(name)
            self._routed.append((library, handler, library.propagate))
            library.addHandler(handler)
            library.propagate = False

    def close(self) -> None:
        """Undo `route_libraries`, close the files that were opened, and wait for the last lines."""
        for library, handler, propagate in self._routed:
            library.removeHandler(handler)
            library.propagate = propagate
        for output in self._outputs:
            output.close()
        flush_logs()
        self._routed.clear()
        self._outputs.clear()


def open_log(settings: LogOptions) -> Log:
    """Open the configured log outputs.

    Raises:
        ConfigError: The level, format or an output is invalid, or a file cannot be opened.
    """
    level = parse_level(settings.log_level)
    encode = _encoder(settings.log_format)
    outputs: list[Output] = []
    try:
        for name in _outputs(settings):
            outputs.append(_open(name, settings))
    except ConfigError:
        for output in outputs:
            output.close()
        raise
    return Log(Logger(_sink(encode, outputs), level), outputs)


def early_logger() -> Logger:
    """Return the logger used before the configuration is loaded: JSON on stderr at `info`."""
    return Logger(_sink(encode_json, [Output(standard_queue("stderr"))]))


def stdlib_logger(name: str = "kvorum", level: Level = Level.INFO) -> Logger:
    """Return a logger that forwards to Python's `logging`, for embedded members."""
    target = logging.getLogger(name)

    def sink(event: Event) -> None:
        text = event.message if not event.fields else f"{event.message} {_fields_json(event)}"
        target.log(_STDLIB_LEVELS[event.level], "%s", text)

    return Logger(sink, level)


def parse_level(text: str) -> Level:
    """Parse `--log-level`.

    Raises:
        ConfigError: The level is unknown.
    """
    try:
        return Level[text.upper() or "INFO"]
    except KeyError:
        raise ConfigError(f'unrecognized level: "{text}"') from None


def check_log_settings(settings: LogOptions) -> None:
    """Validate the settings as `open_log` does, without opening anything.

    Raises:
        ConfigError: The level, format or an output is invalid.
    """
    parse_level(settings.log_level)
    _encoder(settings.log_format)
    _outputs(settings)


def log_files(settings: LogOptions) -> list[str]:
    """Return the outputs that are paths."""
    return [name for name in _outputs(settings) if name not in {*_STREAMS, JOURNAL_OUTPUT}]


def _encoder(name: str) -> Encode:
    if name not in _FORMATS:
        raise ConfigError(f"unknown log format: {name}, supported values json, console")
    return encode_json if name == "json" else encode_console


def _outputs(settings: LogOptions) -> Sequence[str]:
    names = sorted(set(settings.log_outputs))
    if DEFAULT_OUTPUT in names and len(names) > 1:
        raise ConfigError(f'multi logoutput for "{DEFAULT_OUTPUT}" is not supported yet')
    if settings.enable_log_rotation:
        files = [name for name in names if name not in _STREAMS]
        if len(files) != 1 or files == [JOURNAL_OUTPUT]:
            raise ConfigError(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined"
            )
        parse_rotation(settings.log_rotation_config_json)
    if JOURNAL_OUTPUT in names and len(names) > 1:
        shown = " ".join(f'"{name}"' for name in names)
        raise ConfigError(
            f"running with systemd/journal but other '--log-outputs' values ([{shown}]) are "
            "configured with 'default'; override 'default' value with something else"
        )
    return names


def _open(name: str, settings: LogOptions) -> Output:
    if name in _STREAMS:
        return Output(standard_queue("stderr" if name == DEFAULT_OUTPUT else name))
    if name == JOURNAL_OUTPUT:
        journal = Journal()
        return Output(LineQueue(name, journal, batch_bytes=0), journal.frame)
    try:
        return Output(LineQueue(name, _open_file(name, settings)))
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise ConfigError(f'couldn\'t open sink "{name}": open {name}: {reason}') from None


def _open_file(path: str, settings: LogOptions) -> Destination:
    if settings.enable_log_rotation:
        return RotatedFile(path, parse_rotation(settings.log_rotation_config_json))
    return Stream(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666))


def _sink(encode: Encode, outputs: Sequence[Output]) -> Callable[[Event], None]:
    def write(event: Event) -> None:
        line = encode_line(encode(event) + "\n")
        for output in outputs:
            output.queue.put(output.frame(line, event))

    def describe_drops(output: Output, count: int) -> bytes:
        caller = f"{short_path(__file__)}:{sys._getframe().f_lineno}"
        event = Event(Level.WARN, "", caller, "log lines were dropped", {"count": count}, "")
        return output.frame(encode_line(encode(event) + "\n"), event)

    for output in outputs:
        output.queue.describe_drops = partial(describe_drops, output)
    return write


def _timestamp() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _plain(value: Any) -> Any:
    if isinstance(value, _PLAIN):
        return value
    if isinstance(value, dict):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_plain(item) for item in value]
    return describe_error(value) if isinstance(value, BaseException) else str(value)


def _dumps(value: dict[str, Any]) -> str:
    plain = {key: _plain(item) for key, item in value.items()}
    text = json.dumps(plain, ensure_ascii=False, separators=(",", ":"))
    return text.encode(errors="replace").decode()  # replaces lone surrogates


def encode_json(event: Event) -> str:
    """Encode an event as one JSON object, with keys in etcd's order."""
    head: dict[str, Any] = {"level": event.level.name.lower(), "ts": _timestamp()}
    if event.logger:
        head["logger"] = event.logger
    head |= {"caller": event.caller, "msg": event.message}
    # A field must not overwrite one of the keys above.
    fields = {f"{key}_" if key in head else key: value for key, value in event.fields.items()}
    tail = {"stacktrace": event.stack} if event.stack else {}
    return _dumps(head | fields | tail)


def encode_console(event: Event) -> str:
    """Encode an event as tab-separated text, with the fields as JSON and the stack below."""
    parts = [_timestamp(), event.level.name.lower()]
    if event.logger:
        parts.append(event.logger)
    parts += [event.caller, event.message]
    if event.fields:
        parts.append(_fields_json(event))
    line = "\t".join(parts)
    return f"{line}\n{event.stack}" if event.stack else line


def _fields_json(event: Event) -> str:
    return _dumps(dict(event.fields))


_STDLIB_LEVELS = {
    Level.DEBUG: logging.DEBUG,
    Level.INFO: logging.INFO,
    Level.WARN: logging.WARNING,
    Level.ERROR: logging.ERROR,
    Level.DPANIC: logging.CRITICAL,
    Level.PANIC: logging.CRITICAL,
    Level.FATAL: logging.CRITICAL,
}


class _LibraryHandler(logging.Handler):
    def __init__(self, logger: Logger) -> None:
        super().__init__()
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        level = _level_of(record.levelno)
        if not self._logger.takes(level, str(record.msg)):
            return
        try:
            message = record.getMessage()
        except Exception as error:  # a library's bad format string must not crash the member
            message = f"{record.msg} ({error})"
        fields = {"error": record.exc_info[1]} if record.exc_info else {}
        caller = f"{short_path(record.pathname)}:{record.lineno}"
        self._logger.named(record.name).emit(level, message, fields, caller=caller)


def _level_of(number: int) -> Level:
    if number >= logging.ERROR:
        return Level.ERROR
    if number >= logging.WARNING:
        return Level.WARN
    return Level.INFO if number >= logging.INFO else Level.DEBUG
