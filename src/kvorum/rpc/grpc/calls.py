"""State shared by all gRPC calls, and streaming calls. Unary calls are in `rpc.grpc.unary`.

A unary method takes the request, parsed and raw, and returns the encoded response or an awaitable
of it; it knows nothing of HTTP. A streaming method is called once, returns a handler for the
client's messages, and sends through its `Call`. Neither creates a task.

Source: gRPC over HTTP/2; error texts are those of grpc-go, the server inside stock etcd.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import (
    Code,
    CorruptionError,
    DeadlineError,
    NoLeaderError,
    StatusError,
    WireError,
    drop_tracebacks,
    malformed,
    status_of,
)
from kvorum.http2.headers import Headers
from kvorum.http2.streams import Stream
from kvorum.logs.logger import Logger
from kvorum.proto import strict
from kvorum.proto.alarms import damage_status
from kvorum.proto.fast_path import FastParsers
from kvorum.rpc.grpc.deadlines import Deadlines
from kvorum.rpc.grpc.frames import HEAD_BYTES, FrameReader, check_encoding
from kvorum.rpc.grpc.large_requests import parse_inline
from kvorum.rpc.grpc.metadata import (
    CLIENT_API_VERSION,
    CallHead,
    Metadata,
    parse_timeout_s,
)
from kvorum.rpc.grpc.responses import ok_block, start_block, status_block, trailers_only_block
from kvorum.rpc.metrics.calls import CallMetrics, Client, MethodMetrics
from kvorum.rpc.options import RpcConfig
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.clients import AuthState, ReadResponse, Response
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from kvorum.server.scheduling.long_response import LongResponse

LEASE_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"

UnaryMethod = Callable[[Any, bytes], "Response | ReadResponse | Awaitable[bytes]"]
SettledMethod = Callable[[Any, bytes], "bytes | Awaitable[bytes | LongResponse]"]
"""A unary method for in-process callers: a long read has already been started."""
StreamMethod = Callable[["Call"], "CallHandler"]


class CallHandler(Protocol):
    """The server's side of one streaming call."""

    def message(self, request: Any) -> None:
        """Handle a message from the client.

        Raises:
            WireError: finishes the call with this status.
        """
        ...

    def half_closed(self) -> None:
        """Handle the end of the client's messages."""
        ...

    def closed(self) -> None:
        """Clean up after the call, however it ended. Called once; nothing more can be sent.

        The call drops the handler, which must leave no reference cycle of its own. A task that has
        failed or was cancelled refers to its frames, and so to its owner.
        """
        ...


class ClosedHandler:
    """Replaces the handler of an ended call, in a wrapper that the handler refers to."""

    def message(self, request: Any) -> None:
        return

    def half_closed(self) -> None:
        return

    def closed(self) -> None:
        return


class _NoUsers:
    """Authentication is disabled."""

    enabled = False


class CallServer:
    """State shared by all calls of a server.

    Args:
        config: the member's RPC configuration.
        has_leader: whether the member knows a leader, for requests that require one.
        size_max: maximum message size in bytes.
        log: receives internal errors.
        metrics: per-RPC metrics.
    """

    def __init__(
        self,
        *,
        config: RpcConfig,
        has_leader: Callable[[], bool],
        size_max: int,
        log: Logger,
        metrics: CallMetrics | None = None,
    ) -> None:
        self.config = config
        self.metrics = metrics or CallMetrics()
        self.unary_versions = self.metrics.unary_versions
        self._has_leader = has_leader
        self.has_lease_leader = has_leader
        """Replaces `has_leader` for keep-alive streams."""
        self._log = log
        self.size_max = size_max
        self.deadlines = Deadlines()
        self.open_calls: dict[Call, str] = {}
        """The streaming calls, with their paths."""
        self.auth_state: AuthState = _NoUsers()
        """Tells whether auth is enabled. That can change between any two requests."""
        self.parse_lock = FairSemaphore(1)
        """See `large_requests.parse_txn`."""
        self.fast_parsers: FastParsers = {}
        """Fast-path request parsers, for methods that do not need protobuf messages."""

    def method_of(self, path: str, headers: Headers, common_name: bytes | None) -> UnaryMethod:
        """Return the unary method at `path`, bound to the caller. Used when auth is enabled."""
        raise NotImplementedError

    def lacks_leader(self, metadata: Metadata, path: str) -> bool:
        """Return whether a call requires a leader while there is none."""
        if metadata.raw(b"hasleader") != b"true":
            return False
        return not (self.has_lease_leader() if path == LEASE_KEEP_ALIVE else self._has_leader())

    def check_leader(self, metadata: Metadata, path: str) -> None:
        """Raise NoLeaderError if the call `lacks_leader`."""
        if self.lacks_leader(metadata, path):
            raise NoLeaderError

    def check_head(self, head: CallHead) -> None:
        """Count the client's API version, and apply the other uncommon request headers.

        Raises:
            NoLeaderError: the call requires a leader, and there is none.
            StatusError: the timeout is malformed or has expired, or the encoding is unsupported.
        """
        if head.version:
            versions = self.unary_versions
            if head.version in versions:
                versions[head.version] += 1
            else:
                self.metrics.count_version(versions, head.version)
        if head.fault is not None:  # the status for a bad timeout or encoding
            raise StatusError(*head.fault)
        if head.wants_leader and not self._has_leader():
            raise NoLeaderError

    def as_wire_error(self, error: BaseException) -> WireError:
        """Map an exception from a method to a gRPC status."""
        is_malformed = isinstance(error, ProtobufDecodeError)
        status = malformed(str(error)) if is_malformed else expected_status(error)
        if status is None:
            return self.failed(error)
        drop_tracebacks(error)
        return status

    def failed(self, error: BaseException) -> StatusError:
        return report_internal_error(self._log, error)


