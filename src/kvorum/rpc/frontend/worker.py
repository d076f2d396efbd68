"""The frontend worker: `python -m kvorum.rpc.frontend.worker LINK CONTROL`.

The arguments are two inherited sockets. The worker exits with its member, dropping all in-flight
work.
"""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

import uvloop

from kvorum.clock import monotonic_s
from kvorum.errors import StatusError, TooManyRequestsError
from kvorum.http2.frames import FRAME_BYTES_MAX
from kvorum.http2.headers import DecodedHeaders
from kvorum.http2.streams import Receiver, Stream
from kvorum.logs.logger import Event, Level, Logger
from kvorum.proto.fast_path import parse_fast_get, parse_fast_put
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.frontend.handover import (
    ALIVE,
    BEAT,
    BEAT_S,
    HELLO,
    MESSAGE_BYTES_MAX,
    PORTS_MAX,
    STOP,
    USAGE,
    ClientOrigin,
    encode_event,
)
from kvorum.rpc.frontend.records import (
    CANCEL,
    DEFINE,
    EXPIRE,
    FAST_GET,
    FAST_PUT,
    FIRST_KIND,
    FORGET,
    GET_PATH,
    PUT_PATH,
    REQUEST,
    RESPONSE,
    RETRY_AS_STREAM,
    Kind,
    Link,
)
from kvorum.rpc.frontend.relay import Http1Relay, StreamRelay
from kvorum.rpc.frontend.setup import Setup
from kvorum.rpc.grpc.deadlines import Deadlines
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.grpc.metadata import CallHead
from kvorum.rpc.grpc.responses import trailers_only_block
from kvorum.rpc.grpc.unary import send_response
from kvorum.rpc.listener import (
    ClientConnection,
    Listener,
    client_keep_alive,
    client_limits,
)
from kvorum.rpc.metrics.process import memory_values
from kvorum.tls.connection import COMMON_NAME, SSL_OBJECT
from kvorum.tls.handshakes import Secured

TIMEOUT: Final = b"grpc-timeout"
KINDS_MAX: Final = 64
"""Kinds per connection. Calls of further kinds are relayed as streams."""
_number: Final = int.from_bytes


class FrontendHead(NamedTuple):
    """A call's parsed headers and its kind."""

    parsed: CallHead
    kind: int
    """0 if the call is relayed as a stream."""


