"""Opens the socket to an endpoint: name resolution, `HTTPS_PROXY` and TLS.

Failures are `OSError`s with the text that Go's net package would give, which etcdctl prints.

Source: RFC 8305 (Happy Eyeballs).
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import unquote

from kvorum.client.calls.endpoint import Endpoint, TlsUse
from kvorum.client.calls.http_proxy import open_tunnel, proxy_for
from kvorum.client.calls.status import CLOSED, describe_loss, go_text
from kvorum.client.calls.tls import ClientTls, TlsOptions

if TYPE_CHECKING:
    from ssl import SSLContext

DIAL_TIMED_OUT: Final = "connection timed out"
HANDSHAKE_FAILED: Final = "authentication handshake failed: "
STAGGER_S: Final = 0.25
"""The head start of each address of a host name over the next."""

Route = tuple[int, Any, "SSLContext | None", str]
"""An address family, a socket address, and for TLS the context and the server's name."""


class Dialer:
    """Dials with the TLS settings of one client.

    Raises:
        ConfigError: A TLS file is unusable.
    """

    def __init__(self, tls: TlsOptions | None, *, verify: bool) -> None:
        self._has_options, self._verify = tls is not None, verify
        self._tls = None if tls is None else ClientTls(tls, verify=verify)
        self._needs_go_rules: set[str] = set()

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
        sock = await _open_socket(endpoint)
        if not self.is_secure(endpoint):
            return await _open(sock, endpoint, None)
        from ssl import SSLCertVerificationError  # noqa: PLC0415 - only TLS needs it

        with _closed_on_error(sock):  # only now: loading the system's CAs is slow
            tls = self._tls = self._tls or ClientTls(TlsOptions(), verify=self._verify)
        if endpoint.text not in self._needs_go_rules:
            with suppress(SSLCertVerificationError):  # Go accepts some that OpenSSL rejects
                return await _open(sock, endpoint, tls.context)
            sock = await _open_socket(endpoint)
        with _closed_on_error(sock):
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

    def __init__(self, sock: socket.socket) -> None:
        self.sock, self.error_text, self.received = sock, "", b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.error_text = describe_loss(exc)


async def _open(
    sock: socket.socket, endpoint: Endpoint, context: SSLContext | None
) -> _PendingProtocol:
    loop = asyncio.get_running_loop()
    create: Any = loop.create_unix_connection if endpoint.is_unix else loop.create_connection
    pending = _PendingProtocol(sock)
    tls = {} if context is None else {"ssl": context, "server_hostname": endpoint.host}
    try:
        await create(lambda: pending, sock=sock, **tls)
    except OSError as error:
        if hasattr(error, "verify_code") or context is None:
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
        if not hasattr(socket, "AF_UNIX"):
            raise OSError(f"dial unix {endpoint.address}: this system has no Unix sockets")
        return await _connect(socket.AF_UNIX, _path_of(endpoint))
    host, port = endpoint.host, _port_of(endpoint)
    proxy = proxy_for(host, port, os.environ)
    if proxy is None:
        return await _connect_to_any(host, port)
    sock = await _connect_to_any(proxy.host, proxy.port)
    with _closed_on_error(sock):
        await open_tunnel(sock, proxy, endpoint.address)
    return sock


async def _connect_to_any(host: str, port: int) -> socket.socket:
    """Try all addresses of a host, staggered, and return the first that connects."""
    addresses = await _resolve(host, port)
    if len(addresses) == 1:
        return await _connect(*addresses[0])
    attempts: list[asyncio.Task[socket.socket]] = []
    winner = None
    try:
        while True:
            if addresses:
                attempts.append(asyncio.create_task(_connect(*addresses.pop(0))))
            if running := [task for task in attempts if not task.done()]:
                stagger_s = STAGGER_S if addresses else None
                await asyncio.wait(running, timeout=stagger_s, return_when=asyncio.FIRST_COMPLETED)
            winner = next((task for task in attempts if _has_connected(task)), None)
            if winner or not (addresses or running):
                return (winner or attempts[0]).result()  # like Go, report the first failure
    finally:
        for task in attempts:
            if task is not winner and not task.cancel() and _has_connected(task):
                task.result().close()


def _has_connected(task: asyncio.Task[socket.socket]) -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


async def _resolve(host: str, port: int) -> list[tuple[int, Any]]:
    name = host.encode()  # a str would load the IDNA codec
    try:
        entries = socket.getaddrinfo(name, port, 0, socket.SOCK_STREAM, 0, socket.AI_NUMERICHOST)
    except OSError:
        try:
            entries = await _look_up(name, port)
        except OSError:
            raise OSError(f"dial tcp: lookup {host}: no such host") from None
    return list(dict.fromkeys((entry[0], entry[4]) for entry in entries))


async def _look_up(name: bytes, port: int) -> list[Any]:
    """Resolve a name in a new thread. The default executor may be busy, or shut down."""
    found: Future[list[Any]] = Future()
    found.set_running_or_notify_cancel()

    def look_up() -> None:
        try:
            found.set_result(socket.getaddrinfo(name, port, type=socket.SOCK_STREAM))
        except Exception as error:
            found.set_exception(error)

    if not sys.is_finalizing():  # then a thread would never run
        with suppress(RuntimeError):  # no thread can be started
            threading.Thread(target=look_up, name="kvorum-resolver", daemon=True).start()
            return await asyncio.wrap_future(found)
    return socket.getaddrinfo(name, port, type=socket.SOCK_STREAM)


async def _connect(family: int, address: Any) -> socket.socket:
    try:
        sock = socket.socket(family)
        with _closed_on_error(sock):
            sock.setblocking(False)
            if isinstance(address, str):
                sock.connect(address)  # never waits; a full backlog fails, as in Go
            else:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                await asyncio.get_running_loop().sock_connect(sock, address)
    except OSError as error:
        if isinstance(address, str):
            target = f"unix {address}"
        else:
            host, port = address[:2]
            target = f"tcp [{host}]:{port}" if ":" in host else f"tcp {host}:{port}"
        raise OSError(f"dial {target}: connect: {go_text(error)}") from None
    return sock


@contextmanager
def _closed_on_error(sock: socket.socket) -> Iterator[None]:
    try:
        yield
    except BaseException:
        sock.close()
        raise
