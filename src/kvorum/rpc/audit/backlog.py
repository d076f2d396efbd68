"""Audit records of long transactions, which would block the event loop if formatted there."""

import asyncio
from collections.abc import Callable
from typing import Final

from kvorum.runtime.threads import start_serial_executor

RECORDS_MAX: Final = 4
"""Each pending record holds a parsed request, of up to 100 MB."""


class Backlog:
    """Formats records on a thread, and passes them to `write` on the event loop.

    Dropping a record would let a client hide its writes. So `add` takes any number, and the caller
    applies backpressure: no long transaction starts while the backlog `is_full`.
    """

    def __init__(self, write: Callable[[str], None]) -> None:
        self._write = write
        self._thread = start_serial_executor("kvorum-audit-format")
        self._pending: set[asyncio.Future[str]] = set()

    @property
    def is_full(self) -> bool:
        return len(self._pending) >= RECORDS_MAX

    def add(self, make: Callable[[], str]) -> None:
        """Queue a function that returns a line, or "" for none."""
        future = asyncio.get_running_loop().run_in_executor(self._thread, make)
        self._pending.add(future)
        future.add_done_callback(self._made)

    async def wait_room(self) -> None:
        while self.is_full:
            await asyncio.wait(self._pending, return_when=asyncio.FIRST_COMPLETED)

    async def close(self) -> None:
        """Finish the pending records."""
        while self._pending:
            await asyncio.wait(self._pending)
        self._thread.shutdown(wait=False)

    def _made(self, future: asyncio.Future[str]) -> None:
        self._pending.discard(future)
        if line := future.result():
            self._write(line)
