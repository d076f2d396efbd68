"""An HTTP/1.1 client for peers, on h11: one request at a time, with streaming bodies.

It has no redirects, cookies or proxies: a member is only reached at its advertised URL.
"""

import asyncio
import os
import socket
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from urllib.parse import SplitResult, unquote, urlsplit

import h11

from kvorum.errors import drop_tracebacks
from kvorum.network.dialing import dial_tcp, dial_unix, open_transport
from kvorum.peer.chunks import ChunkDecoder
from kvorum.server.interfaces.peers import PeerError
from kvorum.tls.dialer import open_stream
from kvorum.tls.handshakes import HANDSHAKE_S_MAX
lazy from kvorum.tls.contexts import TlsClient

HEAD_BYTES_MAX: Final = 64 * 1024
RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
READ_BYTES: Final = 256 * 1024
KEEP_ALIVE: Final = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
)
"""TCP keepalive detects a dead peer in 40 s."""

HeaderList = Sequence[tuple[str, str]]


class PeerHttpError(PeerError):
    """The peer is unreachable, or its response is invalid."""


@dataclass(frozen=True, slots=True)
class PeerResponse:
    """A complete response, with lowercase header names."""

    status: int
    headers: dict[str, str]
    body: bytes = b""

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace").strip()


class _Reader(asyncio.StreamReader):
    """Passes data straight to `sink`, if set: waking a task takes a loop iteration more."""

    sink: Callable[[bytes], None] | None = None

    def feed_data(self, data: Any) -> None:
        if self.sink is None:
            super().feed_data(data)
        elif self.exception() is None:
            try:
                self.sink(data)
            except Exception as error:
                self.set_exception(error)


