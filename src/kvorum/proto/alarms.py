"""Names of alarm types."""

from __future__ import annotations

from kvorum.proto.rpc_pb2 import AlarmType


def alarm_name(kind: int) -> str:
    """Return the name of an alarm type, or its number: stock members store unknown types too."""
    return AlarmType.Name(kind) if kind in AlarmType.values() else str(kind)
