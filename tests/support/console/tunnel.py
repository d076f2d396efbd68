"""A forwarded port, as `kubectl port-forward` makes one."""

import asyncio
from collections.abc import AsyncIterator, Callable

from tests.support.proxy import PIECE_BYTES, Link, Proxy, _Flow


class Tunnel(Proxy):
    def __init__(self, port: int, round_trip_s: float = 0.0) -> None:
        super().__init__([port])
        self._link = Link(delay_s=(round_trip_s, round_trip_s))
        self.is_down = False
        self._is_due: Callable[[], bool] | None = None
        self._stays_down = False
        self._breaks_count = 0
        self.target = f"127.0.0.1:{self.ports[0]}"

    def lead_to(self, port: int) -> None:
        self._targets[0] = port
        self.reset_all()

    def lose_reply(self, is_due: Callable[[], bool], *, stays_down: bool) -> None:
        """Break all connections in place of the first reply that finds `is_due` true."""
        self._is_due, self._stays_down = is_due, stays_down

    async def _serve(
        self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        if not self.is_down:
            await super()._serve(target, reader, writer)

    async def _answered(
        self, reader: asyncio.StreamReader, flow: _Flow
    ) -> AsyncIterator[tuple[bytes, Link]]:
        breaks_count = self._breaks_count
        while data := await reader.read(PIECE_BYTES):
            if self._is_due and self._is_due():
                self._is_due, self.is_down = None, self._stays_down
                self._breaks_count += 1
                for task in self._tasks:
                    task.cancel()
            if breaks_count != self._breaks_count:  # a cancelled connection runs on for a moment
                return
            yield data, flow.back

    async def _sent(
        self, reader: asyncio.StreamReader, flow: _Flow
    ) -> AsyncIterator[tuple[bytes, Link]]:
        while data := await reader.read(PIECE_BYTES):
            yield data, self._link
