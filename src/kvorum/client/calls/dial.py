"""Opens the connection to an endpoint, through `HTTPS_PROXY` and TLS."""

import asyncio
import os
import socket
from contextlib import suppress
from ssl import SSLCertVerificationError, SSLContext
from typing import Any, Final
from urllib.parse import unquote

from kvorum.client.calls.endpoint import Endpoint, TlsUse
from kvorum.client.calls.http_proxy import open_tunnel, proxy_for
from kvorum.client.calls.status import CLOSED, describe_loss
from kvorum.client.calls.tls import ClientTls, LoadedTls, TlsOptions
from kvorum.network.dialing import closed_on_error, dial_tcp, dial_unix

DIAL_TIMED_OUT: Final = "connection timed out"
HANDSHAKE_FAILED: Final = "authentication handshake failed: "

Route = tuple[int, Any, "SSLContext | None", str]
"""An address family, a socket address, and for TLS the context and the server's name."""


class Dialer:
    """Dials with the TLS settings of one client.

    Raises:
        ConfigError: A TLS file is unusable.
    """

    def __init__(self, tls: TlsOptions | None, *, verify: bool) -> None:
        self._has_options, self._verify = tls is not None, verify
        self._tls = tls.contexts if isinstance(tls, LoadedTls) else None
        if tls is not None and self._tls is None:
            self._tls = ClientTls(tls, verify=verify)
        self._needs_go_rules: set[str] = set()  # endpoints whose certificate OpenSSL rejected

    def is_secure(self, endpoint: Endpoint) -> bool:
        use = endpoint.tls
        return use is TlsUse.ALWAYS or (use is TlsUse.IF_CONFIGURED and self._has_options)

    async def dial(self, endpoint: Endpoint, protocol: asyncio.Protocol) -> socket.socket:
        """Connect `protocol` to a verified server. Its transport owns the returned socket.

        Raises:
            OSError
        """
        pending = await self._open_verified(endpoint)
        pending.transport.set_protocol(protocol)
        protocol.connection_made(pending.transport)
        if pending.received:
            protocol.data_received(pending.received)
        return pending.sock

    def route_of(self, endpoint: Endpoint, sock: socket.socket) -> Route | None:
        """Return the route of a dialed socket, unless it needs a proxy or Go's TLS rules."""
        context = self._tls.context if self._tls and self.is_secure(endpoint) else None
        if endpoint.text in self._needs_go_rules:
            return None
        if endpoint.is_unix:
            return sock.family, _path_of(endpoint), context, endpoint.host
        with suppress(OSError):  # it has been closed
            if proxy_for(endpoint.host, _port_of(endpoint), os.environ) is None:
                return sock.family, sock.getpeername(), context, endpoint.host
        return None

    async def _open_verified(self, endpoint: Endpoint) -> _PendingProtocol:
        """Connect. If OpenSSL rejects the certificate, reconnect and verify by Go's rules."""
        sock = await _open_socket(endpoint)
        if not self.is_secure(endpoint):
            return await _open(sock, endpoint, context=None)
        with closed_on_error(sock):  # only now: loading the system's CAs is slow
            tls = self._tls = self._tls or ClientTls(TlsOptions(), verify=self._verify)
        if endpoint.text not in self._needs_go_rules:
            with suppress(SSLCertVerificationError):  # Go accepts some that OpenSSL rejects
                return await _open(sock, endpoint, tls.context)
            sock = await _open_socket(endpoint)
        with closed_on_error(sock):
            context = tls.go_context
        try:
            pending = await _open(sock, endpoint, context)
        except SSLCertVerificationError as error:
            self._needs_go_rules.discard(endpoint.text)
            raise OSError(f"{HANDSHAKE_FAILED}x509: {error.verify_message}") from None
        self._needs_go_rules.add(endpoint.text)
        return pending


class _PendingProtocol(asyncio.Protocol):
    """Holds a new transport until the server is verified."""

    transport: asyncio.Transport
    """Set only once the dial has succeeded, or a cancelled one would leave a reference cycle."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock, self.error_text, self.received = sock, "", b""

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.error_text = describe_loss(exc)


async def _open(
    sock: socket.socket, endpoint: Endpoint, context: SSLContext | None
) -> _PendingProtocol:
    """Put a connected socket on the event loop, after a TLS handshake if `context` is given."""
    loop = asyncio.get_running_loop()
    create: Any = loop.create_unix_connection if endpoint.is_unix else loop.create_connection
    pending = _PendingProtocol(sock)
    tls = {} if context is None else {"ssl": context, "server_hostname": endpoint.host}
    try:
        pending.transport, _ = await create(lambda: pending, sock=sock, **tls)
    except asyncio.CancelledError:
        if type(loop).__module__.startswith("uvloop"):
            # libuv closes the descriptor. uvloop 0.21 leaves its number in `sock`, which would
            # later close whichever file has that number then.
            sock.detach()
        raise
    except OSError as error:
        if hasattr(error, "verify_code") or context is None:  # a rejected certificate, or no TLS
            raise
        reason = describe_loss(error)
        raise OSError(HANDSHAKE_FAILED + ("EOF" if reason == CLOSED else reason)) from None
    if pending.error_text:
        raise OSError(pending.error_text)
    return pending


def _path_of(endpoint: Endpoint) -> str:
    return unquote(endpoint.address, errors="surrogateescape")


def _port_of(endpoint: Endpoint) -> int:
    return int(endpoint.address.rpartition(":")[2])


async def _open_socket(endpoint: Endpoint) -> socket.socket:
    if endpoint.is_unix:
        return dial_unix(_path_of(endpoint))
    host, port = endpoint.host, _port_of(endpoint)
    proxy = proxy_for(host, port, os.environ)
    if proxy is None:
        return await dial_tcp(host, port)
    sock = await dial_tcp(proxy.host, proxy.port)
    with closed_on_error(sock):
        await open_tunnel(sock, proxy, endpoint.address)
    return sock
