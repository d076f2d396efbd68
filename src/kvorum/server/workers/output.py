"""Buffers a worker's stdout. `asyncio.StreamReader` would copy each byte of a snapshot 3 times."""

import asyncio
from collections import deque


class WorkerOutput(asyncio.Protocol):
    """A worker's stdout, for one reader. The worker blocks once `buffer_bytes` are unread."""

    def __init__(self, buffer_bytes: int) -> None:
        self._buffer_bytes = buffer_bytes
        self._parts: deque[bytes] = deque()
        self._size = 0
        self._wanted = 0
        """The size of the pending read, or 0."""
        self._has_ended = False
        self._transport: asyncio.ReadTransport | None = None
        self._is_ready = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]

    def data_received(self, data: bytes) -> None:
        self._parts.append(data)
        self._size += len(data)
        if self._size >= self._wanted:
            self._is_ready.set()
            if self._size >= self._buffer_bytes and self._transport is not None:
                self._transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None  # it refers to this protocol
        self._has_ended = True
        self._is_ready.set()

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at EOF."""
        if self._size < size and not self._has_ended:
            self._wanted = size
            self._is_ready.clear()
            self._resume()
            try:
                await self._is_ready.wait()
            finally:
                self._wanted = 0
        taken, left = [], min(size, self._size)
        self._size -= left
        while left > 0:
            part = self._parts.popleft()
            if len(part) > left:
                self._parts.appendleft(part[left:])
            taken.append(memoryview(part)[:left])
            left -= len(part)
        if self._size < self._buffer_bytes:
            self._resume()
        return b"".join(taken)

    def _resume(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()
