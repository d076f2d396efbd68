"""Stock etcdctl's log lines on stderr: one JSON object per line.

Scripts parse these lines, so they match stock etcd's exactly, including the Go source location in
"caller".

Source: uber-go/zap's JSON encoder, as in stock etcdctl 3.5.1.
"""

import json
from datetime import UTC, datetime
from enum import Enum


class Stamp(Enum):
    """The timestamp format of a line."""

    SECONDS = "float seconds since 1970"
    ISO_8601 = "ISO 8601 with milliseconds"


class LogLine:
    """One line; fields are written in the order in which they are added."""

    __slots__ = ("_fields",)

    def __init__(self, level: str, stamp: Stamp, *, caller: str, logger: str = "") -> None:
        self._fields: list[tuple[str, str | int | float]] = [("level", level)]
        self.add("ts", _now(stamp))
        if logger:
            self.add("logger", logger)
        self.add("caller", caller)

    def add(self, name: str, value: str | int | float) -> None:
        self._fields.append((name, value))

    def text(self) -> str:
        return json.dumps(dict(self._fields), ensure_ascii=False, separators=(",", ":")) + "\n"


def _now(stamp: Stamp) -> str | float:
    now = datetime.now(UTC)
    if stamp is Stamp.SECONDS:
        return now.timestamp()
    return now.isoformat(timespec="milliseconds").replace("+00:00", "Z")
