"""One gRPC call on an HTTP/2 stream, without I/O: message framing and status.

Responses wait undecoded until they are read. The stream's window is replenished only while the
reader keeps up, so a call buffers at most one message and one and a half windows.

Source: gRPC over HTTP/2; texts: grpc-go.
"""

lazy from typing import Final

from kvorum.client.calls.status import read_head, wire_error
from kvorum.client.errors import (
    ClientClosedError,
    ConnectionFailedError,
    ConnectionLostError,
    DeadlineExceededError,
)
from kvorum.errors import Code, StatusError, WireError
from kvorum.http2.headers import DecodedHeaders
from kvorum.http2.streams import Stream
lazy from kvorum.client.calls.blocking import BlockingConnection
lazy from kvorum.client.calls.connection import Connection

NOT_UNARY: Final = "cardinality violation: expected exactly one response message"
_PREFIX_BYTES: Final = 5


def framed(message: bytes) -> bytes:
    """Add gRPC's length prefix."""
    return len(message).to_bytes(_PREFIX_BYTES, "big") + message


class SilenceError(Exception):
    """A call has received nothing for a while. It is still running, and the catcher owns it."""

    def __init__(self, call: CallState) -> None:
        self.call = call


class CallState:
    """The response side of a call. A subclass opens `_stream`, waits and keeps the time."""

    __slots__ = (
        "_buffer",
        "_connection",
        "_endpoint",
        "_error",
        "_has_headers",
        "_is_done",
        "_stream",
    )
    _stream: Stream

    def __init__(self, connection: Connection | BlockingConnection, endpoint: str) -> None:
        self._connection, self._endpoint = connection, endpoint
        self._buffer = bytearray()
        self._has_headers = self._is_done = False
        self._error: WireError | None = None

    def _take(self) -> bytes | None:
        """Return the next message, or None if none has arrived.

        Raises:
            WireError: The call failed, and all earlier messages have been read.
        """
        buffer, http2 = self._buffer, self._connection.http2
        if not buffer and self._is_done and self._error is None:
            return None
        end = self._message_end()
        size = len(buffer)
        if not self._is_done and (size < end or size < http2.limits.stream_window // 2):
            http2.renew_window(self._stream)  # the message is incomplete, or little is buffered
        if end <= size:
            with memoryview(buffer) as view:
                message = bytes(view[_PREFIX_BYTES:end])
            del buffer[:end]
            return message
        if self._error is not None:
            raise self._error
        if self._is_done and buffer:
            raise ConnectionLostError("unexpected EOF", self._endpoint)
        return None

    async def read_only(self) -> bytes:
        """Return the response of a unary call, once its status is OK.

        Raises:
            SilenceError: At most once. Call again to go on waiting.
        """
        raise NotImplementedError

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
        head, endpoint = read_head(headers), self._endpoint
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
            self._reject(ConnectionLostError("DATA before HEADERS", self._endpoint))
            return
        self._buffer += chunk
        if ended:
            self.on_abort("server closed the stream without sending trailers", was_refused=False)
        else:
            self._on_readable()

    def on_abort(self, reason: str, was_refused: bool) -> None:
        endpoint = self._endpoint
        if self._connection.is_closed_by_client:
            self._end(ClientClosedError())
        elif was_refused and not self._has_headers:  # the server has not processed the request
            self._end(ConnectionFailedError(reason, endpoint))
        elif self._is_due():
            self._end(DeadlineExceededError(endpoint))  # grpc-go resets the stream at the deadline
        else:
            self._end(ConnectionLostError(reason, endpoint))

    def _expire(self) -> None:
        self._connection.http2.cancel(self._stream)
        self._end(DeadlineExceededError(self._endpoint))

    def _reject(self, error: WireError) -> None:
        """Fail the call from our side: drop the unread messages, and reset the stream."""
        self._buffer.clear()
        self._connection.http2.cancel(self._stream)
        self._end(error)

    def _end(self, error: WireError | None) -> None:
        self._is_done, self._error = True, error  # None means the status OK

    def _is_due(self) -> bool:
        """Return whether the deadline has passed."""
        raise NotImplementedError

    def _on_readable(self) -> None:
        """Wake the reader, if it waits elsewhere."""
