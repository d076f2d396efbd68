"""The client side of a TLS handshake, on the event loop."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, cast

from kvorum.tls.connection import TlsConnection
lazy from kvorum.tls.session import Session

Connect = Callable[[Callable[[], asyncio.Protocol]], Awaitable[tuple[asyncio.Transport, Any]]]
"""Connects a protocol, given its factory: `network.dialing.open_transport` with its socket."""


class _Handshake(asyncio.Protocol):
    """Runs the handshake, then hands the transport to a `TlsConnection`."""

    def __init__(self, session: Session, inner: asyncio.Protocol) -> None:
        self._session = session
        self._inner = inner
        self._socket: asyncio.Transport | None = None
        self.outcome: asyncio.Future[TlsConnection | OSError] = asyncio.Future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast("asyncio.Transport", transport)
        self.data_received(b"")  # sends the ClientHello

    def data_received(self, data: bytes) -> None:
        if self._socket is None or self.outcome.done():
            return
        try:
            is_over = self._session.handshake(data)
        except OSError as error:
            self.outcome.set_result(OSError(*error.args))  # its traceback would be a cycle
            return
        finally:
            self._socket.write(self._session.take_output())
        if is_over:
            connection = TlsConnection(self._session, self._inner)
            self._socket.set_protocol(connection)
            connection.connection_made(self._socket)
            self.outcome.set_result(connection)

    def connection_lost(self, exc: Exception | None) -> None:
        self._socket = None  # it refers to this protocol
        if not self.outcome.done():
            self.outcome.set_result(exc if isinstance(exc, OSError) else OSError("EOF"))


async def open_stream(
    connect: Connect, session: Session | None, reader: asyncio.StreamReader
) -> asyncio.StreamWriter:
    """Connect `reader`, through TLS if there is a `session`, and return its writer.

    Raises:
        OSError
    """
    loop, protocol = asyncio.get_running_loop(), asyncio.StreamReaderProtocol(reader)
    if session is None:
        return asyncio.StreamWriter((await connect(lambda: protocol))[0], protocol, reader, loop)
    handshake = _Handshake(session, protocol)
    transport, _ = await connect(lambda: handshake)
    try:
        outcome = await handshake.outcome
    except BaseException:
        transport.abort()
        raise
    if isinstance(outcome, OSError):
        transport.close()  # after the alert
        raise OSError(*outcome.args)
    return asyncio.StreamWriter(outcome, protocol, reader, loop)