class MemberLink(Link):
    """The worker's end of the link: sends calls and dispatches their responses."""

    def __init__(self) -> None:
        super().__init__()
        self.deadlines = Deadlines()
        self._calls: dict[int, FrontendCall] = {}
        self._newest = 0
        self._newest_kind = FIRST_KIND

    def define(self, kind: Kind) -> int:
        """Register a kind with the member, and return its number."""
        self._newest_kind += 1
        self._send_control(DEFINE, self._newest_kind, kind.encode())
        return self._newest_kind

    def forget(self, kind: int) -> None:
        self._send_control(FORGET, kind)

    def ask(self, call: FrontendCall, kind: int, message: bytes) -> int:
        """Send a call, and return its number."""
        self._newest = number = (self._newest + 1) & 0xFFFFFFFF
        self._calls[number] = call
        self.send(REQUEST.pack(len(message), number, kind), message)
        return number

    def cancel(self, number: int) -> None:
        if self._calls.pop(number, None) is not None:
            self._send_control(CANCEL, number)

    def expire(self, number: int) -> None:
        self._send_control(EXPIRE, number)

    def _send_control(self, what: int, number: int, data: bytes = b"") -> None:
        self.send(REQUEST.pack(len(data), number, what), data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Exit immediately: the member is gone."""
        os._exit(0)

    def take(self, data: bytes) -> int:
        offset, end, head_bytes, unpack = 0, len(data), RESPONSE.size, RESPONSE.unpack_from
        while end - offset >= head_bytes:
            size, number, status = unpack(data, offset)
            start = offset + head_bytes
            if start + size > end:
                break
            offset = start + size
            call = self._calls.pop(number, None)
            if call is not None:
                call.answered(status, data[start:offset])
        return offset


class FrontendCall:
    """A unary call that is forwarded to the member; an `http2.streams.Receiver`."""

    __slots__ = ("_chunk", "_connection", "_head", "_headers", "_number", "_stream")

    def __init__(
        self,
        connection: FrontendConnection,
        head: FrontendHead,
        stream: Stream,
        headers: DecodedHeaders,
    ) -> None:
        self._connection = connection
        self._head = head
        self._stream = stream
        self._headers = headers
        self._number: int | None = None
        self._chunk = b""

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._number is not None:
            return  # already forwarded; ignore further data
        head, link, size = self._head.parsed, self._connection.link, len(chunk) - HEAD_BYTES
        if (
            size < 0
            or _number(chunk[:HEAD_BYTES], "big") != size
            or size > self._connection.message_bytes_max
        ):
            self._pass_on(chunk, ended=ended)
            return
        if link.is_write_paused:
            self._stream.send_headers(trailers_only_block(TooManyRequestsError()), end=True)
            return
        kind, message = self._head.kind, chunk[HEAD_BYTES:]
        if head.wants_leader:
            pass
        elif head.path == PUT_PATH and parse_fast_put(message):
            kind |= FAST_PUT
        elif head.path == GET_PATH and parse_fast_get(message):
            kind |= FAST_GET
        self._chunk = chunk
        self._number = link.ask(self, kind, message)
        if head.timeout_s is not None:
            link.deadlines.add(self, monotonic_s() + head.timeout_s)

    def cancelled(self) -> None:
        if self._number is not None:
            link = self._connection.link
            link.deadlines.discard(self, None)
            link.cancel(self._number)

    def expired(self) -> None:
        """Have the member expire and count the call. Implements `deadlines.Expiring`."""
        assert self._number is not None
        self._connection.link.expire(self._number)

    def answered(self, status: int, data: bytes) -> None:
        self._connection.link.deadlines.discard(self, None)
        if status == 0:
            send_response(self._stream, data)
        elif status == RETRY_AS_STREAM:
            self._pass_on(self._chunk, ended=self._stream.half_closed)
        else:
            error = StatusError(status, data.decode())
            self._stream.send_headers(trailers_only_block(error), end=True)
        del self._stream  # break the reference cycle, which would wait for the garbage collector

    def _pass_on(self, chunk: bytes, *, ended: bool) -> None:
        receiver = self._connection.pass_on(self._stream, self._headers)
        self._stream.receiver = receiver
        receiver.data(chunk, ended)


class FrontendConnection(ClientConnection):
    """A client's connection to a frontend worker."""

    __slots__ = ("_frontend", "_kinds", "_relay")

    def __init__(self, listener: FrontendListener) -> None:
        super().__init__(listener)
        self._frontend = listener
        self._kinds: dict[tuple[tuple[bytes, bytes], ...], int] = {}
        self._relay: StreamRelay | None = None

    @property
    def link(self) -> MemberLink:
        return self._frontend.link

    @property
    def message_bytes_max(self) -> int:
        return self._frontend.config.message_bytes_max

    def open(self, stream: Stream, headers: DecodedHeaders) -> Receiver:
        head: FrontendHead = headers.parsed or self._read(headers)
        if head.kind:
            return FrontendCall(self, head, stream, headers)
        return self.pass_on(stream, headers)

    def pass_on(self, stream: Stream, headers: DecodedHeaders) -> Receiver:
        """Relay a stream to the member."""
        if self._relay is None or self._relay.is_over:
            self._relay = StreamRelay(self._origin(), self._frontend.control, self._transport)
        return self._relay.open(stream, headers)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        for kind in self._kinds.values():
            self.link.forget(kind)
        if self._relay is not None:
            self._relay.close()

    def _begin_http1(self) -> Http1Relay:
        return Http1Relay(self._origin(), self._frontend.control, self._transport)

    def _origin(self) -> ClientOrigin:
        ask = self._transport.get_extra_info
        peer = ask("peername")
        return ClientOrigin(
            peer[:2] if isinstance(peer, tuple) else None,
            ask(COMMON_NAME, ""),
            ask(SSL_OBJECT) is not None,
        )

    def _read(self, headers: DecodedHeaders) -> FrontendHead:
        head, kind = CallHead(headers), 0
        is_usual = head.is_grpc and not head.fault and head.path in self._frontend.unary
        if is_usual and not any(name == b"grpc-encoding" for name, _ in headers):
            # The timeout differs on every call, so the worker enforces it.
            common = tuple(one for one in headers if one[0] != TIMEOUT)
            kind = self._kinds.get(common, 0)
            if not kind and len(self._kinds) < KINDS_MAX:
                assert self._http2 is not None
                shared = Kind(self._http2.remote, self._http2.common_name, DecodedHeaders(common))
                kind = self._kinds[common] = self.link.define(shared)
        headers.parsed = read = FrontendHead(head, kind)
        return read


class FrontendListener(Listener):
    """Accepts clients for the member."""

    def __init__(
        self,
        setup: Setup,
        descriptors: list[int],
        link: MemberLink,
        control: socket.socket,
        log: Logger,
    ) -> None:
        ports = {
            socket.socket(fileno=number): how
            for number, how in zip(descriptors, setup.ports, strict=True)
        }
        secured = {}
        if any(allows_plain is not None for allows_plain in ports.values()):
            from kvorum.tls.contexts import TlsServer  # noqa: PLC0415 - 100 ms that only TLS needs

            server = TlsServer(setup.tls, log, setup.tls_fallback)
            secured = {
                port: Secured(server, allows_plain=allows_plain)
                for port, allows_plain in ports.items()
                if allows_plain is not None
            }
        super().__init__(
            tuple(ports),
            None,
            None,
            config=setup.config,
            # The member buffers for a slow client, so the worker need not.
            limits=client_limits(setup.config, stream_buffer_bytes=FRAME_BYTES_MAX),
            acceptor=Acceptor(log, setup.connections_max, at_once=1),
            secured=secured,
            log=log,
        )
        self.keep_alive = client_keep_alive(setup.config)
        self.link = link
        self.control = control
        self.unary = setup.unary

    def connect(self) -> asyncio.Protocol:
        return FrontendConnection(self)


class MemberWatchdog:
    """Answers the member's heartbeats, and blocks the whole worker while they are overdue.

    A worker that kept running would answer pings and accept connections for a hung member, so
    clients would not fail over.

    Attributes:
        stop_message: `STOP`, or empty if the member has exited.
    """

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._loop = asyncio.get_running_loop()
        self.stop_message: asyncio.Future[bytes] = self._loop.create_future()
        self._loop.add_reader(control, self._hear)
        # `add_reader` made it non-blocking. A burst of clients must wait for the member, not fail.
        control.setblocking(True)
        self._respond()

    def _respond(self) -> None:
        resident_bytes = memory_values().get("process_resident_memory_bytes", 0)
        self._control.send(ALIVE + USAGE.pack(time.process_time(), resident_bytes))
        self._overdue = self._loop.call_later(2 * BEAT_S, self._hear)

    def _hear(self) -> None:
        self._overdue.cancel()
        try:
            message = self._control.recv(MESSAGE_BYTES_MAX)  # blocks if the heartbeat is overdue
            if message == BEAT:
                self._respond()
                return
        except ConnectionError:
            message = b""
        self._loop.remove_reader(self._control)
        self.stop_message.set_result(message)


def _log_to(control: socket.socket) -> Callable[[Event], None]:
    def write(event: Event) -> None:
        message = encode_event(event)
        if message:
            control.send(message)

    return write


async def _run(link_socket: socket.socket, control: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    control.send(HELLO)
    message, descriptors, _, _ = socket.recv_fds(control, MESSAGE_BYTES_MAX, PORTS_MAX)
    if message in {STOP, b""}:
        return
    setup: Setup = pickle.loads(message)
    # The member filters by level.
    log = Logger(_log_to(control), Level.DEBUG)
    _, link = await loop.connect_accepted_socket(MemberLink, link_socket)
    listener = FrontendListener(setup, descriptors, link, control, log)
    gc.freeze()  # scanning all imported objects would stall every call
    await listener.start()
    if await MemberWatchdog(control).stop_message == STOP:
        await listener.stop()


def main(arguments: list[str]) -> int:
    # Signals to the process group are meant for the member, which stops its workers gracefully.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    link, control = (socket.socket(fileno=int(number)) for number in arguments)
    with suppress(ConnectionError):  # the member has exited
        uvloop.run(_run(link, control))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
