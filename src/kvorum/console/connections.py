"""Accepts the console's connections, and drops those that are idle or too many.

uvicorn has no timeout until its first response, and sees no connection before its TLS handshake.
"""

import asyncio
import socket
from contextlib import suppress
from typing import Final

from uvicorn import Config
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from kvorum.runtime.clock import monotonic_s

CONNECTIONS_MAX: Final = 256
"""Beyond it, a new connection replaces the one that has been idle longest."""
IDLE_S_MAX: Final = 10.0
"""The time for a handshake and a request, and for reading a response that fills the buffers."""
RETRY_S: Final = 0.1


class _Connection(H11Protocol):
    """An HTTP connection, from the moment of `accept`."""

    def __init__(self, config: Config, state: ServerState, accepted: socket.socket) -> None:
        super().__init__(config, state, app_state={})
        self.accepted = accepted
        self.active_s = monotonic_s()

    def on_response_complete(self) -> None:
        self.active_s = monotonic_s()
        super().on_response_complete()

    def is_serving(self) -> bool:
        """Return whether the next step is ours, not the client's."""
        cycle = self.cycle
        return bool(cycle) and not (
            cycle.response_complete or cycle.more_body or self.flow.write_paused
        )

    def drop(self) -> None:
        with suppress(OSError):
            self.accepted.shutdown(socket.SHUT_RDWR)


class Connections:
    """The open connections of one listening socket."""

    def __init__(self, config: Config, state: ServerState) -> None:
        self._config, self._state = config, state
        self._open: list[_Connection] = []
        self._opening: set[asyncio.Task[None]] = set()

    async def accept_from(self, listening: socket.socket) -> None:
        """Accept connections until cancelled."""
        loop = asyncio.get_running_loop()
        listening.setblocking(False)
        try:
            while True:
                try:
                    self._admit((await loop.sock_accept(listening))[0])
                except OSError:  # out of file descriptors, or the client has left
                    await asyncio.sleep(RETRY_S)
                await asyncio.sleep(0)  # `sock_accept` does not yield while clients are waiting
        finally:
            for task in self._opening:
                task.cancel()

    def drop_idle(self) -> None:
        """Drop the connections that have kept us waiting too long. Call it periodically."""
        now_s = monotonic_s()
        for connection in self._open:
            if connection.is_serving():
                connection.active_s = now_s
            elif now_s - connection.active_s > IDLE_S_MAX:
                connection.drop()
        self._open = [connection for connection in self._open if connection.accepted.fileno() >= 0]

    def _admit(self, accepted: socket.socket) -> None:
        if len(self._open) >= CONNECTIONS_MAX:
            self.drop_idle()
        if len(self._open) >= CONNECTIONS_MAX:
            idlest = min(self._open, key=lambda connection: connection.active_s)
            self._open.remove(idlest)
            idlest.drop()
        connection = _Connection(self._config, self._state, accepted)
        self._open.append(connection)
        task = asyncio.create_task(self._connect(connection))
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)

    async def _connect(self, connection: _Connection) -> None:
        loop, accepted = asyncio.get_running_loop(), connection.accepted
        try:
            await loop.connect_accepted_socket(lambda: connection, accepted, ssl=self._config.ssl)
        except OSError:  # a failed handshake
            accepted.close()
