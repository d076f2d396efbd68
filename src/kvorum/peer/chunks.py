"""A decoder of HTTP/1.1 chunked encoding, for peer streams and snapshots.

h11 takes twice as long, and a stream under load has thousands of chunks a second.

Source: RFC 9112, section 7.1. Extensions and trailers are ignored.
"""

import string
from typing import Final

from kvorum.errors import DecodeError

LINE_BYTES_MAX: Final = 1024
"""The limit of a chunk header: 16 digits plus extensions, which no peer sends."""
DIGITS_MAX: Final = 16
_HEX_DIGITS: Final = frozenset(string.hexdigits.encode())
_END: Final = b"\r\n"


class ChunkDecoder:
    """Decodes a chunked body incrementally."""

    __slots__ = ("_left", "_line", "ended")

    def __init__(self) -> None:
        self._line = b""
        """An incomplete chunk header."""
        self._left = 0
        """The chunk's remaining bytes, with its CRLF; 0 if a header comes next."""
        self.ended = False
        """The last chunk has arrived."""

    def feed(self, data: bytes) -> bytes:
        """Return the body bytes in `data`.

        Raises:
            DecodeError: the encoding is invalid.
        """
        if self._line:
            data, self._line = self._line + data, b""
        parts: list[bytes] = []
        at, end = 0, len(data)
        while at < end and not self.ended:
            left = self._left
            if left > len(_END):
                part = data[at : at + left - len(_END)]
                parts.append(part)
                at += len(part)
                self._left = left - len(part)
            elif left:
                self._check_end(data[at : at + left])
                at += min(left, end - at)
            else:
                at = self._read_line(data, at)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _check_end(self, data: bytes) -> None:
        """Consume the CRLF after a chunk, which may arrive in two parts."""
        if not _END[len(_END) - self._left :].startswith(data):
            raise DecodeError("a chunk is longer than it says")
        self._left -= len(data)

    def _read_line(self, data: bytes, at: int) -> int:
        """Parse a chunk header and return its end."""
        stop = data.find(_END, at)
        if stop - at > LINE_BYTES_MAX or (stop < 0 and len(data) - at > LINE_BYTES_MAX):
            raise DecodeError("a chunk header is too long")
        if stop < 0:
            self._line = data[at:]
            return len(data)
        digits = data[at:stop].partition(b";")[0].strip()
        if not digits or len(digits) > DIGITS_MAX or not _HEX_DIGITS.issuperset(digits):
            raise DecodeError("a chunk size is not a number")
        size = int(digits, 16)
        self.ended = size == 0
        self._left = size + len(_END) if size else 0
        return stop + len(_END)
