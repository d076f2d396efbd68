"""An in-process watch that buffers its responses until they are read.

With `BUFFERED_MAX` responses buffered it applies backpressure, and later catches up from history.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Final

from kvorum.errors import WireError
from kvorum.proto.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvorum.server.interfaces.clients import WatchServer

BUFFERED_MAX: Final = 64


class WatchReader:
    """A watch on `key`, or on `[key, range_end)`, from `start_revision`."""

    __slots__ = ("_buffered", "_came", "_error", "_full", "_stream")

    def __init__(
        self, server: WatchServer, key: bytes, range_end: bytes, start_revision: int
    ) -> None:
        self._buffered: deque[bytes] = deque()
        self._came = asyncio.Event()
        self._error: WireError | None = None
        self._full = False
        self._stream = server.new_watch_stream(self)
        create = WatchCreateRequest(key=key, range_end=range_end, start_revision=start_revision)
        self._stream.handle(WatchRequest(create_request=create))

    def send(self, message: bytes) -> bool:
        self._buffered.append(message)
        self._came.set()
        self._full = len(self._buffered) >= BUFFERED_MAX
        return not self._full

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        return self.send(b"".join(parts))

    def fail(self, error: WireError) -> None:
        self._error = error
        self._came.set()
        self.close()

    async def next(self) -> WatchResponse:
        """Return the next response that has events or cancels the watch. Raises WireError."""
        while True:
            while not self._buffered:
                if self._error is not None:
                    raise self._error
                if self._full:
                    self._full = False
                    self._stream.writable()
                self._came.clear()
                await self._came.wait()
            response = WatchResponse.FromString(self._buffered.popleft())
            if response.events or response.canceled:
                return response

    def close(self) -> None:
        self._stream.close()
