"""Ends the open connections whose certificate a CRL has come to list.

A handshake checks the CRL once, and a watch or a Raft stream then lasts for months. So one task
for each TLS context polls the file while that context has connections. It keeps no state between
polls, and therefore also finds a connection whose handshake straddled the change of the file.

Only a valid CRL closes anything. An expiry or a removed CA does not: clients that have not reloaded
their files live on such connections, and could not open another.
"""

import asyncio
from contextlib import suppress
from typing import Final

from kvorum.runtime.threads import start_call
from kvorum.tls.serials import Revoked, Serials
lazy from kvorum.logs.logger import Logger
lazy from kvorum.tls.reload import Reloaded

POLL_INTERVAL_S: Final = 2.0
CLOSES_AT_ONCE_MAX: Final = 32
"""Per event loop iteration. Thousands of clients may share one certificate."""


class RevocationMonitor:
    """The open connections that one CRL applies to. Used only on the event loop."""

    def __init__(self, crl: Reloaded[Revoked], log: Logger) -> None:
        self._crl = crl
        self._log = log
        self._connections: dict[int, dict[asyncio.WriteTransport, Serials]] = {}
        """By the serial number of each certificate in the remote side's chain."""
        self._polling: asyncio.Task[None] | None = None

    def add(self, connection: asyncio.WriteTransport, serials: Serials) -> None:
        for serial in serials.numbers():
            self._connections.setdefault(serial, {})[connection] = serials
        if self._connections and self._polling is None:
            self._polling = asyncio.create_task(self._poll())

    def remove(self, connection: asyncio.WriteTransport, serials: Serials) -> None:
        for serial in serials.numbers():
            del self._connections[serial][connection]
            if not self._connections[serial]:
                del self._connections[serial]
        if not self._connections and self._polling is not None:
            self._polling.cancel()
            self._polling = None

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            with suppress(OSError):  # too many calls are running: try again
                reading = start_call(self._crl.valid)
                if revoked := await asyncio.wrap_future(reading):
                    await self._close(revoked)

    async def _close(self, revoked: Revoked) -> None:
        count = 0
        for serial in self._connections.keys() & revoked.keys():
            connections = [
                connection
                for connection, serials in self._connections.get(serial, {}).items()
                if serials.find_revoked(revoked) == serial
            ]
            if not all(connection.is_closing() for connection in connections):
                self._log.warn(
                    "closing the connections of a revoked certificate",
                    serial=f"{serial:x}",
                    connections=len(connections),
                    crl_file=self._crl.paths[0],
                )
            while connections:
                connections.pop().abort()  # `close` would still send what is buffered
                count += 1
                if count % CLOSES_AT_ONCE_MAX == 0:
                    await asyncio.sleep(0)
