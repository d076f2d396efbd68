"""The console logger of the tools: one tab-separated line per event on stderr, like stock etcd's.

    2026-11-21T14:20:54Z	info	datadir/restore.py:91	restoring snapshot	{"path": "s.db"}

Unlike stock etcd's, `caller` is a location in Kvorum's source, and there is no `stack` field.

Source: the output of stock etcdutl 3.5.1 (uber-go/zap's console encoder with RFC 3339 times).
"""

import json
from collections.abc import Callable
from datetime import datetime

from kvorum.cli.shared.stdio import write_error
from kvorum.logs.logger import Event, Level, Logger


def console_logger(before_line: Callable[[], None] | None = None) -> Logger:
    """Return a console logger; `before_line` runs before each line, to clear a progress bar."""

    def sink(event: Event) -> None:
        if before_line is not None:
            before_line()
        write_error(line_of(event, datetime.now().astimezone()))

    return Logger(sink, Level.INFO)


def line_of(event: Event, now: datetime) -> str:
    """Format an event as a line, including the newline."""
    stamp = now.isoformat(timespec="seconds").replace("+00:00", "Z")
    parts = [stamp, event.level.name.lower()]
    if event.logger:
        parts.append(event.logger)
    parts += [event.caller, event.message]
    if event.fields:
        parts.append(json.dumps(dict(event.fields), ensure_ascii=False, default=str))
    return "\t".join(parts) + "\n"
