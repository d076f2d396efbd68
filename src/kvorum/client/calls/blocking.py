"""An HTTP/2 connection that the calling thread drives, for one unary call at a time.

It saves `Etcd` a switch of threads, and etcdctl the import of asyncio. It makes only a request's
first attempt: `Transport.unary` takes over any failure, so retries have one implementation. A
failed dial is not reported either, since the transport dials again and reports its own error.
"""

import _socket as socket  # `socket` takes 5 ms to import, and adds nothing to a non-blocking one
import select
import sys
from time import monotonic
lazy import asyncio
lazy import ssl
lazy from typing import Any, Final

from kvorum.client.calls.call_state import NOT_UNARY, CallState, SilenceError, framed
from kvorum.client.calls.limits import (
    KEEPALIVE_TIME_S_MIN,
    KEEPALIVE_TIMEOUT_S_UNSET,
    LIMITS,
    UNSENT_BYTES_MAX,
)
from kvorum.client.calls.process import leave_inherited_wait, process_key
from kvorum.client.calls.status import (
    CLOSED,
    PING_TIMED_OUT,
    describe_loss,
    request_headers,
)
from kvorum.client.errors import ConnectionLostError
from kvorum.errors import WireError
from kvorum.http2.client import PING_ACK_DELAY_S, ClientConnection
lazy from kvorum.client.calls.token import Metadata

OPTIONAL_STEP_TIMEOUT_S: Final = 0.25
"""The longest that an optional step, such as a dial, may delay the transport."""
_READ_BYTES: Final = 64 * 1024
_CATCH_UP_READS_MAX: Final = 16
_WAIT_S_MAX: Final = 3600.0
"""poll rejects huge timeouts."""
_POLL_S: Final = 0.005
_NEVER: Final = float("inf")


def optional_step_timeout_s(timeout_s: float | None) -> float:
    """Return how long an optional step may take, leaving most of `timeout_s` to the transport."""
    return (
        OPTIONAL_STEP_TIMEOUT_S
        if timeout_s is None
        else min(OPTIONAL_STEP_TIMEOUT_S, timeout_s / 4)
    )


