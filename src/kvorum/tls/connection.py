"""TLS on a connection whose handshake is over.

To the socket this is a protocol, to what speaks inside it is a transport. The event loop's own TLS
is as quick, and cannot begin behind a handshake that was done elsewhere.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from kvorum.tls.handshakes import Handshake

RECORD_BYTES_MAX: Final = 16 * 1024
COMMON_NAME: Final = "common_name"
"""Asked of any transport with `get_extra_info`: who the client is, by its certificate."""
SSL_OBJECT: Final = "ssl_object"


class TlsConnection(asyncio.Transport, asyncio.Protocol):
    """One connection.

    Args:
        handshake: a client that may stay, and speaks TLS.
        make_protocol: makes what speaks to the client.
    """

    __slots__ = (
        "_common_name",
        "_incoming",
        "_inner",
        "_is_closing",
        "_outgoing",
        "_socket",
        "_tls",
        "_unsent",
    )

    def __init__(self, handshake: Handshake, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        super().__init__()
        assert handshake.tls is not None
        self._tls = handshake.tls
        self._incoming, self._outgoing = handshake.incoming, handshake.outgoing
        self._unsent = handshake.unsent
        self._common_name = handshake.holder.common_name
        self._inner: asyncio.Protocol | None = make_protocol()
        self._is_closing = False

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast("asyncio.Transport", transport)
        if self._unsent:
            self._socket.write(self._unsent)
        assert self._inner is not None
        self._inner.connection_made(self)
        if self._incoming.pending:  # it came right behind the handshake
            self._read()

    def data_received(self, data: bytes) -> None:
        self._incoming.write(data)
        self._read()

    def eof_received(self) -> bool:
        return self._inner is not None and bool(self._inner.eof_received())

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closing = True
        inner, self._inner = self._inner, None  # they know each other, and would stay in memory
        if inner is not None:
            inner.connection_lost(exc)

    def pause_writing(self) -> None:
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        if self._inner is not None:
            self._inner.resume_writing()

    # What comes, and what goes.

    def _read(self) -> None:
        """Pass on what has arrived, in one piece."""
        incoming, read = self._incoming, self._tls.read
        pieces = []
        is_over = False
        try:
            while data := read(RECORD_BYTES_MAX):
                pieces.append(data)
                if not incoming.pending:
                    break
            else:
                is_over = True
        except ssl.SSLWantReadError:
            self._flush()  # the rest of a record is on its way, or it was none for us
        except ssl.SSLError:
            self.abort()
            return
        inner = self._inner
        assert inner is not None
        if pieces:
            inner.data_received(pieces[0] if len(pieces) == 1 else b"".join(pieces))
        if is_over and not inner.eof_received():
            self.close()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._socket.write(self._outgoing.read())

    # What the protocol inside calls.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing or not data:
            return
        try:
            self._tls.write(data)
        except ssl.SSLError:
            self.abort()
            return
        self._socket.write(self._outgoing.read())

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def close(self) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        with contextlib.suppress(ssl.SSLError):  # the client's farewell is not waited for
            self._tls.unwrap()
        self._flush()
        self._socket.close()

    def abort(self) -> None:
        self._is_closing = True
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._is_closing or self._socket.is_closing()

    def can_write_eof(self) -> bool:
        return False

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == COMMON_NAME:
            return self._common_name
        if name == SSL_OBJECT:
            return self._tls
        return self._socket.get_extra_info(name, default)


def remote_address(transport: asyncio.BaseTransport) -> str:
    """The client's `host:port`; empty on a Unix socket."""
    return address_text(transport.get_extra_info("peername"))


def unmapped(peer: Any) -> Any:
    """An address of a socket; a dual-stack one shows an IPv4 client as `::ffff:10.0.0.1`."""
    if isinstance(peer, tuple) and peer[0].startswith("::ffff:") and "." in peer[0]:
        return peer[0].removeprefix("::ffff:"), peer[1]
    return peer


def address_text(peer: Any) -> str:
    """An address of a socket, as Go shows it."""
    if not isinstance(peer, tuple):
        return ""
    host, port = unmapped(peer)[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
