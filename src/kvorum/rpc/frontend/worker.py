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
from dataclasses import replace
from typing import Final, NamedTuple

import uvloop

from kvorum.clock import monotonic_s
from kvorum.errors import StatusError, TooManyRequestsError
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
    Came,
    encode_event,
)
from kvorum.rpc.frontend.records import (
    ANSWER,
    ASK,
    ASK_AS_STREAM,
    CANCEL,
    DEFINE,
    EXPIRE,
    FIRST_KIND,
    FORGET,
    GET_PATH,
    PLAIN_GET,
    PLAIN_PUT,
    PUT_PATH,
    Kind,
    Link,
)
from kvorum.rpc.frontend.relay import Http1Relay, StreamRelay
from kvorum.rpc.frontend.setup import Setup
from kvorum.rpc.grpc.deadlines import Deadlines
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.grpc.metadata import CallHead
from kvorum.rpc.grpc.responses import refusal_block
from kvorum.rpc.grpc.unary import send_response
from kvorum.rpc.http2.frames import FRAME_BYTES_MAX
from kvorum.rpc.http2.headers import DecodedHeaders
from kvorum.rpc.http2.streams import Receiver, Stream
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


class FrontHead(NamedTuple):
    """A call's parsed headers and its kind."""

    says: CallHead
    kind: int
    """0 if the call is relayed as a stream."""


class MemberLink(Link):
    """The worker's end of the link: sends calls and dispatches their responses."""

    def __init__(self) -> None:
        super().__init__()
        self.deadlines = Deadlines()
        self._calls: dict[int, FrontCall] = {}
        self._newest = 0
        self._newest_kind = FIRST_KIND

    def define(self, kind: Kind) -> int:
        """Register a kind with the member, and return its number."""
        self._newest_kind += 1
        self._tell(DEFINE, self._newest_kind, kind.encode())
        return self._newest_kind

    def forget(self, kind: int) -> None:
        self._tell(FORGET, kind)

    def ask(self, call: FrontCall, kind: int, message: bytes) -> int:
        """Send a call, and return its number."""
        self._newest = number = (self._newest + 1) & 0xFFFFFFFF
        self._calls[number] = call
        self.send(ASK.pack(len(message), number, kind), message)
        return number

    def cancel(self, number: int) -> None:
        if self._calls.pop(number, None) is not None:
            self._tell(CANCEL, number)

    def expire(self, number: int) -> None:
        self._tell(EXPIRE, number)

    def _tell(self, what: int, number: int, data: bytes = b"") -> None:
        self.send(ASK.pack(len(data), number, what), data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Exit immediately: the member is gone."""
        os._exit(0)

    def take(self, data: bytes) -> int:
        offset, end, head_bytes, unpack = 0, len(data), ANSWER.size, ANSWER.unpack_from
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


class FrontCall:
    """A unary call that is forwarded to the member; an `http2.streams.Receiver`."""

    __slots__ = ("_chunk", "_connection", "_head", "_headers", "_number", "_stream")

    def __init__(
        self, connection: FrontConnection, head: FrontHead, stream: Stream, headers: DecodedHeaders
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
        head, link, size = self._head.says, self._connection.link, len(chunk) - HEAD_BYTES
        if (
            size < 0
            or _number(chunk[:HEAD_BYTES], "big") != size
            or size > self._connection.message_bytes_max
        ):
            self._pass_on(chunk, ended=ended)
            return
        if link.is_stuck:
            self._stream.send_headers(refusal_block(TooManyRequestsError()), end=True)
            return
        kind, message = self._head.kind, chunk[HEAD_BYTES:]
        if head.wants_leader:
            pass
        elif head.path == PUT_PATH and parse_fast_put(message):
            kind |= PLAIN_PUT
        elif head.path == GET_PATH and parse_fast_get(message):
            kind |= PLAIN_GET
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
        elif status == ASK_AS_STREAM:
            self._pass_on(self._chunk, ended=self._stream.half_closed)
        else:
            error = StatusError(status, data.decode())
            self._stream.send_headers(refusal_block(error), end=True)
        del self._stream  # break the reference cycle, which would wait for the garbage collector

    def _pass_on(self, chunk: bytes, *, ended: bool) -> None:
        receiver = self._connection.pass_on(self._stream, self._headers)
        self._stream.receiver = receiver
        receiver.data(chunk, ended)


class FrontConnection(ClientConnection):
    """A client's connection to a frontend worker."""

    __slots__ = ("_front", "_kinds", "_relay")

    def __init__(self, listener: FrontListener) -> None:
        super().__init__(listener)
        self._front = listener
        self._kinds: dict[tuple[tuple[bytes, bytes], ...], int] = {}
        self._relay: StreamRelay | None = None

    @property
    def link(self) -> MemberLink:
        return self._front.link

    @property
    def message_bytes_max(self) -> int:
        return self._front.config.message_bytes_max

    def open(self, stream: Stream, headers: DecodedHeaders) -> Receiver:
        head: FrontHead = headers.reading or self._read(headers)
        if head.kind:
            return FrontCall(self, head, stream, headers)
        return self.pass_on(stream, headers)

    def pass_on(self, stream: Stream, headers: DecodedHeaders) -> Receiver:
        """Relay a stream to the member."""
        if self._relay is None or self._relay.is_over:
            self._relay = StreamRelay(self._came(), self._front.control, self._transport)
        return self._relay.open(stream, headers)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        for kind in self._kinds.values():
            self.link.forget(kind)
        if self._relay is not None:
            self._relay.close()

    def _begin_http1(self) -> Http1Relay:
        return Http1Relay(self._came(), self._front.control, self._transport)

    def _came(self) -> Came:
        ask = self._transport.get_extra_info
        peer = ask("peername")
        return Came(
            peer[:2] if isinstance(peer, tuple) else None,
            ask(COMMON_NAME, ""),
            ask(SSL_OBJECT) is not None,
        )

    def _read(self, headers: DecodedHeaders) -> FrontHead:
        head, kind = CallHead(headers), 0
        is_usual = head.is_grpc and not head.fault and head.path in self._front.unary
        if is_usual and not any(name == b"grpc-encoding" for name, _ in headers):
            # The timeout differs on every call, so the worker enforces it.
            common = tuple(one for one in headers if one[0] != TIMEOUT)
            kind = self._kinds.get(common, 0)
            if not kind and len(self._kinds) < KINDS_MAX:
                assert self._http2 is not None
                told = Kind(self._http2.remote, self._http2.common_name, DecodedHeaders(common))
                kind = self._kinds[common] = self.link.define(told)
        headers.reading = read = FrontHead(head, kind)
        return read


class FrontListener(Listener):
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
            limits=replace(client_limits(setup.config), stream_buffer_bytes=FRAME_BYTES_MAX),
            acceptor=Acceptor(log, setup.connections_max, at_once=1),
            secured=secured,
            log=log,
        )
        self.keep_alive = client_keep_alive(setup.config)
        self.link = link
        self.control = control
        self.unary = setup.unary

    def connect(self) -> asyncio.Protocol:
        return FrontConnection(self)


