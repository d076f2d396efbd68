"""One gRPC call on the event loop."""

import asyncio
from math import inf
from typing import Final

from kvorum.client.calls.call_state import NOT_UNARY, CallState, SilenceError, framed
from kvorum.client.errors import ConnectionLostError
from kvorum.errors import WireError
lazy from kvorum.client.calls.connection import Connection

_TIMER_SLACK_S: Final = 0.002
"""uvloop's clock has a resolution of 1 ms."""


class GrpcCall(CallState):
    """A call in flight. At most one task may send, and one may read.

    Args:
        connection: A connection on which a stream can be opened now.
        headers: The encoded header block.
        request: The only request message, or None if they follow by `send`.
        timeout_s: The deadline of the whole call.
        patience_s: After so long without data, the reader gets a `SilenceError`.
    """

    __slots__ = (
        "_end_s",
        "_is_silent",
        "_patience_s",
        "_readable",
        "_received_s",
        "_response",
        "_timer",
        "_writable",
    )
    _connection: Connection

    def __init__(
        self,
        connection: Connection,
        headers: bytes,
        request: bytes | None,
        timeout_s: float | None,
        patience_s: float | None = None,
    ) -> None:
        super().__init__(connection, connection.endpoint.text)
        self._readable: asyncio.Future[None] | None = None
        self._writable: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._response: bytes | None = None
        self._received_s = now_s = connection.loop.time()
        self._end_s = inf if timeout_s is None else now_s + timeout_s
        self._patience_s, self._is_silent = inf if patience_s is None else patience_s, False
        self._stream = connection.open(headers, None if request is None else framed(request), self)
        self._set_timer()

    @property
    def connection(self) -> Connection:
        return self._connection

    @property
    def silent_s(self) -> float:
        """The time since the last data, or since the start."""
        return self._connection.loop.time() - self._received_s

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
            if self._is_silent:
                self._is_silent = False
                raise SilenceError(self)
            self._readable = self._connection.loop.create_future()
            await self._readable
        return message

    async def read_only(self) -> bytes:
        if self._response is None:
            self._response = await self.read()
        if self._response is None or await self.read() is not None:
            raise ConnectionLostError(NOT_UNARY, self._endpoint)
        return self._response

    def _set_timer(self) -> None:
        due_s = min(self._end_s, self._received_s + self._patience_s)
        if due_s < inf and not self._is_done:
            self._timer = self._connection.loop.call_at(due_s, self._on_timer)

    def _on_timer(self) -> None:
        if self._is_due():
            self._expire()
        elif self.silent_s + _TIMER_SLACK_S >= self._patience_s:
            self._patience_s, self._is_silent = inf, True  # a silence is reported only once
            _wake(self._readable)
        self._set_timer()

    def _is_due(self) -> bool:
        return self._end_s <= self._connection.loop.time() + _TIMER_SLACK_S

    def _on_readable(self) -> None:
        self._received_s = self._connection.loop.time()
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
