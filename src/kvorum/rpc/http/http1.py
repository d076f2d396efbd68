"""HTTP/1.1 server connection, built on h11.

A connection's requests are handled sequentially. The request head is limited to `HEAD_BYTES_MAX`;
the service limits the body. A client is disconnected if a non-streaming request takes longer than
`REQUEST_S_MAX` to arrive, if it is idle for `IDLE_S_MAX`, or if it pipelines more than
`WAITING_BYTES_MAX`.

Source: RFC 9112, by h11.
"""

import asyncio
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Final, Protocol

import h11

from kvorum.errors import DecodeError, drop_tracebacks
from kvorum.http2.streams import Receiver
from kvorum.rpc.http.exchange import HeaderList
from kvorum.rpc.http.messages import HttpRequest, HttpResponse, phrase
from kvorum.rpc.http.router import Router
from kvorum.rpc.http.websocket import WebSocket, accept
from kvorum.server.scheduling.time_budget import call_in_turn
from kvorum.tls.connection import COMMON_NAME, SSL_OBJECT, remote_address

HEAD_BYTES_MAX: Final = 64 * 1024
REQUEST_S_MAX: Final = 60.0
IDLE_S_MAX: Final = 300.0
WAITING_BYTES_MAX: Final = 256 * 1024
"""Limit on pipelined bytes, and on the discarded body of a request that was answered early."""
MAX_CHUNKS_PER_TURN: Final = 256
"""Chunks of a body parsed before yielding to the event loop. A chunk may be a single byte."""
LINGER_S: Final = 1.0
"""Lingering close, after a response to an incomplete request.

Closing immediately could make the client's kernel discard the response.
"""


class BodyDecoder(Protocol):
    """Decodes a chunked body. `feed` raises DecodeError, and ignores what follows the end."""

    ended: bool

    def feed(self, data: bytes) -> bytes: ...


def _wants_websocket(request: HttpRequest) -> bool:
    return (
        request.header(b"upgrade").lower() == "websocket"
        and "upgrade" in request.header(b"connection").lower()
    )


