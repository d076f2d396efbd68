"""A forwarded port, as `kubectl port-forward` makes one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from tests.proxy import PIECE_BYTES, Link, Proxy, _Flow


class Tunnel(Proxy):
    def __init__(self, port: int, round_trip_s: float = 0.0) -> None:
        super().__init__([port])
        self._link = Link(delay_s=(round_trip_s, round_trip_s))
        self.target = f"127.0.0.1:{self.ports[0]}"

    def lead_to(self, port: int) -> None:
        self._targets[0] = port
        self.reset_all()

    async def _sent(
        self, reader: asyncio.StreamReader, flow: _Flow
    ) -> AsyncIterator[tuple[bytes, Link]]:
        while data := await reader.read(PIECE_BYTES):
            yield data, self._link
