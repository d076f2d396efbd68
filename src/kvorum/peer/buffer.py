"""A receive buffer for length-prefixed stream data."""

from typing import Final

from kvorum.errors import DecodeError
from kvorum.proto.raftpb import Entry, decode_entry

NUMBER_BYTES: Final = 8


class PeerBuffer:
    """The received, unconsumed bytes of a stream.

    A read that is incomplete consumes nothing and returns None. Data is joined only once that read
    can succeed, so a long block is copied once.
    """

    __slots__ = ("_at", "_chunks", "_chunks_bytes", "_data")

    def __init__(self) -> None:
        self._data = b""
        self._at = 0
        self._chunks: list[bytes] = []
        self._chunks_bytes = 0

    def add(self, data: bytes) -> None:
        if self._at == len(self._data) and not self._chunks:
            self._data, self._at = data, 0
        else:
            self._chunks.append(data)
            self._chunks_bytes += len(data)

    def _has(self, size: int) -> bool:
        """Return whether `size` bytes have arrived. If so, they are in `_data` from `_at` on."""
        missing = self._at + size - len(self._data)
        if missing > self._chunks_bytes:
            return False
        if missing > 0:
            self._data = self.rest()
        return True

    def byte(self) -> int | None:
        if not self._has(1):
            return None
        self._at += 1
        return self._data[self._at - 1]

    def number(self) -> int | None:
        """Read a big-endian 64-bit integer."""
        if not self._has(NUMBER_BYTES):
            return None
        self._at += NUMBER_BYTES
        return int.from_bytes(self._data[self._at - NUMBER_BYTES : self._at], "big")

    def block(self, size_max: int) -> bytes | None:
        """Read a length-prefixed block.

        Raises:
            DecodeError: its length exceeds `size_max`, which is checked before its data arrives.
        """
        start = self._skip_block(size_max)
        return None if start < 0 else self._data[start : self._at]

    def entry(self, size_max: int) -> Entry | None:
        """Read a block that is a Raft entry. Raises DecodeError."""
        start = self._skip_block(size_max)
        return None if start < 0 else decode_entry(self._data, start, self._at)

    def _skip_block(self, size_max: int) -> int:
        """Consume a block, and return where its data starts; -1 if it is incomplete."""
        size = self.number()
        if size is None:
            return -1
        if size > size_max:
            raise DecodeError("rafthttp: error limit exceeded")  # stock's text
        self._at -= NUMBER_BYTES
        if not self._has(NUMBER_BYTES + size):
            return -1
        self._at += NUMBER_BYTES + size
        return self._at - size

    def rest(self) -> bytes:
        """Return and clear all unconsumed bytes."""
        data = b"".join([self._data[self._at :], *self._chunks])
        self._data, self._at, self._chunks, self._chunks_bytes = b"", 0, [], 0
        return data


def block_of(data: bytes) -> bytes:
    """Prefix `data` with its length."""
    return number_of(len(data)) + data


def number_of(value: int) -> bytes:
    return value.to_bytes(NUMBER_BYTES, "big")
