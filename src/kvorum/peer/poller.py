"""Keeps the connection of a request that repeats every few seconds, such as a probe.

With mTLS, a handshake for each would take a third of an idle cluster's CPU time.
"""

import asyncio
from typing import Final, NamedTuple

from kvorum.peer.http import PeerConnection, PeerHttpError, PeerResponse
from kvorum.peer.options import PeerOptions
from kvorum.peer.pipeline import connection_to
from kvorum.peer.pool import PeerRequest, exchange
from kvorum.runtime.clock import monotonic_s

MAX_CONNECTION_AGE_S: Final = 60.0
"""Only a dial notices that new connections fail, as with an expired certificate."""


class TimedResponse(NamedTuple):
    """A response, and how long it took without any dial."""

    response: PeerResponse
    round_trip_s: float


class _Idle(NamedTuple):
    connection: PeerConnection
    expires_s: float
    timer: asyncio.TimerHandle


class Poller:
    """Sends requests that are safe to repeat, and keeps one idle connection for each URL."""

    def __init__(self, options: PeerOptions, io_timeout_s: float) -> None:
        self._options = options
        self._io_timeout_s = io_timeout_s
        self._idle: dict[str, _Idle] = {}
        self._is_closed = False

    async def request(self, url: str, request: PeerRequest) -> TimedResponse:
        """Send a request, and dial at once if the kept connection turns out to be closed.

        A request that fails, times out or is cancelled has its connection closed by `exchange`.

        Raises:
            PeerHttpError
        """
        if (idle := self._idle.pop(url, None)) is not None:
            idle.timer.cancel()
            try:
                if idle.connection.is_usable:
                    return await self._send(idle.connection, idle.expires_s, request)
            except PeerHttpError as error:
                if isinstance(error.__cause__, TimeoutError):  # a retry would double the wait
                    raise
            idle.connection.close()
        connection = connection_to(url, self._options, io_timeout_s=self._io_timeout_s)
        try:
            await connection.connect()
        except BaseException:
            connection.close()
            raise
        return await self._send(connection, monotonic_s() + MAX_CONNECTION_AGE_S, request)

    def close(self) -> None:
        """Close the idle connections, and keep no more."""
        self._is_closed = True
        for url in tuple(self._idle):
            self._close_idle(url)

    async def _send(
        self, connection: PeerConnection, expires_s: float, request: PeerRequest
    ) -> TimedResponse:
        """Run the exchange, and keep the connection until `expires_s` if its URL has none."""
        sent_s = monotonic_s()
        response = await exchange(connection, request, self._io_timeout_s)
        url, now_s = connection.url, monotonic_s()
        if self._is_closed or url in self._idle or now_s >= expires_s:
            connection.close()
        else:
            timer = asyncio.get_running_loop().call_later(expires_s - now_s, self._close_idle, url)
            self._idle[url] = _Idle(connection, expires_s, timer)
        return TimedResponse(response, now_s - sent_s)

    def _close_idle(self, url: str) -> None:
        idle = self._idle.pop(url)
        idle.timer.cancel()
        idle.connection.close()