class MemberWatch:
    """Answers the member's heartbeats, and blocks the whole worker while they are overdue.

    A worker that kept running would answer pings and accept connections for a hung member, so
    clients would not fail over.

    Attributes:
        last_word: `STOP`, or empty if the member has exited.
    """

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._loop = asyncio.get_running_loop()
        self.last_word: asyncio.Future[bytes] = self._loop.create_future()
        self._loop.add_reader(control, self._hear)
        # `add_reader` made it non-blocking. A burst of clients must wait for the member, not fail.
        control.setblocking(True)
        self._answer()

    def _answer(self) -> None:
        resident_bytes = memory_values().get("process_resident_memory_bytes", 0)
        self._control.send(ALIVE + USAGE.pack(time.process_time(), resident_bytes))
        self._overdue = self._loop.call_later(2 * BEAT_S, self._hear)

    def _hear(self) -> None:
        self._overdue.cancel()
        try:
            word = self._control.recv(MESSAGE_BYTES_MAX)  # blocks if the heartbeat is overdue
            if word == BEAT:
                self._answer()
                return
        except ConnectionError:
            word = b""
        self._loop.remove_reader(self._control)
        self.last_word.set_result(word)


def _log_to(control: socket.socket) -> Callable[[Event], None]:
    def write(event: Event) -> None:
        message = encode_event(event)
        if message:
            control.send(message)

    return write


async def _run(link_socket: socket.socket, control: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    control.send(HELLO)
    word, descriptors, _, _ = socket.recv_fds(control, MESSAGE_BYTES_MAX, PORTS_MAX)
    if word in {STOP, b""}:
        return
    setup: Setup = pickle.loads(word)
    # The member filters by level.
    log = Logger(_log_to(control), Level.DEBUG)
    _, link = await loop.connect_accepted_socket(MemberLink, link_socket)
    listener = FrontListener(setup, descriptors, link, control, log)
    gc.freeze()  # scanning all imported objects would stall every call
    await listener.start()
    if await MemberWatch(control).last_word == STOP:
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
