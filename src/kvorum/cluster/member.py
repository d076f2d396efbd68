"""A cluster member, and etcd's JSON record of it.

The Raft attributes (peer URLs, learner) are set by configuration changes. The attributes (name,
client URLs) are published by the running member, so one without a name was added but never started.

Source: etcd server/etcdserver/api/membership/member.go; docs/facts/disk.md, "Buckets";
docs/facts/peer.md, "Configuration changes".
"""

from dataclasses import dataclass
from typing import Any

from kvorum.errors import DecodeError
from kvorum.golang import json as gojson

_ID_MAX = 2**64 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A member's replicated record."""

    id: int
    peer_urls: tuple[str, ...] = ()
    is_learner: bool = False
    name: str = ""
    client_urls: tuple[str, ...] = ()

    @property
    def is_started(self) -> bool:
        """Whether it has ever published its attributes."""
        return bool(self.name)

    def raft_attributes(self) -> dict[str, Any]:
        record: dict[str, Any] = {"peerURLs": list(self.peer_urls) or None}  # Go's nil is null
        if self.is_learner:
            record["isLearner"] = True
        return record

    def attributes(self) -> dict[str, Any]:
        record: dict[str, Any] = {}
        if self.name:
            record["name"] = self.name
        if self.client_urls:
            record["clientURLs"] = list(self.client_urls)
        return record

    def encode(self) -> bytes:
        """Encode the record for the `members` bucket or a configuration change's context."""
        return gojson.dumps({"id": self.id} | self.raft_attributes() | self.attributes())

    @classmethod
    def decode(cls, data: bytes | str) -> Member:
        """Decode what `encode` returns. Raise DecodeError if it is malformed."""
        return cls.from_record(gojson.loads_object(data, "member record"))

    @classmethod
    def from_record(cls, record: dict[str, Any]) -> Member:
        """Build a member from decoded JSON, ignoring unknown keys as Go does."""
        return cls(
            id=_member_id(record.get("id", 0)),
            peer_urls=_strings(record, "peerURLs"),
            is_learner=_typed(record, "isLearner", bool, default=False),
            name=_typed(record, "name", str, default=""),
            client_urls=_strings(record, "clientURLs"),
        )


def _member_id(value: Any) -> int:
    if type(value) is not int or not 0 <= value <= _ID_MAX:
        raise DecodeError(f"member record: id {value!r} is not an unsigned 64-bit number")
    return value


def _typed[T](record: dict[str, Any], key: str, kind: type[T], default: T) -> T:
    value = record.get(key)
    if value is None:
        return default
    if not isinstance(value, kind):
        raise DecodeError(f"member record: {key} is not of type {kind.__name__}")
    return value


def _strings(record: dict[str, Any], key: str) -> tuple[str, ...]:
    value = record.get(key) or []
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise DecodeError(f"member record: {key} is not a list of strings")
    return tuple(value)
