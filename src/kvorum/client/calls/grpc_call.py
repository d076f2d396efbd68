"""One gRPC call on an HTTP/2 stream: message framing, deadline and status.

Responses wait undecoded until they are read. The stream's window is replenished only while the
reader keeps up, so a call buffers at most one message and one and a half windows.

Source: gRPC over HTTP/2; texts: grpc-go.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from kvorum.client.calls.status import read_head, wire_error
from kvorum.client.errors import (
    ClientClosedError,
    ConnectionFailedError,
    ConnectionLostError,
    DeadlineExceededError,
)
from kvorum.errors import Code, StatusError, WireError
from kvorum.http2.headers import DecodedHeaders

if TYPE_CHECKING:
    from kvorum.client.calls.connection import Connection

_PREFIX_BYTES: Final = 5
_TIMER_SLACK_S: Final = 0.002
"""uvloop's clock has a resolution of 1 ms."""


def framed(message: bytes) -> bytes:
    """Add gRPC's length prefix."""
    return len(message).to_bytes(_PREFIX_BYTES, "big") + message


class GrpcCall:
    """A call in flight. At most one task may send, and one may read.

    Args:
        connection: A connection on which a stream can be opened now.
        headers: The encoded header block.
        request: The only request message, or None if they follow by `send`.
        timeout_s: The deadline of the whole call.
    """

    __slots__ = (
        "_buffer",
        "_connection",
        "_error",
        "_has_headers",
        "_is_done",
        "_readable",
        "_stream",
        "_timer",
        "_writable",
    )

    def __init__(
        self, connection: Connection, headers: bytes, request: bytes | None, timeout_s: float | None
    ) -> None:
        self._connection = connection
        self._buffer = bytearray()
        self._has_headers = self._is_done = False
        self._error: WireError | None = None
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
            raise ConnectionLostError("stream is closed", self._connection.endpoint.text)

    async def read(self) -> bytes | None:
        """Return the next message, or None after the status OK.

        Raises:
            WireError: The call failed, and all earlier messages have been read.
        """
        buffer, http2 = self._buffer, self._connection.http2
        while True:
            end = self._message_end()
            if not self._is_done and len(buffer) < max(end, http2.limits.stream_window // 2):
                http2.renew_window(self._stream)
            if end <= len(buffer):
                with memoryview(buffer) as view:
                    message = bytes(view[_PREFIX_BYTES:end])
                del buffer[:end]
                return message
            if self._error is not None:
                raise self._error
            if self._is_done:
                if buffer:
                    raise ConnectionLostError("unexpected EOF", self._connection.endpoint.text)
                return None
            self._readable = self._connection.loop.create_future()
            await self._readable

    async def read_only(self) -> bytes:
        """Return the response of a unary call, once its status is OK."""
        message = await self.read()
        if message is None or await self.read() is not None:
            text = "cardinality violation: expected exactly one response message"
            raise ConnectionLostError(text, self._connection.endpoint.text)
        return message

    def cancel(self) -> None:
        """End the call, and reset its stream if that is still open."""
        if not self._is_done:
            self._reject(ClientClosedError())

    def _message_end(self) -> int:
        """Return the offset after the first message, which may be beyond the buffer."""
        buffer = self._buffer
        if len(buffer) < _PREFIX_BYTES:
            return _PREFIX_BYTES
        size, size_max = int.from_bytes(buffer[1:5], "big"), self._connection.receive_bytes_max
        if buffer[0]:  # we offer no compression
            text = "grpc: compressed flag set with identity or empty encoding"
            self._reject(StatusError(Code.INTERNAL, text))
        elif size > size_max:
            text = f"grpc: received message larger than max ({size} vs. {size_max})"
            self._reject(StatusError(Code.RESOURCE_EXHAUSTED, text))
        return _PREFIX_BYTES + size

    def on_headers(self, headers: DecodedHeaders, ended: bool) -> None:
        head, endpoint = read_head(headers), self._connection.endpoint.text
        if ended and head.text == DeadlineExceededError.text and self._is_due():
            self._end(DeadlineExceededError(endpoint))  # etcd 3.4 sends it with the code UNKNOWN
        elif ended:
            self._end(wire_error(head.code, head.text, endpoint) if head.code else None)
        elif self._has_headers:
            self._reject(ConnectionLostError("trailers without END_STREAM", endpoint))
        elif not head.is_grpc:
            self._reject(wire_error(head.code or Code.UNKNOWN, head.text, endpoint))
        self._has_headers = True

    def on_data(self, chunk: bytes, ended: bool) -> None:
        if not self._has_headers:
            self._reject(ConnectionLostError("DATA before HEADERS", self._connection.endpoint.text))
            return
        self._buffer += chunk
        if ended:
            self.on_abort("server closed the stream without sending trailers", False)
        else:
            _wake(self._readable)

    def on_abort(self, reason: str, was_refused: bool) -> None:
        connection = self._connection
        endpoint = connection.endpoint.text
        if connection.is_closed_by_client:
            self._end(ClientClosedError())
        elif was_refused and not self._has_headers:
            self._end(ConnectionFailedError(reason, endpoint))
        elif self._is_due():
            self._end(DeadlineExceededError(endpoint))  # grpc-go resets the stream at the deadline
        else:
            self._end(ConnectionLostError(reason, endpoint))

    def _is_due(self) -> bool:
        timer = self._timer
        return timer is not None and timer.when() <= self._connection.loop.time() + _TIMER_SLACK_S

    def _expire(self) -> None:
        self._connection.cancel(self._stream)
        self._end(DeadlineExceededError(self._connection.endpoint.text))

    def _reject(self, error: WireError) -> None:
        self._buffer.clear()
        self._connection.cancel(self._stream)
        self._end(error)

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
