"""An asyncio TLS layer for a connection whose handshake is complete.

It is a protocol to the socket and a transport to the application. The event loop's own TLS is as
fast, but cannot take over a handshake that was done on another thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    from kvorum.tls.session import Session

COMMON_NAME: Final = "common_name"
"""The `get_extra_info` key for the CN of the client certificate."""
SSL_OBJECT: Final = "ssl_object"


class TlsConnection(asyncio.Transport, asyncio.Protocol):
    """An established TLS connection.

    Args:
        session: A session that has completed its handshake.
        inner: The application protocol.
        unsent: Handshake bytes that have not been sent yet.
    """

    __slots__ = ("_error", "_inner", "_is_closing", "_socket", "_tls", "_unsent")

    def __init__(self, session: Session, inner: asyncio.Protocol, unsent: bytes = b"") -> None:
        super().__init__()
        self._tls = session
        self._unsent = unsent
        self._inner: asyncio.Protocol | None = inner
        self._is_closing = False
        self._error: OSError | None = None

    # Protocol methods

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast("asyncio.Transport", transport)
        if self._unsent:
            self._socket.write(self._unsent)
        assert self._inner is not None
        self._inner.connection_made(self)
        self.data_received(b"")  # data that arrived together with the handshake

    def data_received(self, data: bytes) -> None:
        try:
            plaintext, is_over = self._tls.decrypt(data)
        except OSError as error:
            self._fail(error)
            return
        inner = self._inner
        assert inner is not None
        if plaintext:
            inner.data_received(plaintext)
        if is_over and not inner.eof_received():
            self.close()

    def eof_received(self) -> bool:
        return self._inner is not None and bool(self._inner.eof_received())

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closing = True
        inner, self._inner = self._inner, None  # break the reference cycle
        if inner is not None:
            inner.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        if self._inner is not None:
            self._inner.resume_writing()

    def _fail(self, error: OSError) -> None:
        # In TLS 1.3 a client learns only here that its certificate was rejected.
        self._error = OSError(*error.args)  # without the traceback, which would form a cycle
        self.abort()

    # Transport methods

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing or not data:
            return
        try:
            records = self._tls.encrypt(data)
        except OSError as error:
            self._fail(error)
            return
        self._socket.write(records)

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def close(self) -> None:
        if self._is_closing:
            return
        self._is_closing = True
        if not self._socket.is_closing():
            self._socket.write(self._tls.close())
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
            return self._tls.holder.common_name
        if name == SSL_OBJECT:
            return self._tls
        return self._socket.get_extra_info(name, default)


def remote_address(transport: asyncio.BaseTransport) -> str:
    """Return the client's `host:port`, or "" on a Unix socket."""
    return address_text(transport.get_extra_info("peername"))


def unmapped(peer: Any) -> Any:
    """Convert an IPv4-mapped peer address (`::ffff:10.0.0.1`) to plain IPv4."""
    if isinstance(peer, tuple) and peer[0].startswith("::ffff:") and "." in peer[0]:
        return peer[0].removeprefix("::ffff:"), peer[1]
    return peer


def address_text(peer: Any) -> str:
    """Format a socket address as Go does."""
    if not isinstance(peer, tuple):
        return ""
    host, port = unmapped(peer)[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
