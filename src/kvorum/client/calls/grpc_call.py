"""One gRPC call on the event loop."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from kvorum.client.calls.call_state import NOT_UNARY, CallState, framed
from kvorum.client.errors import ConnectionLostError
from kvorum.errors import WireError

if TYPE_CHECKING:
    from kvorum.client.calls.connection import Connection

_TIMER_SLACK_S: Final = 0.002
"""uvloop's clock has a resolution of 1 ms."""


class GrpcCall(CallState):
    """A call in flight. At most one task may send, and one may read.

    Args:
        connection: A connection on which a stream can be opened now.
        headers: The encoded header block.
        request: The only request message, or None if they follow by `send`.
        timeout_s: The deadline of the whole call.
    """

    __slots__ = ("_readable", "_timer", "_writable")
    _connection: Connection

    def __init__(
        self, connection: Connection, headers: bytes, request: bytes | None, timeout_s: float | None
    ) -> None:
        super().__init__(connection, connection.endpoint.text)
        self._readable: asyncio.Future[None] | None = None
        self._writable: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._stream = connection.open(headers, None if request is None else framed(request), self)
        if timeout_s is not None:
            self._timer = connection.loop.call_later(timeout_s, self._expire)

    async def send(self, message: bytes) -> None:
        """Send a message, waiting for flow control.

        Raises:
            ConnectionLostError: The call has ended. `read` raises the cause.
        """
        if not self._is_done and not self._stream.send(framed(message)):
            self._writable = self._connection.loop.create_future()
            self._stream.on_writable = lambda: _wake(self._writable)
            await self._writable
        if self._is_done:
            raise ConnectionLostError("stream is closed", self._endpoint)

    async def read(self) -> bytes | None:
        """Return the next message, or None after the status OK.

        Raises:
            WireError: The call failed, and all earlier messages have been read.
        """
        while (message := self._take()) is None and not self._is_done:
            self._readable = self._connection.loop.create_future()
            await self._readable
        return message

    async def read_only(self) -> bytes:
        """Return the response of a unary call, once its status is OK."""
        message = await self.read()
        if message is None or await self.read() is not None:
            raise ConnectionLostError(NOT_UNARY, self._endpoint)
        return message

    def _is_due(self) -> bool:
        timer = self._timer
        return timer is not None and timer.when() <= self._connection.loop.time() + _TIMER_SLACK_S

    def _on_readable(self) -> None:
        _wake(self._readable)

    def _end(self, error: WireError | None) -> None:
        self._is_done, self._error = True, error
        self._stream.on_writable = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        _wake(self._readable)
        _wake(self._writable)


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
