"""The codec of the message stream, which carries any Raft message.

    u64 length, raftpb.Message
    u64 length, raftpb.Message
    ...

A link heartbeat is a MsgHeartbeat with sender and target 0.

Source: docs/facts/peer.md, "Message stream".
"""

from typing import Final

from kvorum.peer.buffer import PeerBuffer, block_of
from kvorum.proto.raftpb import EntryCache, Message, MessageType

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

    __slots__ = ("_buffer", "_cache")

    def __init__(self) -> None:
        self._buffer = PeerBuffer()
        self._cache = EntryCache()

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes, without link heartbeats.

        Raises:
            DecodeError: a message is malformed or too long.
        """
        self._buffer.add(data)
        messages = []
        while (block := self._buffer.block(MESSAGE_BYTES_MAX)) is not None:
            message = Message.decode(block, self._cache)
            if is_link_heartbeat(message):
                self._cache.clear()  # frees the memory
            else:
                messages.append(message)
        return messages


def is_link_heartbeat(message: Message) -> bool:
    """Return whether a message is only a link heartbeat."""
    return not message.from_ and not message.to and message.type == MessageType.HEARTBEAT
