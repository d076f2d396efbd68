"""A connection pool for the peer API.

A follower forwards every lease renewal to the leader, and dialing would dominate that cost.
"""

from __future__ import annotations

import asyncio
from typing import Final

from kvorum.peer.http import HeaderList, PeerConnection, PeerHttpError, PeerResponse
from kvorum.peer.options import PeerOptions
from kvorum.peer.pipeline import connection_to

IDLE_MAX: Final = 32
"""The most idle connections kept."""
IDLE_S: Final = 30.0
"""The approximate idle timeout: leaders change, and members close unused connections."""


class ConnectionPool:
    """Reuses connections to peers. Concurrent ones are unlimited; few are kept idle."""

    def __init__(self, options: PeerOptions, *, io_timeout_s: float) -> None:
        self._options = options
        self._io_timeout_s = io_timeout_s
        self._idle: list[tuple[PeerConnection, float]] = []
        """With the time of last use, most recent last."""
        self._sweeping: asyncio.TimerHandle | None = None
        self._is_open = True

    async def request(
        self, url: str, method: str, path: str, headers: HeaderList, body: bytes
    ) -> PeerResponse:
        """Send an idempotent request.

        If the peer has just closed a pooled connection, the request is retried on a new one.

        Raises:
            PeerHttpError
        """
        kept = self._take(url)
        if kept is not None:
            try:
                return await self._request(kept, method, path, headers, body)
            except PeerHttpError as error:
                if isinstance(error.__cause__, TimeoutError):
                    raise
        fresh = connection_to(url, self._options, io_timeout_s=self._io_timeout_s)
        return await self._request(fresh, method, path, headers, body)

    def close(self) -> None:
        """Close all connections and stop pooling."""
        self._is_open = False
        if self._sweeping is not None:
            self._sweeping.cancel()
        for connection, _ in self._idle:
            connection.close()
        self._idle.clear()

    async def _request(
        self, connection: PeerConnection, method: str, path: str, headers: HeaderList, body: bytes
    ) -> PeerResponse:
        response = await connection.request(method, path, headers, body)
        self._keep(connection)
        return response

    def _take(self, url: str) -> PeerConnection | None:
        for position in range(len(self._idle) - 1, -1, -1):
            connection, _ = self._idle[position]
            if connection.url == url:
                del self._idle[position]
                if connection.is_usable:
                    return connection
                connection.close()
        return None

    def _keep(self, connection: PeerConnection) -> None:
        if not self._is_open or not connection.is_usable:
            connection.close()
            return
        if len(self._idle) >= IDLE_MAX:
            self._idle.pop(0)[0].close()
        loop = asyncio.get_running_loop()
        self._idle.append((connection, loop.time()))
        if self._sweeping is None:
            self._sweeping = loop.call_later(IDLE_S, self._sweep)

    def _sweep(self) -> None:
        """Close the connections that have been idle too long."""
        loop = asyncio.get_running_loop()
        while self._idle and loop.time() - self._idle[0][1] >= IDLE_S / 2:
            self._idle.pop(0)[0].close()
        self._sweeping = loop.call_later(IDLE_S, self._sweep) if self._idle else None
