"""WebSocket transport for a request's body and response, built on wsproto.

Each client message is a chunk of the body, with a newline appended; each line of the response is a
text message. The inner request is a POST. Closing the socket cancels it.

Source: RFC 6455, by wsproto; etcd's use of grpc-websocket-proxy (which headers are forwarded, the
method, and that the response's status and headers are lost).
"""

import asyncio
import base64
import binascii
import hashlib
from collections.abc import Callable
from dataclasses import replace
from http.cookies import CookieError, SimpleCookie
from typing import Final

from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Event, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import LocalProtocolError, RemoteProtocolError

from kvorum.http2.streams import Receiver
from kvorum.rpc.http.exchange import FixedReceiver, HeaderList
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.time_budget import STEP_S, call_in_turn, current_client
lazy from kvorum.rpc.http.http1 import Http1Connection
lazy from kvorum.rpc.http.router import Router

CLOSE_S_MAX: Final = 5.0
"""Timeout for the client's side of the closing handshake."""

_GUID: Final = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_KEY_BYTES: Final = 16
_BEARER: Final = "Bearer"
_TOKEN_COOKIE: Final = "token"
_PASSED_ON: Final = frozenset({b"host", b"origin", b"referer"})


def accept(request: HttpRequest) -> HeaderList | None:
    """Return the headers of the upgrade response, or None if the request is malformed."""
    key = request.header(b"sec-websocket-key")
    try:
        is_valid = len(base64.b64decode(key, validate=True)) == _KEY_BYTES
    except binascii.Error, ValueError:
        is_valid = False
    if not is_valid or request.method != "GET" or request.header(b"sec-websocket-version") != "13":
        return None
    digest = hashlib.sha1((key + _GUID).encode(), usedforsecurity=False).digest()
    headers = [
        ("upgrade", "websocket"),
        ("connection", "Upgrade"),
        ("sec-websocket-accept", base64.b64encode(digest).decode()),
    ]
    if request.header(b"sec-websocket-protocol").startswith(_BEARER):
        headers.append(("sec-websocket-protocol", _BEARER))
    return tuple(headers)


def inner_request(request: HttpRequest) -> HttpRequest:
    """Return the POST request whose body the WebSocket carries."""
    headers = [pair for pair in request.headers if pair[0] in _PASSED_ON]
    authorization = _authorization(request)
    if authorization:
        headers.append((b"authorization", authorization.encode("latin-1")))
    return replace(request, method="POST", headers=tuple(headers))


def _authorization(request: HttpRequest) -> str:
    try:
        cookie = SimpleCookie(request.header(b"cookie")).get(_TOKEN_COOKIE)
    except CookieError:
        cookie = None
    if cookie is not None:
        return f"{_BEARER} {cookie.value}"
    _, bearer, token = request.header(b"sec-websocket-protocol").partition(f"{_BEARER},")
    return f"{_BEARER} {token.strip(' ')}" if bearer else ""


def _text_head(size: int) -> bytes:
    """Return the header of a text frame (5.2). wsproto would copy the payload several times."""
    if size < 126:
        return b"\x81%c" % size
    return b"\x81\x7e" + size.to_bytes(2) if size < 1 << 16 else b"\x81\x7f" + size.to_bytes(8)


