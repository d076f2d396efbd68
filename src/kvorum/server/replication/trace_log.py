"""Writes the Raft core's trace events to the server log, under the logger `raft`."""

from enum import Enum
from typing import Any, Final

from kvorum.cluster.ids import hex_id
from kvorum.logs.logger import Logger
from kvorum.proto.raftpb import MessageType
from kvorum.raft import TraceEvent, TraceKind

_INFO_KINDS: Final = frozenset(
    {
        TraceKind.CAMPAIGN_STARTED,
        TraceKind.VOTE_GRANTED,
        TraceKind.VOTE_REFUSED,
        TraceKind.VOTE_IGNORED,
        TraceKind.QUORUM_LOST,
        TraceKind.LOG_CONFLICT,
        TraceKind.CONF_CHANGE_REFUSED,
    }
)
"""Rare events that explain an election. Some of the others can come with every message."""
_MEMBER_FIELDS: Final = frozenset({"lead", "peer", "sender", "to"})
_TYPE_NAMES: Final = {int(kind): kind.name for kind in MessageType}


def log_trace_event(log: Logger, event: TraceEvent) -> None:
    write = log.info if event.kind in _INFO_KINDS else log.debug
    fields = {name: _shown(name, value) for name, value in event.details.items()}
    write(event.kind.replace("-", " "), local_member_id=hex_id(event.id), term=event.term, **fields)


def _shown(name: str, value: Any) -> Any:
    if name in _MEMBER_FIELDS:
        return hex_id(value)
    if name == "type":
        return _TYPE_NAMES.get(value, value)
    return value.name if isinstance(value, Enum) else value