class BlockingConnection:
    """A connection for one thread at a time. Any thread may call `abort`.

    Args:
        endpoint: The endpoint as the user wrote it.
        keepalive_s: The silence after which a waiting call pings, and the timeout of the ping.
    """

    def __init__(
        self,
        endpoint: str,
        authority: str,
        receive_bytes_max: int,
        keepalive_s: tuple[float, float],
    ) -> None:
        self.endpoint, self.receive_bytes_max = endpoint, receive_bytes_max
        self.is_closed = self.is_closed_by_client = self._is_connected = False
        self.http2 = ClientConnection(lambda: None, LIMITS)
        self.received_s = self._acknowledged_s = monotonic()
        self._authority = authority
        self.ping_after_s = max(keepalive_s[0], KEEPALIVE_TIME_S_MIN)
        self._ping_timeout_s = keepalive_s[1] or KEEPALIVE_TIMEOUT_S_UNSET
        self._pinged_s: float | None = None
        """When the unanswered ping was sent. Any data that is read clears it."""
        self._tls: _Tls | None = None
        self._unsent = bytearray()
        self._process = process_key()

    def dial(
        self, family: int, address: Any, context: ssl.SSLContext | None, host: str, timeout_s: float
    ) -> bool:
        """Connect, and return whether a call can be made. If not, the connection is closed."""
        end_s, is_open = monotonic() + timeout_s, False
        if not self.start_dial(family, address, context, host):
            return False
        try:
            while self.is_dialing and monotonic() < end_s:
                self.continue_dial(end_s)
            is_open = self.http2.can_open()
        finally:
            if not is_open:
                self.close()
        return is_open

    def start_dial(
        self, family: int, address: Any, context: ssl.SSLContext | None, host: str
    ) -> bool:
        """Begin to connect, without waiting. If this returns True, `close` must be called."""
        try:
            self._sock = socket.socket(family)
        except OSError:
            return False
        try:
            self._connect(address, context, host)
        except BaseException:
            self.close()
            raise
        return True

    @property
    def is_dialing(self) -> bool:
        return not (self.http2.has_preface or self.http2.closing)

    def continue_dial(self, end_s: float) -> None:
        """Take the dial one step further, waiting for the server until `end_s` at most."""
        self._is_connected = self._is_connected or self._select(end_s, is_writing=True)
        if self._is_connected:
            self._exchange(end_s)

    def _connect(self, address: Any, context: ssl.SSLContext | None, host: str) -> None:
        try:
            self._sock.setblocking(False)
            if context is not None:
                self._tls = _Tls(context, host)
            if not isinstance(address, str):  # a str is the path of a Unix socket
                self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._sock.connect(address)
        except BlockingIOError:
            pass  # the first write reports a failure
        except (OSError, ValueError) as error:  # ValueError: TLS cannot send this host name
            self._lose(error)

    def can_call(self) -> bool:
        """Process what has arrived, and return whether a call can be made.

        A write on a connection that the server has closed meanwhile could not be retried.
        """
        for _ in range(_CATCH_UP_READS_MAX):
            if not self._read():
                break
        return self.http2.can_open()

    def call(
        self,
        path: str,
        request: bytes,
        metadata: Metadata,
        timeout_s: float | None,
        patience_s: float | None = None,
    ) -> bytes:
        """Make a unary call.

        Raises:
            SilenceError: Nothing has arrived for `patience_s`. The call now owns the connection.
            WireError: The connection stays usable if `can_call` says so. After any other
                exception, such as KeyboardInterrupt, it must be closed.
        """
        is_secure = self._tls is not None
        headers = request_headers(self._authority, is_secure, path, metadata, timeout_s)
        # There is no timer here, so the delayed ACK of a bandwidth ping leaves with a request.
        if self.received_s - self._acknowledged_s > PING_ACK_DELAY_S:
            self._acknowledged_s = self.received_s
            self.http2.send_ping_ack()
        call = _Call(self, headers, request, timeout_s)
        try:
            return call.wait(_NEVER if patience_s is None else patience_s)
        except WireError:
            CallState.cancel(call)  # only the stream: `_Call.cancel` would close the connection
            self._write()  # sends the RST_STREAM
            raise

    def wait(self, end_s: float) -> None:
        """Wait for the server until `end_s` at most, and ping it if it is silent."""
        if self._pinged_s is None:
            self._exchange(min(end_s, self.received_s + self.ping_after_s))
            if monotonic() >= self.received_s + self.ping_after_s:
                self._pinged_s = monotonic()
                self.http2.ping()
            return
        self._exchange(min(end_s, self._pinged_s + self._ping_timeout_s))
        if self._pinged_s is not None and monotonic() >= self._pinged_s + self._ping_timeout_s:
            self.http2.lost(PING_TIMED_OUT)

    def abort(self) -> None:
        """Make a call in flight raise `ClientClosedError`."""
        self.is_closed_by_client = True
        try:
            self._sock.shutdown(socket.SHUT_RDWR)
        except OSError:
            return

    def close(self) -> None:
        self.http2.lost(CLOSED)
        self._sock.close()
        self.is_closed = True

    def _exchange(self, end_s: float) -> None:
        """Send what is queued, wait for the socket until `end_s` at most, and read once."""
        self._write()
        if self.http2.closing:
            self.http2.lost(CLOSED)
            return
        self._select(end_s, is_writing=bool(self._unsent))
        self._read()

    def _select(self, end_s: float, *, is_writing: bool) -> bool:
        """Wait until `end_s` at most, and return whether the socket is ready or has failed."""
        sock, wait_s = self._sock, max(0.0, min(end_s - monotonic(), _WAIT_S_MAX))
        # Not epoll or kqueue, whose state a forked child would share.
        if sys.platform != "win32" and hasattr(select, "poll"):  # eventlet removes it
            poll = select.poll()
            poll.register(sock, select.POLLIN | (select.POLLOUT if is_writing else 0))
            has_event = bool(poll.poll(wait_s * 1000))
        else:  # on Windows, a failed connect is an exceptional condition
            has_event = any(select.select([sock], [sock] if is_writing else [], [sock], wait_s))
        # A signal handler or another greenlet may have forked during the wait. The child must not
        # use its parent's socket, so there the call below raises, or blocks for ever.
        if process_key() != self._process:
            leave_inherited_wait()
        return has_event

    def _write(self) -> None:
        http2, tls, unsent = self.http2, self._tls, self._unsent
        try:
            while not http2.closing:
                if not unsent:
                    http2.refill()
                if tls is not None:
                    unsent += tls.encrypt(http2)
                elif http2.output:
                    unsent += b"".join(http2.take_output())
                if not unsent:
                    return
                del unsent[: self._sock.send(unsent)]
        except BlockingIOError:
            if len(unsent) > UNSENT_BYTES_MAX:
                http2.lost("the server does not read")
        except OSError as error:
            self.can_call()  # reads a response that the server may have sent before it closed
            self._lose(error)

    def _read(self) -> bool:
        """Process the next bytes, and return whether there were any."""
        try:
            data = self._sock.recv(_READ_BYTES)
            if not data:
                self.http2.lost(CLOSED)
                return False
            self.received_s, self._pinged_s = monotonic(), None
            if self._tls is None:
                self.http2.receive(data)
            else:
                self._tls.decrypt(data, self.http2)
        except BlockingIOError:
            return False
        except OSError as error:
            self._lose(error)
            return False
        return True

    def _lose(self, error: Exception) -> None:
        if isinstance(error, OSError) and error.errno is None:
            raise error  # from a signal handler, such as an alarm's TimeoutError
        self.http2.lost(describe_loss(error))


