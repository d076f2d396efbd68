"""`etcd gateway`: a layer 4 proxy that forwards connections to members, round-robin.

It does not inspect the bytes, so TLS passes through. A member that cannot be dialed is deactivated
and retried after `--retry-delay`, or sooner if no active member accepts a connection.

Source: etcd server/proxy/tcpproxy (log lines); observed on 3.5.1.
"""

import asyncio
import socket
from collections.abc import Sequence
from typing import Final, cast

from kvorum.cluster.urls import join_host_port
from kvorum.logs.logger import Logger
from kvorum.network.dialing import dial_tcp, open_transport
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import SOCKET_OPTIONS
from kvorum.runtime.shutdown import run_to_completion

DIAL_S_MAX: Final = 5.0
WRITE_BUFFER_BYTES_MAX: Final = 256 * 1024
"""The write buffer limit. Above it, the proxy stops reading from the other side."""


class Remote:
    """An upstream address.

    Those with the lowest priority value are used round-robin; the others are fallbacks.
    """

    __slots__ = ("host", "is_active", "port", "priority")

    def __init__(self, host: str, port: int, priority: int = 0) -> None:
        self.host, self.port, self.priority = host, port, priority
        self.is_active = True

    @property
    def address(self) -> str:
        return join_host_port(self.host, self.port)


class Gateway:
    """The TCP proxy.

    Args:
        retry_delay_s: How long a failed remote stays inactive.
        log: Receives activations and deactivations.
        acceptor: Accepts on `listener` and enforces the connection limit.
    """

    def __init__(
        self,
        listener: socket.socket,
        remotes: Sequence[Remote],
        retry_delay_s: float,
        log: Logger,
        acceptor: Acceptor,
    ) -> None:
        assert remotes
        self._listener = listener
        self._remotes = remotes
        self._retry_delay_s = retry_delay_s
        self._log = log
        self.acceptor = acceptor
        self._rotation = -1
        self._retrying: asyncio.Task[None] | None = None
        self.ends: set[ProxyConnection] = set()
        """The open client connections."""

    def start(self) -> None:
        self.acceptor.start(self._listener, lambda: ProxyConnection(self))
        self._log.info(
            "ready to proxy client requests", endpoints=[one.address for one in self._remotes]
        )

    async def stop(self) -> None:
        """Stop accepting, and abort all connections."""
        if self._retrying is not None:
            self._retrying.cancel()
        await run_to_completion(self._stop_serving())

    async def _stop_serving(self) -> None:
        await self.acceptor.stop(self._listener)
        for end in tuple(self.ends):
            end.transport.abort()

    async def dial(self, near: ProxyConnection) -> bool:
        """Connect `near`, a client's side, to the next reachable member. False if there is none."""
        for remote in self._in_turn():
            try:
                await open_transport(await _dial(remote), lambda: ProxyConnection(None, near))
            except OSError as error:
                self._deactivate(remote, error)
            else:
                self._activate(remote)
                return True
        return False

    def _in_turn(self) -> list[Remote]:
        """Return all remotes in dial order: round-robin first, inactive ones last."""
        self._rotation += 1
        ranked = sorted(self._remotes, key=lambda one: (not one.is_active, one.priority))
        best = [one for one in ranked if one.is_active and one.priority == ranked[0].priority]
        first = self._rotation % len(best) if best else 0
        return best[first:] + best[:first] + ranked[len(best) :]

    def _activate(self, remote: Remote) -> None:
        if not remote.is_active:
            remote.is_active = True
            self._log.info("activated", address=remote.address)

    def _deactivate(self, remote: Remote, error: OSError) -> None:
        if not remote.is_active:
            return
        remote.is_active = False
        self._log.warn(
            "deactivated endpoint",
            address=remote.address,
            interval=self._retry_delay_s,
            error=str(error),
        )
        if self._retrying is None or self._retrying.done():
            self._retrying = asyncio.create_task(self._retry(), name="kvorum-gateway-retry")

    async def _retry(self) -> None:
        """Probe the inactive remotes until all are active."""
        while any(not one.is_active for one in self._remotes):
            await asyncio.sleep(self._retry_delay_s)
            inactive = [remote for remote in self._remotes if not remote.is_active]
            await asyncio.gather(*map(self._probe, inactive))

    async def _probe(self, remote: Remote) -> None:
        try:
            (await _dial(remote)).close()
        except OSError as error:
            self._log.warn(
                "failed to activate endpoint (stay inactive for another interval)",
                address=remote.address,
                interval=self._retry_delay_s,
                error=str(error),
            )
        else:
            self._activate(remote)


async def _dial(remote: Remote) -> socket.socket:
    try:
        async with asyncio.timeout(DIAL_S_MAX):
            return await dial_tcp(remote.host, remote.port)
    except TimeoutError:
        raise OSError(f"dial tcp {remote.address}: i/o timeout") from None


class ProxyConnection(asyncio.Protocol):
    """One side of a proxied connection: the client's or the member's.

    Args:
        gateway: For the client's side, the gateway that dials the member.
        near: For the member's side, the client's side.
    """

    __slots__ = ("_dialling", "_early", "_gateway", "_is_ended", "_is_lost", "_other", "transport")

    def __init__(self, gateway: Gateway | None, near: ProxyConnection | None = None) -> None:
        self._gateway = gateway
        self._other = near
        self._early = b""
        """Data received before the member is connected. Reading is paused meanwhile."""
        self._is_ended = False
        """Whether this side has sent EOF."""
        self._is_lost = False
        self._dialling: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        self.transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES_MAX)
        for option, value in SOCKET_OPTIONS:
            transport.get_extra_info("socket").setsockopt(*option, value)
        if self._gateway is not None:
            self._gateway.acceptor.opened()
            self._gateway.ends.add(self)
            self._dialling = asyncio.create_task(self._dial(), name="kvorum-gateway-dial")
        elif self._other is not None:
            self._other.linked(self)

    async def _dial(self) -> None:
        assert self._gateway is not None
        if not await self._gateway.dial(self):
            self.transport.abort()

    def linked(self, other: ProxyConnection) -> None:
        """Attach the member's side."""
        if self._is_lost:  # the client has just disconnected
            other.transport.abort()
            return
        self._other = other
        other.transport.write(self._early)
        self._early = b""
        if self._is_ended:
            other.transport.write_eof()
        self.transport.resume_reading()

    def data_received(self, data: bytes) -> None:
        if self._other is None:
            self._early += data
            self.transport.pause_reading()
        else:
            self._other.transport.write(data)

    def eof_received(self) -> bool:
        self._is_ended = True
        if self._other is None:
            return True  # stay open: `linked` passes the EOF on
        if not self._other._is_ended:
            self._other.transport.write_eof()
            return True  # half-close: the other side may still send
        return False

    def pause_writing(self) -> None:
        if self._other is not None:
            self._other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self._other is not None:
            self._other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = True
        if self._gateway is not None:
            self._gateway.acceptor.closed()
            self._gateway.ends.discard(self)
        if self._dialling is not None:
            self._dialling.cancel()
        other, self._other = self._other, None
        if other is not None:
            other.transport.close()
