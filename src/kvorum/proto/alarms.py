"""Alarm types, the other errors in a Status, and the default quota that NOSPACE enforces."""

from typing import Final

from kvorum.errors import Code, DatabaseDamagedError, StatusError
from kvorum.proto.rpc_pb2 import AlarmType

DISK_STALLED: Final = "etcdserver: disk is stalled"
DATABASE_DAMAGED: Final = DatabaseDamagedError.text
"""Among the errors in a Kvorum member's Status, beside its alarms."""
QUOTA_BYTES_DEFAULT: Final = 2 << 30
"""The quota of a member without --quota-backend-bytes."""


def alarm_name(kind: int) -> str:
    """Return the name of an alarm type, or its number: stock members store unknown types too."""
    return AlarmType.Name(kind) if kind in AlarmType.values() else str(kind)


def damage_status() -> StatusError:
    """Return the error for a request that has met damage. Its client tries another member."""
    return StatusError(Code.UNAVAILABLE, DATABASE_DAMAGED)


def data_loss_status() -> StatusError:
    """Return the error for a snapshot, hash or defragmentation that has met damage.

    These are about one member. After `Unavailable`, clients would ask it again without end.
    """
    return StatusError(Code.DATA_LOSS, DATABASE_DAMAGED)