class PeerConnection:
    """A connection to the member at `url`, dialed on demand and again after a failure.

    Args:
        url: scheme, host and port. A path is kept as a prefix.
        dial_timeout_s: the timeout for the DNS lookup and the TCP connection.
        io_timeout_s: the idle timeout, in either direction.
        response_timeout_s: the timeout for the response header; None means `io_timeout_s`.
        tls: returns the TLS client for `https`.
        local_address: the source address; empty lets the system choose.
    """

    def __init__(
        self,
        url: str,
        *,
        dial_timeout_s: float,
        io_timeout_s: float,
        response_timeout_s: float | None = None,
        tls: Callable[[], TlsClient] | None = None,
        local_address: str = "",
    ) -> None:
        self.url = url
        self._parts, self._problem = _split(url)
        self._host, self._socket_path = self._parts.hostname or "", ""
        if self._parts.scheme in {"unix", "unixs"}:
            self._socket_path = unquote(self._parts.netloc + self._parts.path)
            self._parts = self._parts._replace(path="")
        self._dial_timeout_s = dial_timeout_s
        self._io_timeout_s = io_timeout_s
        self._response_timeout_s = (
            io_timeout_s if response_timeout_s is None else response_timeout_s
        )
        self._tls = tls
        self._local_address = local_address
        self._machine = h11.Connection(h11.CLIENT)
        self._reader: _Reader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._is_chunked = False
        self._received_s = 0.0
        self._watch: asyncio.Handle
        self._was_silent = False

    async def connect(self) -> None:
        """Dial now, for small requests: one that TCP cannot deliver in the dial timeout fails.

        That tells a broken path from a peer that is only slow, whose kernel still acknowledges.

        Raises:
            PeerHttpError
        """
        try:
            await self._connected(unacknowledged_s=self._dial_timeout_s)
        except Exception as error:
            self._translate_error(error)
            raise
        if not self.is_usable:
            raise PeerHttpError(f"{self.url}: EOF")

    async def request(
        self,
        method: str,
        path: str,
        headers: HeaderList = (),
        body: bytes | AsyncIterator[bytes] = b"",
    ) -> PeerResponse:
        """Send a request and read the whole response. Any failure closes the connection.

        Raises:
            PeerHttpError
        """
        try:
            await self._send(method, path, headers, body)
            head = await self._head()
            parts, size = [], 0
            async for chunk in self._chunks():
                size += len(chunk)
                if size > RESPONSE_BYTES_MAX:
                    raise PeerHttpError(f"{self.url}: the response is too long")
                parts.append(chunk)
        except BaseException as error:
            self.close()
            self._translate_error(error)
            raise
        if self._machine.states == {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
            self._machine.start_next_cycle()
        else:
            self.close()
        return PeerResponse(head.status, head.headers, b"".join(parts))

    async def open(self, path: str, headers: HeaderList = ()) -> PeerResponse:
        """Open a stream and return its header; `follow` reads the body. Raises PeerHttpError."""
        try:
            await self._send("GET", path, headers, b"")
            head = await self._head()
            self._is_chunked = head.headers.get("transfer-encoding", "").lower() == "chunked"
            self._received_s = asyncio.get_running_loop().time()
            return head
        except BaseException as error:
            self.close()
            self._translate_error(error)
            raise

    async def follow(self, receive: Callable[[bytes], None]) -> None:
        """Pass the body of an open stream to `receive`, until the peer ends it.

        Raises:
            PeerHttpError: the connection broke, or was idle for `io_timeout_s`.
        """
        watch = asyncio.get_running_loop().call_later(self._io_timeout_s, self._end_if_silent)
        self._watch = watch
        try:
            if self._is_chunked:
                await self._follow_chunked(receive)
            else:
                async for chunk in self._chunks():
                    receive(chunk)
        except Exception as error:  # a cancellation stays one, or the reader would dial again
            self._translate_error(TimeoutError() if self._was_silent else error)
            raise
        finally:
            self._watch.cancel()
            self.close()

    async def _follow_chunked(self, receive: Callable[[bytes], None]) -> None:
        decoder, reader, loop = ChunkDecoder(), self._reader, asyncio.get_running_loop()
        assert reader is not None

        def decode(data: bytes) -> None:
            self._received_s = loop.time()
            if body := decoder.feed(data):
                receive(body)
            if decoder.ended:
                reader.feed_eof()

        decode(self._machine.trailing_data[0])  # what h11 has read beyond the header
        try:
            while data := await reader.read(sys.maxsize):  # all that is buffered
                decode(data)
                reader.sink = decode  # from now on, `read` only waits for the end
        finally:
            reader.sink = None
        if not decoder.ended:
            raise PeerHttpError(f"{self.url}: the response is truncated")

    def _end_if_silent(self, *, looked: bool = False) -> None:
        """Enforce the idle timeout with one timer per stream: one per chunk would cost too much."""
        loop = asyncio.get_running_loop()
        left_s = self._received_s + self._io_timeout_s - loop.time()
        if left_s > 0:
            self._watch = loop.call_later(left_s, self._end_if_silent)
        elif not looked:
            # The event loop may have been blocked: let it read pending data first.
            self._watch = loop.call_soon(partial(self._end_if_silent, looked=True))
        elif self._writer is not None:
            self._was_silent = True
            self._writer.transport.abort()

    @property
    def is_usable(self) -> bool:
        """Whether the connection appears to be open."""
        writer, reader = self._writer, self._reader
        return not (writer is None or writer.is_closing() or reader is None or reader.at_eof())

    def close(self) -> None:
        """Close the connection. The next request dials again."""
        if self._writer is not None:
            self._writer.transport.abort()
        self._reader = self._writer = None

    async def _send(
        self, method: str, path: str, headers: HeaderList, body: bytes | AsyncIterator[bytes]
    ) -> None:
        writer = await self._connected()
        is_buffered = isinstance(body, bytes)
        length = ("Content-Length", str(len(body))) if isinstance(body, bytes) else _CHUNKED
        target = f"{self._parts.path.rstrip('/')}{path}"
        fields = [("Host", self._parts.netloc), ("User-Agent", "Go-http-client/1.1"), *headers]
        if not is_buffered or body or method != "GET":
            fields.append(length)
        head = h11.Request(method=method, target=target, headers=fields)
        data = self._machine.send(head) or b""
        if isinstance(body, bytes):
            data += self._machine.send(h11.Data(data=body)) or b"" if body else b""
            writer.write(data + (self._machine.send(h11.EndOfMessage()) or b""))
        else:
            writer.write(data)
            async for chunk in body:
                parts = self._machine.send_with_data_passthrough(h11.Data(data=chunk))
                writer.writelines(parts or ())
                async with asyncio.timeout(self._io_timeout_s):
                    await writer.drain()
            writer.write(self._machine.send(h11.EndOfMessage()) or b"")
        if writer.transport.get_write_buffer_size():  # else the timer would cost more than the rest
            async with asyncio.timeout(self._io_timeout_s):
                await writer.drain()

    async def _connected(self, unacknowledged_s: float = 0) -> asyncio.StreamWriter:
        """Dial if needed. `unacknowledged_s` is TCP_USER_TIMEOUT; 0 is the system's default."""
        if self.is_usable:
            assert self._writer is not None
            return self._writer
        self.close()
        if self._problem:
            raise PeerHttpError(f"{self.url}: {self._problem}")
        session = None
        if self._parts.scheme in {"https", "unixs"}:
            if self._tls is None:
                raise PeerHttpError(f"{self.url}: this member has no certificates for https")
            session = self._tls().session("localhost" if self._socket_path else self._host)
        sock, reader = await self._dial(unacknowledged_s), _Reader(READ_BYTES)
        connect = partial(open_transport, sock)
        async with asyncio.timeout(HANDSHAKE_S_MAX):
            self._reader, self._writer = reader, await open_stream(connect, session, reader)
        self._machine = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
        return self._writer

    async def _dial(self, unacknowledged_s: float) -> socket.socket:
        if self._socket_path:
            return dial_unix(self._socket_path)
        async with asyncio.timeout(self._dial_timeout_s):
            sock = await dial_tcp(self._host, self._parts.port or 0, self._local_address)
        for option in KEEP_ALIVE:
            sock.setsockopt(*option)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * unacknowledged_s))
        return sock

    async def _head(self) -> PeerResponse:
        event = await self._event(self._response_timeout_s)
        while isinstance(event, h11.InformationalResponse):
            event = await self._event(self._response_timeout_s)
        if not isinstance(event, h11.Response):
            raise PeerHttpError(f"{self.url}: no response")
        headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
        return PeerResponse(event.status_code, headers)

    async def _chunks(self) -> AsyncIterator[bytes]:
        while True:
            event = await self._event(self._io_timeout_s)
            if isinstance(event, h11.Data):
                yield bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                return
            else:
                raise PeerHttpError(f"{self.url}: the response is truncated")

    async def _event(self, timeout_s: float) -> h11.Event | type[h11.PAUSED]:
        while True:
            event = self._machine.next_event()
            if event is not h11.NEED_DATA:
                return event  # type: ignore[return-value]
            assert self._reader is not None
            async with asyncio.timeout(timeout_s):
                data = await self._reader.read(READ_BYTES)
            if not data and self._machine.their_state is h11.SEND_RESPONSE:
                raise EOFError("EOF")  # Go's text; h11's is unreadable
            self._machine.receive_data(data)

    def _translate_error(self, error: BaseException) -> None:
        """Raise a connection failure as PeerHttpError. Return if it is another error."""
        if isinstance(error, OSError | h11.ProtocolError | EOFError | ValueError):
            drop_tracebacks(error)  # the reader keeps the error, whose frames refer to the reader
            raise PeerHttpError(f"{self.url}: {_reason(error)}") from error


def _reason(error: Exception) -> str:
    """Word an error as Go does: operators search for `connection reset by peer`."""
    if isinstance(error, TimeoutError):
        return "i/o timeout"
    number = error.errno if isinstance(error, OSError) else None
    return os.strerror(number).lower() if number else str(error)  # the event loop's text may differ


def _split(url: str) -> tuple[SplitResult, str]:
    """Split a URL. Also returns why it cannot be dialed, or "".

    Members may have URLs that Go parses and Python does not.
    """
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError as error:
        return SplitResult("", "", "", "", ""), str(error)
    return parts, ""


_CHUNKED: Final = ("Transfer-Encoding", "chunked")
