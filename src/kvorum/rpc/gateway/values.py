"""Cuts the body of a streaming request into JSON values as it comes.

Only brackets and strings are looked at: what is wrong inside of a value is found when it is read.
"""

from __future__ import annotations

import re
from typing import Final

from kvorum.rpc.gateway.jsonpb import JsonError

SCAN_BYTES: Final = 4096
"""One call of `take` looks at no more than this."""

_NO_SPACE: Final = re.compile(rb"[^ \t\r\n]")
_STRUCTURE: Final = re.compile(rb'["{}\[\]]')
_STRING_END: Final = re.compile(rb'["\\]')
_SCALAR_END: Final = re.compile(rb"[ \t\r\n{}\[\]\",:]")
_OPENING: Final = b"{["
_QUOTE: Final = 0x22


class ValueReader:
    """Cuts the body of a streaming request into JSON values as it comes.

    Args:
        size_max: bytes of one value, at most.
    """

    __slots__ = ("_at", "_buffer", "_depth", "_in_string", "_is_behind", "_size_max", "_start")

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._buffer = bytearray()
        self._start = 0
        """Where the value that is next begins."""
        self._at = 0
        """How far it has been looked at."""
        self._depth = 0
        self._in_string = False
        self._is_behind = False

    @property
    def is_behind(self) -> bool:
        """Whether the last `take` stopped at `SCAN_BYTES`, so that another may find a value."""
        return self._is_behind

    @property
    def size(self) -> int:
        """Bytes that are kept."""
        return len(self._buffer)

    def feed(self, chunk: bytes) -> None:
        self._buffer += chunk

    def _drop_taken(self) -> None:
        del self._buffer[: self._start]  # O(1) in a bytearray
        self._at -= self._start
        self._start = 0

    def take(self, *, ended: bool = False) -> bytes | None:
        """The next value; None: it is not whole yet, or see `is_behind`.

        Args:
            ended: nothing more will come, so that what there is, if anything, is taken as it is.

        Raises:
            JsonError: the value is too long.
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
        """Where the value ends; None: not before `limit`."""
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
            found = buffer[at - 1]
            if self._in_string:
                if found != _QUOTE:
                    if at == limit:
                        self._at -= 1  # what is escaped has not come
                        return None
                    self._at += 1
                    continue
                self._in_string = False
            elif found == _QUOTE:
                self._in_string = True
                continue
            else:
                self._depth += 1 if found in _OPENING else -1
            if self._depth <= 0:
                return self._at

    def _scalar_end(self, limit: int) -> int | None:
        match = _SCALAR_END.search(self._buffer, max(self._at, self._start + 1), limit)
        self._at = limit
        return None if match is None else match.start()
