"""Accept loop with a connection limit.

A member needs file descriptors for itself: failing to open a WAL segment is fatal. So all client
listeners share one connection limit. At the limit, further clients wait in the listen backlog until
others disconnect, as with stock etcd (which applies the whole limit to each port).

The peer and metrics ports have limits of their own. There, the connections that have been idle
longest are closed to make room, since they would otherwise lock out peers and probes.

asyncio's and uvloop's own servers cannot pause accepting, hence this module.
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from operator import itemgetter
from typing import Any, Final, Protocol

from kvorum.clock import monotonic_s
from kvorum.logs.logger import Logger
from kvorum.tls.connection import TlsConnection, address_text, unmapped
from kvorum.tls.handshakes import (
    HANDSHAKE_THREADS,
    Handshake,
    Handshakes,
    Secured,
    describe_rejection,
)

BACKLOG: Final = 4096
"""Length of a port's listen backlog."""
ACCEPTS_AT_ONCE_MAX: Final = 32
"""Connections accepted per port and event loop iteration."""
HANDSHAKES_MAX: Final = 1024
"""TLS handshakes in flight, over all ports.

At the limit, the oldest is aborted if its client has stalled. Else new ones wait in the backlog.
"""
RETRY_S: Final = 1.0
"""Pause after `accept` fails (out of file descriptors or memory)."""
WARNING_S: Final = 60.0
"""Minimum interval between warnings: at the limit, every disconnect admits another client."""
GRACE_S: Final = 0.1
"""A connection is evicted only after this long, so that a new one can send its request."""


class Evictable(Protocol):
    """An open connection."""

    def idle_s(self) -> float:
        """Return how long it has waited for its client; 0 while a request is being served."""
        ...

    def abort(self) -> None: ...


