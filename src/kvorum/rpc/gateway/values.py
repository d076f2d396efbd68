"""Incremental splitting of a streaming request's body into JSON values.

Only brackets and strings are scanned; errors inside a value are found when it is parsed.
"""

import re
from typing import Final

from kvorum.rpc.gateway.jsonpb import JsonError

SCAN_BYTES: Final = 4096
"""Bytes scanned per call of `take`."""

_NO_SPACE: Final = re.compile(rb"[^ \t\r\n]")
_STRUCTURE: Final = re.compile(rb'["{}\[\]]')
_STRING_END: Final = re.compile(rb'["\\]')
_SCALAR_END: Final = re.compile(rb"[ \t\r\n{}\[\]\",:]")
_OPENING: Final = b"{["
_QUOTE: Final = 0x22


class ValueReader:
    """Splits a byte stream into JSON values.

    Args:
        size_max: maximum size of one value in bytes.
    """

    __slots__ = ("_at", "_buffer", "_depth", "_in_string", "_is_behind", "_size_max", "_start")

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._buffer = bytearray()
        self._start = 0
        """Offset of the next value."""
        self._at = 0
        """Offset up to which the buffer has been scanned."""
        self._depth = 0
        self._in_string = False
        self._is_behind = False

    @property
    def is_behind(self) -> bool:
        """Whether the last `take` stopped at `SCAN_BYTES`, so that another may find a value."""
        return self._is_behind

    @property
    def size(self) -> int:
        return len(self._buffer)

    def feed(self, chunk: bytes) -> None:
        self._buffer += chunk

    def _drop_taken(self) -> None:
        del self._buffer[: self._start]  # O(1) in a bytearray
        self._at -= self._start
        self._start = 0

    def take(self, *, ended: bool = False) -> bytes | None:
        """Return the next value, or None if it is incomplete or `is_behind` is set.

        Args:
            ended: the input is complete, so return any remainder as it is.

        Raises:
            JsonError: the value is too large.
        """
        buffer = self._buffer
        limit = min(len(buffer), self._at + SCAN_BYTES)
        if self._at == self._start:
            first = _NO_SPACE.search(buffer, self._at, limit)
            self._start = self._at = limit if first is None else first.start()
        end = self._end(limit) if self._at < limit else None
        self._is_behind = end is None and limit < len(buffer)
        if end is None:
            if self._at - self._start > self._size_max:
                raise JsonError("http: request body too large")
            self._drop_taken()
            if self._is_behind or not ended or not buffer:
                return None
            end = len(buffer)
        value = bytes(memoryview(buffer)[self._start : end])
        self._start = self._at = end
        self._drop_taken()
        self._depth = 0
        self._in_string = False
        return value

    def _end(self, limit: int) -> int | None:
        """Return the end offset of the value, or None if it is not before `limit`."""
        buffer = self._buffer
        if not self._depth and not self._in_string:
            first = buffer[self._start]
            if first not in _OPENING and first != _QUOTE:
                return self._scalar_end(limit)
        while True:
            pattern = _STRING_END if self._in_string else _STRUCTURE
            match = pattern.search(buffer, self._at, limit)
            if match is None:
                self._at = limit
                return None
            at = self._at = match.end()
            byte = buffer[at - 1]
            if self._in_string:
                if byte != _QUOTE:
                    if at == limit:
                        self._at -= 1  # the escaped character has not arrived
                        return None
                    self._at += 1
                    continue
                self._in_string = False
            elif byte == _QUOTE:
                self._in_string = True
                continue
            else:
                self._depth += 1 if byte in _OPENING else -1
            if self._depth <= 0:
                return self._at

    def _scalar_end(self, limit: int) -> int | None:
        match = _SCALAR_END.search(self._buffer, max(self._at, self._start + 1), limit)
        self._at = limit
        return None if match is None else match.start()
