"""Results of the high-level clients, and the conversion between text and bytes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, cast

from kvorum.proto import kv_pb2

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    T = TypeVar("T", bound=str | bytes, default=str)
else:
    from typing import TypeVar

    T = TypeVar("T", bound=str | bytes)

Data = str | bytes
_DELETE = kv_pb2.Event.DELETE


@dataclass(slots=True)
class Entry(Generic[T]):
    """A key with its value and metadata."""

    key: T
    value: T
    create_revision: int
    mod_revision: int
    version: int
    """The number of writes since the key was created."""
    lease: int
    """The ID of the key's lease, or 0."""


@dataclass(slots=True)
class Event(Generic[T]):
    """A change of one key."""

    key: T
    value: T
    """Empty if the key was deleted."""
    deleted: bool
    revision: int


@dataclass(slots=True)
class TransactionResult(Generic[T]):
    """The outcome of a transaction."""

    succeeded: bool
    """Whether all comparisons were true."""
    revision: int
    entries: list[Entry[T] | None]
    """One item for each `get` of the branch that ran: None if the key is missing."""


class Codec(Generic[T]):
    """Converts keys and values. Undecodable bytes survive a round trip, as in file names."""

    def __init__(self, encoding: str | None) -> None:
        self._encoding = encoding
        self.encode("")  # reject an unknown encoding now

    def encode(self, data: Data) -> bytes:
        if isinstance(data, str):
            return data.encode(self._encoding or "utf-8", "surrogateescape")
        if isinstance(data, bytes):
            return data
        raise TypeError(f"keys and values must be str or bytes, not {type(data).__name__}")

    def decode(self, data: bytes) -> T:
        return cast("T", data.decode(self._encoding, "surrogateescape") if self._encoding else data)

    def entry(self, kv: kv_pb2.KeyValue) -> Entry[T]:
        key, value = self.decode(kv.key), self.decode(kv.value)
        return Entry(key, value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)

    def event(self, kv: kv_pb2.KeyValue, deleted: bool = False) -> Event[T]:
        return Event(self.decode(kv.key), self.decode(kv.value), deleted, kv.mod_revision)

    def events(self, changes: Sequence[kv_pb2.Event]) -> list[Event[T]]:
        """Convert the events of a watch response. Hot path: each field that is read counts."""
        encoding, errors, new = self._encoding, "surrogateescape", object.__new__
        events: list[Event[Any]] = []
        shared = changes[0].kv.mod_revision if len(changes) > 1 else 0
        if shared and shared != changes[-1].kv.mod_revision:
            shared = 0
        for change in changes:
            kv, event = change.kv, new(Event)  # saves the call of `__init__`
            value, event.revision = kv.value, shared or kv.mod_revision
            event.deleted = not value and change.type == _DELETE
            if encoding:
                event.key = kv.key.decode(encoding, errors)
                event.value = value.decode(encoding, errors)
            else:
                event.key, event.value = kv.key, value
            events.append(event)
        return events