class Http1Connection:
    """One HTTP/1.1 connection, fed by the listener's protocol."""

    def __init__(self, router: Router, transport: asyncio.Transport) -> None:
        self._router = router
        self._transport = transport
        self._machine = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._request: HttpRequest | None = None
        """A pending WebSocket upgrade."""
        self._exchange: Http1Exchange | None = None
        self._receiver: Receiver | None = None
        self._output: list[bytes] = []
        self._websocket: WebSocket | None = None
        self._is_chunked = False
        self._decoder: BodyDecoder | None = None
        """Replaces h11 for the body of the last request."""
        self._deadline: asyncio.TimerHandle | None = None
        self._is_idle = True
        self._client_ended = False
        self._closing = False
        """Close after the current response."""
        self._lingering = False
        """The response is complete; further input is discarded."""
        self._waiting_bytes = 0
        self._is_held = False
        """The service has paused reading."""
        self._is_behind = False
        """Received data is waiting to be parsed."""
        self.is_write_paused = False
        """Writing is paused: the transport's buffer is full."""
        self.expect_end(IDLE_S_MAX)

    @property
    def remote(self) -> str:
        return remote_address(self._transport)

    # For the listener.

    def receive(self, data: bytes) -> None:
        self._next_request()  # data may arrive before the callback from `answered` runs
        if self._websocket is not None:
            self._websocket.receive(data)
            return
        if self._lingering:
            return
        if self._decoder is not None:
            self._decode(self._decoder, data)
            return
        if self._machine.their_state not in {h11.IDLE, h11.SEND_BODY}:
            self._waiting_bytes += len(data)
            if self._waiting_bytes > WAITING_BYTES_MAX:
                self._transport.abort()
                return
        elif self._is_idle:
            self.expect_end(REQUEST_S_MAX)
            self._is_idle = False
        self._machine.receive_data(data)
        if not self._is_behind:
            self._advance()

    def is_serving(self) -> bool:
        """Return whether a stream or a complete request is being served."""
        return self._deadline is None and (self._websocket or self._exchange) is not None

    def ended(self) -> bool:
        """Handle EOF from the client. Return True if a response is still pending."""
        self._client_ended = True
        exchange = self._exchange
        whole = self._machine.their_state is h11.DONE
        return whole and exchange is not None and not exchange.is_stream

    def lost(self) -> None:
        self.expect_end(None)
        receiver, self._receiver = self._receiver, None
        if self._exchange is not None:
            self._exchange.detach()
        if receiver is not None:
            receiver.cancelled()
        if self._websocket is not None:
            self._websocket.lost()
            self._websocket = None

    def writable(self) -> None:
        """Resume after the transport's buffer has drained."""
        self.is_write_paused = False
        self._update_reading()
        exchange = self._websocket or self._exchange
        if exchange is not None and exchange.on_writable is not None:
            exchange.on_writable()

    def close_when_done(self) -> None:
        """Close once the in-flight request, if any, has been answered."""
        self._closing = True
        if self._exchange is None:
            self._transport.close()

    # For the exchange.

    def expect_end(self, wait_s: float | None) -> None:
        """Abort the connection after `wait_s`, replacing any earlier timeout. None disables it."""
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        if wait_s is not None:
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_later(wait_s, self._transport.abort)

    def decode_with(self, decoder: BodyDecoder) -> None:
        if self._is_chunked:
            self._decoder = decoder

    def send_head(self, status: int, headers: HeaderList) -> None:
        is_duplex = self._is_streaming() and self._decoder is None  # h11 goes on reading the body
        if self._machine.their_state is h11.SEND_BODY and not is_duplex:
            headers = (*headers, ("connection", "close"))  # h11 does not read the rest
        self._write(_response(status, headers))

    def send_body(self, data: bytes) -> None:
        self._write(h11.Data(data=data))

    def send_chunk(self, data: bytes) -> None:
        """Write a part of a body of unknown length now."""
        if self._output or not data or self._machine.their_http_version != b"1.1":
            self.send_body(data)
            self.flush()
        else:
            # A chunk does not change h11's state, and costs it more than a Raft message does.
            self._transport.write(b"%x\r\n%b\r\n" % (len(data), data))

    def send_chunk_parts(self, parts: list[bytes]) -> None:
        """Do what `send_chunk` does with the concatenation of `parts`."""
        if self._machine.their_http_version == b"1.1":
            parts = [b"%x\r\n" % sum(map(len, parts)), *parts, b"\r\n"]
        self._output += parts
        self.flush()

    def flush(self) -> None:
        """Write the buffered output, so that a complete response takes one write."""
        output, self._output = self._output, []
        if output:
            self._transport.writelines(output)  # a large body is not copied

    def set_read_paused(self, held: bool) -> None:
        self._is_held = held
        self._update_reading()

    def _update_reading(self) -> None:
        if self._transport.is_closing():
            return
        if self._is_held or self._is_behind or self.is_write_paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def abort(self) -> None:
        sock = self._transport.get_extra_info("socket")
        if sock is not None and self._machine.their_http_version == b"1.0":
            # Such a client takes a FIN for the end of the body, so send a reset.
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._transport.abort()

    @property
    def unsent_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    def answered(self) -> None:
        """Complete the response, then prepare for the next request or close."""
        self._write(h11.EndOfMessage())
        self.flush()
        self._exchange = self._receiver = None
        machine = self._machine
        # After an early response, the connection stays usable unless that announced a close.
        if machine.their_state is h11.SEND_BODY and machine.our_state is h11.DONE:
            self._waiting_bytes = 0
            self.expect_end(LINGER_S)  # the rest of the request may be in flight
        elif machine.their_state is h11.SEND_BODY:
            self._linger()
        elif machine.our_state is h11.DONE and not self._closing:
            # Deferred: this may run inside `_advance` or the app.
            asyncio.get_running_loop().call_soon(self._next_request)
        else:
            self._transport.close()

    # Requests.

    def _next_request(self) -> None:
        is_done = self._machine.our_state is self._machine.their_state is h11.DONE
        if not is_done or self._transport.is_closing():
            return
        self._waiting_bytes = 0
        self._machine.start_next_cycle()
        # Buffered bytes count as the start of the next request.
        self._is_idle = not self._machine.trailing_data[0]
        self.expect_end(IDLE_S_MAX if self._is_idle else REQUEST_S_MAX)
        self._advance()
        if self._client_ended and self._exchange is None:
            self._transport.close()

    def _advance(self) -> None:
        """Process all complete h11 events, coalescing body data into one chunk."""
        body: list[bytes] = []
        try:
            while not self._lingering:
                if self._decoder is not None:
                    self._decode(self._decoder, self._machine.trailing_data[0])
                    return
                event = self._machine.next_event()
                if isinstance(event, h11.Data):
                    body.append(bytes(event.data))
                    if len(body) < MAX_CHUNKS_PER_TURN:
                        continue
                    self._pass_on(b"".join(body), ended=False)
                    self._set_behind(True)
                    call_in_turn(self._catch_up)  # after other work has had the event loop
                    return
                if body and not isinstance(event, h11.EndOfMessage):
                    self._pass_on(b"".join(body), ended=False)
                    body.clear()
                if event is h11.NEED_DATA or event is h11.PAUSED:
                    return
                if isinstance(event, h11.ConnectionClosed):
                    self._transport.close()
                    return
                self._take(event, b"".join(body))
                body.clear()
        except h11.RemoteProtocolError as error:
            drop_tracebacks(error)
            self._reject(error)

    def _decode(self, decoder: BodyDecoder, data: bytes) -> None:
        if decoder.ended:
            return
        try:
            body = decoder.feed(data)
        except DecodeError as error:
            self._reject(h11.RemoteProtocolError(str(error)))
        else:
            self._pass_on(body, ended=decoder.ended)

    def _catch_up(self) -> None:
        if not self._transport.is_closing():
            self._set_behind(False)
            self._advance()

    def _set_behind(self, is_behind: bool) -> None:
        self._is_behind = is_behind
        self._update_reading()

    def _take(self, event: object, body: bytes) -> None:
        if isinstance(event, h11.Request):
            self._open(event)
        elif isinstance(event, h11.EndOfMessage):
            self.expect_end(None)
            if self._request is None:
                self._pass_on(body, ended=True)
            else:
                self._open_websocket(self._request)

    def _pass_on(self, chunk: bytes, *, ended: bool) -> None:
        if self._receiver is not None:
            self._receiver.data(chunk, ended)
        elif self._exchange is None and ended:
            self._next_request()  # answered before it had ended
        elif self._exchange is None:
            self._waiting_bytes += len(chunk)
            if self._waiting_bytes > WAITING_BYTES_MAX:
                self._linger()

    def _open(self, event: h11.Request) -> None:
        request = HttpRequest(
            event.method.decode("latin-1"),
            event.target.decode("latin-1"),
            tuple((bytes(name), bytes(value)) for name, value in event.headers),
            is_secure=self._transport.get_extra_info(SSL_OBJECT) is not None,
            common_name=self._transport.get_extra_info(COMMON_NAME, ""),
        )
        if _wants_websocket(request) and self._router.takes_websocket(request):
            self._request = request  # upgraded once the request is complete
            return
        self._is_chunked = bool(request.header(b"transfer-encoding"))  # h11 allows no other
        exchange = self._exchange = Http1Exchange(self, is_head=request.method == "HEAD")
        receiver = self._router.open(request, exchange)
        if self._exchange is exchange:  # otherwise the router has responded already
            self._receiver = receiver
            if self._machine.they_are_waiting_for_100_continue:
                self._write(h11.InformationalResponse(status_code=100, headers=[]))
                self.flush()

    def _open_websocket(self, request: HttpRequest) -> None:
        self._request = None
        headers = accept(request)
        if headers is None:
            self._exchange = Http1Exchange(self, is_head=False)
            self._exchange.respond(HttpResponse(400, b"Bad Request\n"))
            return
        pairs = [(name.encode(), value.encode()) for name, value in headers]
        self._write(h11.InformationalResponse(status_code=101, headers=pairs))
        self.flush()
        rest = self._machine.trailing_data[0]  # bytes that h11 has received but not parsed
        websocket = self._websocket = WebSocket(self._transport, self)
        websocket.open(self._router, request)
        if rest:
            websocket.receive(rest)

    def _is_streaming(self) -> bool:
        return self._exchange is not None and self._exchange.is_stream

    # Closing.

    def _reject(self, error: h11.RemoteProtocolError) -> None:
        """Respond to a malformed request as Go's server does, and close."""
        receiver, self._receiver = self._receiver, None
        if self._exchange is not None:
            self._exchange.detach()
            self._exchange = None
        if receiver is not None:
            receiver.cancelled()
        if self._machine.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            status = error.error_status_hint
            text = {413: "Request Entity Too Large", 431: "Request Header Fields Too Large"}
            body = f"{status} {text.get(status, 'Bad Request')}".encode()
            response = HttpResponse(status, body, extra=(("connection", "close"),))
            self.send_head(status, tuple(response.headers))
            self.send_body(body)
            self._write(h11.EndOfMessage())
            self.flush()
            self._linger()
        else:
            self._transport.close()

    def _linger(self) -> None:
        """Half-close, and discard input until the client has had time to read the response."""
        self._lingering = True
        if self._transport.can_write_eof():
            self._transport.write_eof()
        self.expect_end(LINGER_S)

    def _write(self, event: h11.Event) -> None:
        data = self._machine.send(event)
        if data:
            self._output.append(data)