class _Call(CallState):
    __slots__ = ("_end_s", "_messages")
    _connection: BlockingConnection

    def __init__(
        self,
        connection: BlockingConnection,
        headers: bytes,
        request: bytes,
        timeout_s: float | None,
    ) -> None:
        super().__init__(connection, connection.endpoint)
        self._end_s = _NEVER if timeout_s is None else monotonic() + timeout_s
        self._messages: list[bytes] = []
        self._stream = connection.http2.open(headers, framed(request), self)

    def wait(self, patience_s: float) -> bytes:
        """Return the response, or raise `SilenceError` after `patience_s` without data."""
        connection, started_s = self._connection, monotonic()
        silent_s = started_s + patience_s
        while (response := self._step(silent_s)) is None:
            silent_s = max(started_s, connection.received_s) + patience_s
            if monotonic() >= silent_s:
                raise SilenceError(self)
        return response

    async def read_only(self) -> bytes:
        """Go on waiting on an event loop. That is rare, so polling will do."""
        while True:
            received_s = self._connection.received_s
            if (response := self._step(until_s=0.0)) is not None:
                return response
            await asyncio.sleep(_POLL_S if received_s == self._connection.received_s else 0)

    def cancel(self) -> None:
        self._connection.close()

    def _step(self, until_s: float) -> bytes | None:
        """Wait for data until `until_s` at most, and return the response if it is complete."""
        messages = self._messages
        self._connection.wait(min(self._end_s, until_s))
        if not self._is_done and self._is_due():
            self._expire()
        while (message := self._take()) is not None:
            messages.append(message)
        if not self._is_done and len(messages) < 2:
            return None
        if len(messages) != 1:
            raise ConnectionLostError(NOT_UNARY, self._endpoint)
        return messages[0]

    def _is_due(self) -> bool:
        return monotonic() >= self._end_s


class _Tls:
    """TLS in memory. An `SSLSocket` would fall back to plain text once `abort` has shut it down."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._wants_read = ssl.SSLWantReadError
        self._is_verified = False

    def encrypt(self, http2: ClientConnection) -> bytes:
        """Return the bytes to send: the handshake's, and after it the output of `http2`."""
        if not self._is_verified:
            self.decrypt(b"", http2)  # starts the handshake
        if self._is_verified and http2.output:
            self._session.write(b"".join(http2.take_output()))
        return self._outgoing.read()

    def decrypt(self, data: bytes, http2: ClientConnection) -> None:
        self._incoming.write(data)
        try:
            if not self._is_verified:
                self._session.do_handshake()
                self._is_verified = True
            while plain := self._session.read(_READ_BYTES):
                http2.receive(plain)
        except self._wants_read:
            return
        http2.lost(CLOSED)  # an empty read: the server has closed the TLS session