class Call(Protocol):
    """A streaming call as its handler sees it, independent of the transport."""

    metadata: Metadata

    def start(self) -> None:
        """Send the response headers now, before the first message."""
        ...

    def send(self, frames: bytes) -> bool:
        """Send one or more framed messages.

        Returns:
            False if the sender should pause until `on_writable` fires. The data is buffered either
                way.
        """
        ...

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        """Send one large message as `send` does, without copying it.

        It is not framed, and each part consists of whole fields.
        """
        ...

    def has_room(self, unsent_bytes_max: int) -> bool:
        """Return whether at most `unsent_bytes_max` bytes are unsent. For bulk senders.

        After False, `on_writable` fires when some have drained; then check again.
        """
        ...

    def on_writable(self, callback: Callable[[], None]) -> None: ...

    def finish(self, error: WireError | None = None) -> None:
        """Finish the call with OK or the status of `error`. Idempotent."""
        ...


class StreamCall:
    """A `Call` on an HTTP/2 stream.

    While the client does not read responses, its messages stay buffered here. They count toward the
    connection's limit (`Stream.hold`), and are bounded by the stream's window, which is not
    replenished meanwhile.
    """

    __slots__ = (
        "_ended",
        "_handler",
        "_is_done",
        "_kind",
        "_metrics",
        "_on_writable",
        "_reader",
        "_server",
        "_start_s",
        "_started",
        "_stream",
        "_timer",
        "metadata",
    )

    def __init__(
        self,
        server: CallServer,
        kind: Any,
        metrics: MethodMetrics,
        stream: Stream,
        headers: Headers,
    ) -> None:
        self._server = server
        self._metrics = metrics
        self._start_s = 0.0
        """0 until the method is called."""
        self._kind = kind
        self._stream = stream
        self.metadata = Metadata(headers)
        self._reader = FrameReader(server.size_max, self.metadata.raw(b"grpc-encoding"))
        self._handler: CallHandler | None = None
        self._on_writable: Callable[[], None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._started = False
        self._ended = False
        """The client has sent its last message."""
        self._is_done = False

    # For the handler.

    def start(self) -> None:
        if not self._started and not self._is_done:
            self._started = True
            self._stream.send_headers(start_block(self._stream))

    def send(self, frames: bytes) -> bool:
        if self._is_done:
            return True
        metrics = self._metrics
        metrics.sent += 1
        metrics.sent_bytes += len(frames) - HEAD_BYTES
        if not self._started:
            self.start()
        return self._stream.send(frames)

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        if self._is_done:
            return True
        size = sum(map(len, parts))
        self._metrics.sent += 1
        self._metrics.sent_bytes += size
        self.start()
        return self._stream.send_parts([size.to_bytes(HEAD_BYTES, "big"), *parts])

    def has_room(self, unsent_bytes_max: int) -> bool:
        pending = None if self._is_done else self._stream.pending
        if pending is None or pending.size <= unsent_bytes_max:
            return True
        self._stream.is_paused = True  # only a paused stream calls `on_writable`
        return False

    def on_writable(self, callback: Callable[[], None]) -> None:
        self._on_writable = callback

    def finish(self, error: WireError | None = None) -> None:
        drop_tracebacks(error)
        if self._is_done:
            return
        if error is None:
            self.start()
            self._stream.end(ok_block(self._stream))
        elif self._started:
            self._stream.end(status_block(error))
        else:
            self._stream.send_headers(trailers_only_block(error), end=True)
        self._close(Code.OK if error is None else status_of(error))

    # For the connection.

    def open(self, method: StreamMethod) -> None:
        self._server.open_calls[self] = self._metrics.path
        self._stream.on_writable = self._writable
        try:
            check_encoding(self.metadata.raw(b"grpc-encoding"))
            version = self.metadata.raw(CLIENT_API_VERSION)
            if version:
                self._server.metrics.count_version(self._server.metrics.stream_versions, version)
            self._server.check_leader(self.metadata, self._metrics.path)
            timeout = self.metadata.raw(b"grpc-timeout")
            if timeout:
                waited_s = max(0.0, monotonic_s() - self._stream.arrived_s)
                timeout_s = parse_timeout_s(timeout) - waited_s
                if timeout_s < 0:
                    raise DeadlineError
                self._timer = asyncio.get_running_loop().call_later(timeout_s, self._expired)
            self._metrics.started += 1
            self._start_s = monotonic_s()
            self._handler = method(self)
        except Exception as error:
            self.finish(self._server.as_wire_error(error))

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._is_done:
            return
        if not (ended or self._stream.is_paused) and self._reader.is_whole(chunk):
            self._hand_over(chunk[HEAD_BYTES:])  # the common case needs no buffer
            return
        self._reader.feed(chunk)
        self._ended = ended
        self._read()

    def cancelled(self) -> None:
        self._close(Code.CANCELLED)

    def _hand_over(self, message: bytes) -> None:
        metrics = self._metrics
        metrics.received += 1
        metrics.received_bytes += len(message)
        assert self._handler is not None
        try:
            self._handler.message(_parsed(self._kind, message))
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        self.finish(error if isinstance(error, WireError) else self._server.failed(error))

    def _read(self) -> None:
        reader, handler, stream = self._reader, self._handler, self._stream
        assert handler is not None
        try:
            while not stream.is_paused and (message := reader.take()) is not None:
                self._hand_over(message)
                if self._is_done:
                    return
            if not stream.hold(reader.size):
                raise buffer_limit_error()
            if self._ended and not stream.is_paused:
                if reader.size:
                    raise StatusError(Code.INTERNAL, "unexpected EOF")
                handler.half_closed()
        except Exception as error:
            self._fail(error)

    def _writable(self) -> None:
        if self._is_done:
            return
        if self._on_writable is not None:
            self._on_writable()
        if self._handler is not None and (self._reader.size or self._ended):
            self._read()

    def _expired(self) -> None:
        self.finish(DeadlineError())

    def _close(self, status: int) -> None:
        if self._is_done:
            return
        self._is_done = True
        if self._start_s:
            self._metrics.ended(status)
            took_s = monotonic_s() - self._start_s
            if took_s > self._metrics.report_above_s:
                self._server.metrics.finished(self._metrics, took_s, call=None)
        if self._timer is not None:
            self._timer.cancel()
        self._server.open_calls.pop(self, None)
        handler, self._handler, self._on_writable = self._handler, None, None
        if handler is not None:
            try:
                handler.closed()
            except Exception as error:
                self._server.failed(error)  # the connection's other calls must still be closed


def expected_status(error: BaseException) -> WireError | None:
    """Return the status for an exception from a method; None if it is an internal error."""
    if isinstance(error, CorruptionError):  # the member has logged it
        return damage_status()
    return error if isinstance(error, WireError) else None


def report_internal_error(log: Logger, error: BaseException) -> StatusError:
    """Log an internal error in full, and return a status that reveals no details."""
    log.error("failed to handle a request", error=error)
    return StatusError(Code.INTERNAL, "internal error; see the server log")


def client_of(stream: Stream, headers: Headers) -> Client:
    connection = stream.connection
    return Client(connection.remote, headers, connection.common_name or b"")


def buffer_limit_error() -> StatusError:
    """Return the error for a connection that buffers too many bytes of incomplete messages."""
    return StatusError(
        Code.RESOURCE_EXHAUSTED, "too many bytes of incomplete messages on one connection"
    )


def _parsed(kind: Any, message: bytes) -> Any:
    """Parse a stream's message.

    Raises:
        StatusError: it is malformed.
    """
    reason = None
    try:
        request = parse_inline(kind, message)
    except ProtobufDecodeError as error:
        reason = strict.fault(kind, message) or str(error)  # in stock's words, if they are known
    if reason is not None:
        text = f"grpc: failed to unmarshal the received message {reason}"
        raise StatusError(Code.INTERNAL, text)
    return request
