"""Encodes WatchResponse from parts that watchers share.

A response is header + watch ID + flags + event frames. Only the ID is specific to a watcher, so the
rest is encoded once.

Source: etcd api/etcdserverpb/rpc.proto (WatchResponse); docs/facts/client.md, "Watches".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from kvorum.proto.wire import varint

if TYPE_CHECKING:
    from collections.abc import Sequence

NO_WATCH_ID: Final = -1
"""The ID in responses without a watcher: rejections and progress responses."""

_WATCH_ID_TAG = b"\x10"
_CREATED = b"\x18\x01"
_CANCELED = b"\x20\x01"
_COMPACT_REVISION_TAG = b"\x28"
_CANCEL_REASON_TAG = b"\x32"
_FRAGMENT = b"\x38\x01"


def id_field(watch_id: int) -> bytes:
    """Encode the field `watch_id`. proto3 omits 0."""
    return _WATCH_ID_TAG + varint(watch_id) if watch_id else b""


NO_WATCH_ID_FIELD: Final = id_field(NO_WATCH_ID)


def created(header: bytes, id_part: bytes) -> bytes:
    return header + id_part + _CREATED


def canceled(header: bytes, id_part: bytes) -> bytes:
    """Encode the response to a cancel request."""
    return header + id_part + _CANCELED


def compacted(header: bytes, id_part: bytes, compact_revision: int) -> bytes:
    """Encode the cancellation of a watcher whose next revision was compacted."""
    return header + id_part + _CANCELED + _COMPACT_REVISION_TAG + varint(compact_revision)


def refused(header: bytes, reason: str, id_part: bytes = NO_WATCH_ID_FIELD) -> bytes:
    """Encode the rejection of a create request."""
    text = reason.encode()
    return header + id_part + _CREATED + _CANCELED + _CANCEL_REASON_TAG + varint(len(text)) + text


def fragments(
    header: bytes, id_part: bytes, frames: Sequence[bytes], size_bytes_max: int
) -> list[bytes]:
    """Split events into responses below `size_bytes_max`.

    All but the last have the fragment flag. An event is never split, so a response with a single
    event may be larger.
    """
    start = header + id_part
    if len(frames) < 2 or len(start) + sum(map(len, frames)) < size_bytes_max:
        return [start + b"".join(frames)]
    start_marked = start + _FRAGMENT
    messages: list[bytes] = []
    first, size = 0, len(start_marked)
    for position, frame in enumerate(frames):
        if position > first and size + len(frame) >= size_bytes_max:
            messages.append(start_marked + b"".join(frames[first:position]))
            first, size = position, len(start_marked)
        size += len(frame)
    messages.append(start + b"".join(frames[first:]))
    return messages


@final
class EventResponse:
    """A batch of events for a group, with the response cached per watch ID."""

    __slots__ = ("_body", "_by_id", "_frames", "_header", "_size_bytes_max", "events_count")

    def __init__(
        self, header: bytes, frames: Sequence[bytes], fragment_bytes_max: int | None
    ) -> None:
        """Concatenate the frames. `fragment_bytes_max` is None to never fragment."""
        self._header = header
        self._frames = frames
        self.events_count = len(frames)
        self._body = b"".join(frames)
        self._size_bytes_max = fragment_bytes_max
        self._by_id: dict[bytes, list[bytes]] = {}

    def messages(self, id_part: bytes) -> list[bytes]:
        """Return one message, or fragments that must be sent consecutively."""
        messages = self._by_id.get(id_part)
        if messages is None:
            if self._size_bytes_max is None:
                messages = [self._header + id_part + self._body]
            else:
                messages = fragments(self._header, id_part, self._frames, self._size_bytes_max)
            self._by_id[id_part] = messages
        return messages