class WebSocket:
    """One WebSocket, and the `exchange.Exchange` of its inner request."""

    def __init__(self, transport: asyncio.Transport, connection: Http1Connection) -> None:
        self._transport = transport
        self._connection = connection
        self._machine = Connection(ConnectionType.SERVER)
        self._receiver: Receiver | None = None
        self._is_done = False
        """Closed: nothing more is sent."""
        self._line = b""  # the start of a response line whose newline has not come yet
        self._is_held = False
        """The service has paused reading."""
        self._client = current_client.get()
        self._awaits_turn = False
        """`_read_frames` waits for a turn of `scheduling.time_budget`, with frames buffered."""
        self._deadline: asyncio.TimerHandle | None = None
        self.common: HeaderList = ()
        self.on_writable: Callable[[], None] | None = None

    @property
    def remote(self) -> str:
        return self._connection.remote

    # For the connection.

    def open(self, router: Router, request: HttpRequest) -> None:
        receiver = router.open(inner_request(request), self)
        if isinstance(receiver, FixedReceiver):
            receiver.data(b"", ended=True)  # the real end of the body would come too late for it
        if not self._is_done:
            self._receiver = receiver

    def receive(self, data: bytes) -> None:
        self._machine.receive_data(data)
        if not (self._is_held or self._awaits_turn):
            self._read_frames()

    def _read_frames(self) -> None:
        self._awaits_turn = False
        if self._is_held or self._transport.is_closing():
            return
        until_s = monotonic_s() + STEP_S
        try:
            for event in self._machine.events():
                self._take(event)
                if self._is_held:
                    return
                if monotonic_s() > until_s:
                    self._read_frames_later()
                    return
            self._connection.set_read_paused(self._awaits_turn)
        except RemoteProtocolError as error:
            self._close(error.event_hint or CloseConnection(CloseReason.PROTOCOL_ERROR))
            self._transport.close()

    def _read_frames_later(self) -> None:
        self._connection.set_read_paused(True)
        if not self._awaits_turn:
            self._awaits_turn = True
            call_in_turn(self._read_frames, self._client)

    def lost(self) -> None:
        self._is_done = True
        if self._deadline is not None:
            self._deadline.cancel()
        self._cancel()

    def _take(self, event: object) -> None:
        if isinstance(event, TextMessage | BytesMessage):
            # Fragments are forwarded as they arrive. None of them ends the body, hence the False.
            data = event.data.encode() if isinstance(event, TextMessage) else bytes(event.data)
            if self._receiver is not None:
                self._receiver.data(data + b"\n" if event.message_finished else data, False)
        elif isinstance(event, Ping):
            self._send(event.response())
        elif isinstance(event, CloseConnection):
            if not self._is_done:
                self._send(event.response())
                self._is_done = True
            self._transport.close()
            self._cancel()

    def _cancel(self) -> None:
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            receiver.cancelled()

    # For the service.

    def respond(self, response: HttpResponse) -> None:
        self.send(response.body)
        self.finish()

    def start(self, status: int, headers: HeaderList) -> None:
        """Do nothing: a WebSocket carries no status or headers."""

    def send(self, data: bytes) -> bool:
        lines = (self._line + data).split(b"\n")
        self._line = lines.pop()
        for line in lines:
            if line:
                self._send(TextMessage(line.decode()))
        return not self._connection.is_write_paused

    def send_line(self, parts: list[bytes]) -> bool:
        if not self._is_done:
            self._transport.writelines([_text_head(sum(map(len, parts))), *parts])
        return not self._connection.is_write_paused

    @property
    def unsent_bytes(self) -> int:
        return self._connection.unsent_bytes

    def has_room(self, unsent_bytes_max: int) -> bool:
        return (
            not self._connection.is_write_paused
            or self._connection.unsent_bytes <= unsent_bytes_max
        )

    def finish(self) -> None:
        if self._line and not self._is_done:
            self._send(TextMessage(self._line.decode()))
        self._close(CloseConnection(CloseReason.NORMAL_CLOSURE))

    def abort(self) -> None:
        self._transport.abort()

    def hold(self, size: int) -> bool:
        """Return True: a connection has one request, whose size its service limits."""
        return True

    def set_read_paused(self, held: bool) -> None:
        self._is_held = held
        if held:
            self._connection.set_read_paused(True)
        else:
            self._read_frames_later()

    def disable_timeout(self) -> None:
        """Do nothing: a WebSocket has no request timeout."""

    def _close(self, event: Event) -> None:
        self._send(event)
        self._is_done = True
        self._cancel_later()
        loop = asyncio.get_running_loop()
        self._deadline = loop.call_later(CLOSE_S_MAX, self._transport.abort)

    def _cancel_later(self) -> None:
        """Schedule cancellation of the inner request, which its service may have finished."""
        asyncio.get_running_loop().call_soon(self._cancel)

    def _send(self, event: Event) -> None:
        if self._is_done:
            return
        try:
            self._transport.write(self._machine.send(event))
        except LocalProtocolError:
            self._is_done = True  # closed by the client meanwhile