class Acceptor:
    """Accepts connections on one or more ports.

    Args:
        connections_max: limit on open connections, over all ports.
        evicts_idle: at the limit, close idle connections in favor of waiting ones.
    """

    def __init__(
        self, log: Logger, connections_max: float = math.inf, *, evicts_idle: bool = False
    ) -> None:
        self.connections: Iterable[Evictable] = ()
        """The candidates for eviction. Set by the listener."""
        self._evicts_idle = evicts_idle
        self._retry: asyncio.TimerHandle | None = None
        self._connections_max = connections_max
        self._log = log
        self._ports: dict[socket.socket, tuple[Callable[[], asyncio.Protocol], Secured | None]] = {}
        self._opening: set[asyncio.Task[None]] = set()
        self._handshakes: dict[Handshake, socket.socket] = {}
        """Handshakes in flight and their listening sockets, oldest first."""
        self._threads: deque[Handshakes] = deque()
        """Used round-robin; the first is next."""
        self._open = 0
        self._is_paused = False
        self._warned_s = -math.inf

    def start(
        self,
        port: socket.socket,
        make_protocol: Callable[[], asyncio.Protocol],
        secured: Secured | None = None,
    ) -> None:
        """Start accepting on a listening socket.

        Each protocol must call `opened` when its connection is made, and `closed` when it is lost.

        Args:
            port: the listening socket.
            make_protocol: protocol factory, called for each connection.
            secured: TLS settings, or None for plaintext.
        """
        self._ports[port] = make_protocol, secured
        if secured is not None and not self._threads:
            self._threads.extend(Handshakes() for _ in range(HANDSHAKE_THREADS))
        if not self._is_paused:
            asyncio.get_running_loop().add_reader(port, self._accept, port)

    async def stop(self, port: socket.socket) -> None:
        """Stop accepting on `port`, close it, and wait until accepted sockets have a protocol."""
        if self._ports.pop(port, None) is not None:
            asyncio.get_running_loop().remove_reader(port)
        port.close()
        if self._opening:
            await asyncio.wait(self._opening)
        for handshake, came_to in tuple(self._handshakes.items()):
            if came_to is port:
                handshake.give_up()
        if not any(secured for _, secured in self._ports.values()):
            threads, self._threads = self._threads, deque()
            await asyncio.gather(*(thread.stop() for thread in threads))

    def opened(self) -> None:
        self._open += 1

    def closed(self) -> None:
        self._open -= 1
        if self._is_paused:
            self._resume()

    def _accept(self, port: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        used = self._open + len(self._opening) + len(self._handshakes)
        free_slots = self._connections_max - used
        if free_slots <= 0 and self._evicts_idle:
            self._pause("peer or metrics connection limit reached; idle connections are closed")
            self._retry = loop.call_later(GRACE_S / 4, self._resume)
            self._evict_idle()
            return
        if self._ports[port][1] is not None:
            free_slots = min(free_slots, HANDSHAKES_MAX - len(self._handshakes))
        if free_slots <= 0 and self._handshakes:
            oldest = next(iter(self._handshakes))
            if oldest.idle_s() < GRACE_S:
                self._wait_for_handshakes(port)
                return
            self._abort_handshake(oldest)
            free_slots = 1
        if free_slots <= 0:
            self._pause("client connection limit reached; new connections are queued")
            return
        for _ in range(int(min(free_slots, ACCEPTS_AT_ONCE_MAX))):
            try:
                accepted, address = port.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                self._pause("failed to accept a connection; retrying", error)
                self._retry = loop.call_later(RETRY_S, self._resume)
                return
            accepted.setblocking(False)
            make_protocol, secured = self._ports[port]
            if secured is None:
                self._open_with(self._connect(accepted, make_protocol))
            else:
                self._begin_handshake(
                    Handshake(accepted, unmapped(address), secured, self._end_handshake), port
                )

    def _evict_idle(self) -> None:
        """Close the longest idle connections: up to a quarter of all, to make the scan rare."""
        candidates = [(connection.idle_s(), connection.abort) for connection in self.connections]
        for handshake in self._handshakes:
            candidates.append((handshake.idle_s(), partial(self._abort_handshake, handshake)))
        candidates.sort(key=itemgetter(0), reverse=True)
        for idle_s, abort in candidates[: len(candidates) // 4 + 1]:
            if idle_s >= GRACE_S:
                abort()

    def _open_with(self, work: Coroutine[Any, Any, None]) -> None:
        opening = asyncio.get_running_loop().create_task(work)
        self._opening.add(opening)
        opening.add_done_callback(self._on_opened)

    async def _connect(
        self, accepted: socket.socket, make_protocol: Callable[[], asyncio.Protocol]
    ) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(make_protocol, accepted)
        except OSError:  # the client has already disconnected
            accepted.close()

    # Handshakes.

    def _begin_handshake(self, handshake: Handshake, port: socket.socket) -> None:
        self._handshakes[handshake] = port
        self._threads[0].begin(handshake)
        self._threads.rotate()

    def _end_handshake(self, handshake: Handshake) -> None:
        port = self._handshakes.pop(handshake, None)
        known = self._ports.get(port) if port is not None else None
        if known is None or isinstance(handshake.error, ConnectionError):
            handshake.client.close()  # aborted by either side
        elif handshake.error is not None:
            self._reject(handshake, handshake.error)
        else:
            self._open_with(self._connect(handshake.client, _with_tls(handshake, known[0])))
        if self._is_paused:
            self._resume()

    def _reject(self, handshake: Handshake, error: Exception) -> None:
        handshake.client.close()
        where = address_text(handshake.address)
        self._log.warn(
            handshake.secured.refusal, remote_addr=where, error=describe_rejection(error)
        )

    def _wait_for_handshakes(self, port: socket.socket) -> None:
        """Pause one port, until a handshake ends or the oldest may have stalled."""
        loop = asyncio.get_running_loop()
        loop.remove_reader(port)
        self._is_paused = True
        if self._retry is not None:
            self._retry.cancel()
        self._retry = loop.call_later(GRACE_S / 4, self._resume)

    def _abort_handshake(self, handshake: Handshake) -> None:
        del self._handshakes[handshake]
        handshake.give_up()

    def _on_opened(self, opening: asyncio.Task[None]) -> None:
        self._opening.discard(opening)
        if self._is_paused:
            self._resume()

    def _pause(self, reason: str, error: OSError | None = None) -> None:
        self._is_paused = True
        loop = asyncio.get_running_loop()
        for port in self._ports:
            loop.remove_reader(port)
        now_s = monotonic_s()
        if now_s - self._warned_s >= WARNING_S:
            self._warned_s = now_s
            fields = {} if error is None else {"error": error}
            self._log.warn(reason, connections=self._open, **fields)

    def _resume(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
        self._is_paused = False
        loop = asyncio.get_running_loop()
        for port in self._ports:
            loop.add_reader(port, self._accept, port)


def _with_tls(
    handshake: Handshake, make_protocol: Callable[[], asyncio.Protocol]
) -> Callable[[], asyncio.Protocol]:
    session, unsent = handshake.tls, handshake.unsent
    if session is None:
        return make_protocol
    return lambda: TlsConnection(session, make_protocol(), unsent)


__all__ = ["BACKLOG", "Acceptor"]
