"""gRPC message framing: a flag byte, a four-byte length, the message.

Requests may be gzip-compressed, as stock etcd allows. Responses are never compressed, which every
gRPC client accepts.

Source: gRPC over HTTP/2, "Length-Prefixed-Message"; texts: observed on stock etcd 3.5.1.
"""

import zlib
from typing import Final

from kvorum.errors import Code, StatusError

HEAD_BYTES: Final = 5
KNOWN_ENCODINGS: Final = frozenset({b"", b"identity", b"gzip"})
_GZIP_WINDOW: Final = 31  # zlib's wbits for a gzip header and any window size
_GZIP_HEAD_BYTES: Final = 10
GZIP_MEMBERS_MAX: Final = 64
"""Limit per message: each gzip member copies the remaining input."""


def frame(message: bytes) -> bytes:
    """Frame `message` as an uncompressed gRPC message."""
    return b"\0" + len(message).to_bytes(4, "big") + message


class FrameReader:
    """Splits a stream of body chunks into messages.

    Args:
        size_max: a larger message is rejected with RESOURCE_EXHAUSTED before it is read.
        encoding: the request's `grpc-encoding`.
    """

    __slots__ = ("_buffer", "_encoding", "_size_max")

    def __init__(self, size_max: int, encoding: bytes = b"") -> None:
        self._buffer = bytearray()
        self._size_max = size_max
        self._encoding = encoding

    def is_whole(self, chunk: bytes) -> bool:
        """Return whether `chunk` is exactly the next message, uncompressed and within the limit."""
        size = len(chunk) - HEAD_BYTES
        return (
            not self._buffer
            and 0 <= size <= self._size_max
            and chunk[:HEAD_BYTES] == size.to_bytes(HEAD_BYTES, "big")
        )

    def feed(self, chunk: bytes) -> None:
        self._buffer += chunk

    @property
    def size(self) -> int:
        return len(self._buffer)

    def take(self) -> bytes | None:
        """Return the next complete message, or None if more data is needed.

        Raises:
            StatusError: the message is too large, or its compression is unsupported.
        """
        buffer = self._buffer
        if len(buffer) < HEAD_BYTES:
            return None
        size = int.from_bytes(buffer[1:HEAD_BYTES], "big")
        if size > self._size_max:
            raise too_large(size, self._size_max)
        end = HEAD_BYTES + size
        if len(buffer) < end:
            return None
        flag, message = buffer[0], bytes(buffer[HEAD_BYTES:end])
        del buffer[:end]
        return self._unpacked(flag, message) if flag else message

    def _unpacked(self, flag: int, message: bytes) -> bytes:
        if flag != 1:
            raise StatusError(Code.INTERNAL, f"grpc: received unexpected payload format {flag}")
        if self._encoding in {b"", b"identity"}:
            raise StatusError(
                Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding"
            )
        check_encoding(self._encoding)
        return _gunzip(message, self._size_max)


def check_encoding(encoding: bytes) -> None:
    """Reject an unsupported `grpc-encoding`, whether or not any message is compressed.

    Raises:
        StatusError: UNIMPLEMENTED.
    """
    if encoding not in KNOWN_ENCODINGS:
        name = encoding.decode("latin-1")
        raise StatusError(
            Code.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{name}"'
        )


def too_large(size: int, size_max: int) -> StatusError:
    return StatusError(
        Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {size_max})"
    )


def _gunzip(data: bytes, size_max: int) -> bytes:
    """Decompress `data`, producing at most `size_max` + 1 bytes."""
    parts, size, rest = [], 0, data
    for _ in range(GZIP_MEMBERS_MAX):
        if len(rest) < _GZIP_HEAD_BYTES:
            raise _bad_gzip("unexpected EOF")
        machine = zlib.decompressobj(_GZIP_WINDOW)
        try:
            parts.append(machine.decompress(rest, size_max + 1 - size))
        except zlib.error as error:
            # "incorrect header check" concerns the gzip header, the other checks its trailer.
            is_end = any(word in str(error) for word in ("data check", "length check"))
            text = "gzip: invalid checksum" if is_end else "gzip: invalid header"
            raise _bad_gzip(text) from None
        size += len(parts[-1])
        if size > size_max:
            # A gzip member ends with its uncompressed size, in four bytes.
            raise too_large(max(size, int.from_bytes(data[-4:], "little")), size_max)
        if not machine.eof:
            raise _bad_gzip("unexpected EOF")
        rest = machine.unused_data
        if not rest:
            return b"".join(parts)
    raise _bad_gzip(f"gzip: more than {GZIP_MEMBERS_MAX} members")


def _bad_gzip(reason: str) -> StatusError:
    return StatusError(Code.INTERNAL, f"grpc: failed to decompress the received message {reason}")
