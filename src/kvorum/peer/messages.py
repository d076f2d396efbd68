"""The codec of the message stream, which carries any Raft message.

    u64 length, raftpb.Message
    u64 length, raftpb.Message
    ...

A link heartbeat is a MsgHeartbeat with sender and target 0.

Source: docs/facts/peer.md, "Message stream".
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvorum.peer.buffer import PeerBuffer, block_of
from kvorum.proto.raftpb import Message, MessageType

MESSAGE_BYTES_MAX: Final = 512 * 1024 * 1024


class MessageEncoder:
    """Encodes one stream.

    Args:
        legacy: the peer is older than 3.6; see `Message.encode`.
    """

    __slots__ = ("_legacy",)

    def __init__(self, *, legacy: bool) -> None:
        self._legacy = legacy

    def encode(self, message: Message) -> bytes:
        return block_of(message.encode(legacy_snapshot_field=self._legacy))

    def heartbeat(self) -> bytes:
        return self.encode(Message(type=MessageType.HEARTBEAT))


class MessageDecoder:
    """Decodes one stream. It is unusable after an error."""

    __slots__ = ("_buffer", "_reader")

    def __init__(self) -> None:
        self._buffer = PeerBuffer()
        self._reader = self._read()

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes, without link heartbeats.

        Raises:
            DecodeError: a message is malformed or too long.
        """
        return self._buffer.feed(data, self._reader)

    def _read(self) -> Iterator[Message | None]:
        while True:
            message = Message.decode((yield from self._buffer.block(MESSAGE_BYTES_MAX)))
            if not is_link_heartbeat(message):
                yield message


def is_link_heartbeat(message: Message) -> bool:
    """Return whether a message is only a link heartbeat."""
    return message.type == MessageType.HEARTBEAT and not message.from_ and not message.to
