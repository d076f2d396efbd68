"""What a watch with `initial=True` has reported, so that it can go on after a compaction."""

from __future__ import annotations

from typing import Generic, NamedTuple

from kvorum.facade.values import Codec, Event, T
from kvorum.proto import kv_pb2
from kvorum.proto.rpc_pb2 import WatchResponse


class _Version(NamedTuple):
    revision: int
    value_hash: int
    """A restored cluster can have another value at the same revision."""
    value: bytes | None
    """Kept only for `Event.prev_value`."""


class Listing(Generic[T]):
    """The keys that exist, according to the events so far."""

    def __init__(self, codec: Codec[T], *, keeps_values: bool) -> None:
        self._codec, self._keeps_values = codec, keeps_values
        self._versions: dict[bytes, _Version] = {}

    def apply(self, response: WatchResponse) -> None:
        for event in response.events:
            if event.type == kv_pb2.Event.DELETE:
                self._versions.pop(event.kv.key, None)
            else:
                self._versions[event.kv.key] = self._version(event.kv)

    def replace(self, kvs: list[kv_pb2.KeyValue], revision: int) -> list[Event[T]]:
        """Take the keys that were listed at `revision`, and return the difference as events.

        The revision of a missed deletion is unknown, so its event has that of the list.
        """
        old, new = self._versions, {kv.key: self._version(kv) for kv in kvs}
        changed = [kv for kv in kvs if old.get(kv.key) != new[kv.key]]
        events = [self._event(kv, deleted=False) for kv in changed]
        for key in sorted(old.keys() - new.keys()):
            deletion = kv_pb2.KeyValue(key=key, mod_revision=revision)
            events.append(self._event(deletion, deleted=True))
        self._versions = new
        return events

    def _version(self, kv: kv_pb2.KeyValue) -> _Version:
        value = kv.value
        return _Version(kv.mod_revision, hash(value), value if self._keeps_values else None)

    def _event(self, kv: kv_pb2.KeyValue, *, deleted: bool) -> Event[T]:
        event, old = self._codec.event(kv, deleted), self._versions.get(kv.key)
        if old is not None and old.value is not None:
            event.prev_value = self._codec.decode(old.value)
        return event