@lru_cache(maxsize=256)
def _response(status: int, headers: HeaderList) -> h11.Response:
    """Build an h11 response. Cached: h11 takes 40 µs to validate headers, which mostly repeat."""
    pairs = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
    return h11.Response(status_code=status, headers=pairs, reason=phrase(status).encode())


class Http1Exchange:
    """An `exchange.Exchange` over HTTP/1.1."""

    __slots__ = ("_connection", "_is_head", "common", "is_stream", "on_writable")

    def __init__(self, connection: Http1Connection, *, is_head: bool) -> None:
        self._connection: Http1Connection | None = connection
        self._is_head = is_head
        self.common: HeaderList = ()
        self.on_writable: Callable[[], None] | None = None
        self.is_stream = False
        """Set by `disable_timeout`."""

    @property
    def remote(self) -> str:
        return "" if self._connection is None else self._connection.remote

    def respond(self, response: HttpResponse) -> None:
        connection = self._connection
        if connection is None:
            return
        connection.send_head(response.status, (*self.common, *response.headers))
        if not self._is_head:
            connection.send_body(response.body)
        self.finish()

    def start(self, status: int, headers: HeaderList) -> None:
        if self._connection is not None:
            self._connection.send_head(status, (*self.common, *headers))

    def send(self, data: bytes) -> bool:
        connection = self._connection
        if connection is None:
            return True
        if not self._is_head:
            connection.send_chunk(data)
        return not connection.is_write_paused

    def send_line(self, parts: list[bytes]) -> bool:
        connection = self._connection
        if connection is None:
            return True
        if not self._is_head:
            connection.send_chunk_parts([*parts, b"\n"])
        return not connection.is_write_paused

    @property
    def unsent_bytes(self) -> int:
        return 0 if self._connection is None else self._connection.unsent_bytes

    def has_room(self, unsent_bytes_max: int) -> bool:
        # `on_writable` follows only a pause, so without one the sender must not be told to wait.
        connection = self._connection
        return (
            connection is None
            or not connection.is_write_paused
            or (connection.unsent_bytes <= unsent_bytes_max)
        )

    def finish(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.answered()

    def abort(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort()

    def hold(self, size: int) -> bool:
        """Return True: a connection has one request, whose size its service limits."""
        return True

    def set_read_paused(self, held: bool) -> None:
        if self._connection is not None:
            self._connection.set_read_paused(held)

    def disable_timeout(self) -> None:
        self.is_stream = True
        if self._connection is not None:
            self._connection.expect_end(None)

    def decode_with(self, decoder: BodyDecoder) -> None:
        """Bypass h11, which copies each byte four times, if the body is chunked.

        Call it when the request is opened. The connection closes after the response.
        """
        if self._connection is not None:
            self._connection.decode_with(decoder)

    def detach(self) -> None:
        """Detach from a lost connection."""
        self._connection = None
