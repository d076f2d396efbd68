"""The alarms in a source's data. Each is about a member, and a new cluster has none of those.

If the data still exceeds the quota, the first write raises NOSPACE again. Nothing would raise
CORRUPT again, because all new members have the same data. So that alarm is dropped only if it is
about another member than the one whose data this is.
"""

from collections.abc import Iterable, Iterator, Set
from typing import Final

from kvorum.datadir.incremental import PointInTimeView
from kvorum.ops.operation.checks import Checks
from kvorum.proto.rpc_pb2 import CORRUPT, AlarmMember
from kvorum.storage.buckets import ALARM
from kvorum.storage.files import DatabaseFile, Row

CORRUPT_CHECK: Final = "corrupt"


def corrupt_in(database: DatabaseFile) -> set[int]:
    """Return the member IDs of the CORRUPT alarms. 0 means that no majority had one hash."""
    alarms = (AlarmMember.FromString(key) for rows in database.rows(ALARM.name) for key, _ in rows)
    return {alarm.memberID for alarm in alarms if alarm.alarm == CORRUPT}


def check_not_corrupt(source: str, corrupt: Iterable[int], own: Set[int], checks: Checks) -> None:
    """Raise RefusedError for an alarm that may be about `source`.

    `own` has the IDs of the members whose data it may be, and is empty if that is unknown.
    """
    for member_id in sorted(corrupt):
        if not own or member_id in {0, *own}:
            about = f"member {member_id:x}" if member_id else "the whole cluster"
            checks.refuse(
                CORRUPT_CHECK,
                f"{source} has a CORRUPT alarm for {about}, so its data may be wrong",
                "use the data directory of a member without that alarm, or an earlier backup",
                "If you trust this data",
            )


class WithoutAlarms(PointInTimeView):
    """A view of a database that has no alarms."""

    def rows(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Row]]:
        return iter(()) if bucket == ALARM.name else super().rows(bucket, start)
