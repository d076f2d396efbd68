"""The codec of the msgapp v2 stream, which carries a leader's appends compactly.

    u8 0                                                       link heartbeat
    u8 1, u64 count, count x (u64 length, Entry), u64 commit   entries that continue the last ones
    u8 2, u64 length, raftpb.Message                           any MsgApp, in full

Both sides track the term and index at which the last message ended, starting at 0. Form 1 omits
what follows from them.

Source: docs/facts/peer.md, "Msgapp stream".
"""

from typing import Final

from kvorum.errors import DecodeError
from kvorum.peer.buffer import PeerBuffer, block_of, number_of
from kvorum.peer.messages import MESSAGE_BYTES_MAX
from kvorum.proto.raftpb import Entry, EntryCache, Message, MessageType

HEARTBEAT: Final = b"\x00"
_ENTRIES: Final = b"\x01"
_WHOLE: Final = b"\x02"
_APP: Final[int] = MessageType.APP

ENTRIES_MAX: Final = 1_000_000
"""The limit of entries per message. A leader sends about 1 MiB, at 8 bytes or more per entry."""


class MsgAppEncoder:
    """Encodes one stream.

    Args:
        legacy: the peer is older than 3.6; see `Message.encode`.
    """

    __slots__ = ("_index", "_legacy", "_term")

    def __init__(self, *, legacy: bool) -> None:
        self._legacy = legacy
        self._term = 0
        self._index = 0

    def encode(self, message: Message) -> bytes:
        assert message.type == _APP, message
        entries = message.entries
        follows = self._index == message.index
        if follows and self._term == message.log_term == message.term:
            parts = [_ENTRIES, number_of(len(entries))]
            for entry in entries:
                head, data = entry.head(), entry.data or b""
                parts += (number_of(len(head) + len(data)), head, data)
            parts.append(number_of(message.commit))
            self._index += len(entries)
            return b"".join(parts)
        self._term = message.term
        self._index = entries[-1].index if entries else message.index
        return _WHOLE + block_of(message.encode(legacy_snapshot_field=self._legacy))

    def heartbeat(self) -> bytes:
        return HEARTBEAT


class MsgAppDecoder:
    """Decodes one stream. It is unusable after an error.

    Args:
        remote: the sender's ID.
        local: this member's ID.
    """

    __slots__ = (
        "_buffer",
        "_cache",
        "_count",
        "_entries",
        "_form",
        "_index",
        "_local",
        "_remote",
        "_term",
    )

    def __init__(self, *, remote: int, local: int) -> None:
        self._remote = remote
        self._local = local
        self._term = 0
        self._index = 0
        self._buffer = PeerBuffer()
        self._cache = EntryCache()
        self._form = 0
        """The form of the incomplete message; 0 between messages."""
        self._count: int | None = None
        self._entries: list[Entry] = []

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes, without link heartbeats.

        Raises:
            DecodeError: a message is malformed or too long.
        """
        self._buffer.add(data)
        messages: list[Message] = []
        while (form := self._form or self._buffer.byte()) is not None:
            if form > _WHOLE[0]:
                raise DecodeError(f"a message of form {form} on the msgapp stream")
            if form:
                message = self._continued() if form == _ENTRIES[0] else self._whole()
                if message is None:
                    self._form = form
                    break
                self._form = 0
                messages.append(message)
            else:
                self._cache.clear()  # frees the memory
        return messages

    def _whole(self) -> Message | None:
        block = self._buffer.block(MESSAGE_BYTES_MAX)
        if block is None:
            return None
        message = Message.decode(block, self._cache)
        self._term = message.term
        self._index = message.entries[-1].index if message.entries else message.index
        return message

    def _continued(self) -> Message | None:
        """Decode a message of form 1. If it is incomplete, keep what was read and return None."""
        buffer, entries = self._buffer, self._entries
        count = self._count = buffer.number() if self._count is None else self._count
        if count is None:
            return None
        if count > ENTRIES_MAX:
            raise DecodeError(f"{count} entries were announced, {ENTRIES_MAX} are allowed")
        while len(entries) < count:
            entry = buffer.entry(MESSAGE_BYTES_MAX)
            if entry is None:
                return None
            entries.append(entry)
        commit = buffer.number()
        if commit is None:
            return None
        term, index = self._term, self._index
        self._index, self._count, self._entries = index + count, None, []
        return Message(_APP, self._local, self._remote, term, term, index, entries, commit)
