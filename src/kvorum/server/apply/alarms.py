"""Alarms (NOSPACE, CORRUPT), replicated through Raft.

While NOSPACE is active, all members reject puts, transactions with a put, and lease grants; reads
and deletes continue. While CORRUPT is active, they reject every Raft entry that changes or reads
keys.

Source: etcd server/etcdserver/api/v3alarm; docs/facts/client.md, "Quota and alarms";
docs/facts/disk.md, "Buckets".
"""

from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import CORRUPT, NONE, NOSPACE, AlarmMember
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import ALARM

Alarm = tuple[int, int]
"""Member ID and alarm type."""


class Alarms:
    """The active alarms, and their rows in the bucket `alarm` (key: the encoded AlarmMember)."""

    __slots__ = ("_active", "_backend", "corrupt", "no_space")

    def __init__(self, backend: Backend) -> None:
        self.reload(backend)

    def reload(self, backend: Backend) -> None:
        self._backend = backend
        self._active: set[Alarm] = set()
        for rows in backend.scan(ALARM):
            for key, _ in rows:
                alarm = AlarmMember.FromString(key)
                self._active.add((alarm.memberID, alarm.alarm))
        self._update_flags()

    def activate(self, alarm: Alarm) -> None:
        """Raise an alarm. Idempotent."""
        if alarm not in self._active:
            self._active.add(alarm)
            self._backend.put(ALARM, _key(alarm), b"")
            self._update_flags()

    def deactivate(self, alarm: Alarm) -> bool:
        """Disarm an alarm. Returns False if it was not active."""
        if alarm not in self._active:
            return False
        self._active.remove(alarm)
        self._backend.delete(ALARM, _key(alarm))
        self._update_flags()
        return True

    def active(self, kind: int = NONE) -> list[Alarm]:
        """Return the active alarms of a type (NONE: all), ordered by type and member."""
        return sorted(
            ((member, active) for member, active in self._active if kind in {NONE, active}),
            key=lambda alarm: (alarm[1], alarm[0]),
        )

    def _update_flags(self) -> None:
        kinds = {kind for _, kind in self._active}
        self.no_space = NOSPACE in kinds
        """NOSPACE is active on some member. Checked on every write."""
        self.corrupt = CORRUPT in kinds


def alarm_member(alarm: Alarm) -> AlarmMember:
    member_id, kind = alarm
    return AlarmMember(memberID=member_id, alarm=kind)  # type: ignore[arg-type]  # an enum's number


def _key(alarm: Alarm) -> bytes:
    return alarm_member(alarm).SerializeToString()


def alarm_text(alarm: Alarm) -> str:
    """Format an alarm for `Status.errors`, in Go's protobuf text form."""
    member_id, kind = alarm
    member = f"memberID:{member_id} " if member_id else ""  # proto3 omits a zero
    return f"{member}alarm:{alarm_name(kind)} " if kind else member
