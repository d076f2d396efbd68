"""Waits for conditions that have no event, with one timer for all waiters.

A task that sleeps in a loop costs tens of microseconds each time that it wakes, so a few thousand
waiting requests would saturate the event loop. Here each costs one call of its condition.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

POLL_INTERVAL_S: Final = 0.05


class Poller:
    """Checks conditions every `POLL_INTERVAL_S`, the oldest first. They must not raise."""

    def __init__(self) -> None:
        self._conditions: dict[asyncio.Timeout, Callable[[], bool]] = {}
        self._is_scheduled = False

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Return after the next poll at which `condition` holds."""
        with suppress(TimeoutError):
            await self.cancel_when(condition, asyncio.get_running_loop().create_future())

    async def cancel_when[T](self, condition: Callable[[], bool], work: Awaitable[T]) -> T:
        """Await `work`, as `asyncio.wait_for` does, with a condition in place of the timeout.

        Raises:
            TimeoutError: the condition held first.
        """
        async with asyncio.timeout(None) as timeout:
            self._conditions[timeout] = condition
            self._schedule()
            try:
                return await work
            finally:
                self._conditions.pop(timeout, None)
                del timeout, work  # an error's traceback would lead through them to the error

    def _schedule(self) -> None:
        if self._conditions and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll)

    def _poll(self) -> None:
        self._is_scheduled = False
        now_s = asyncio.get_running_loop().time()
        for timeout in [timeout for timeout, condition in self._conditions.items() if condition()]:
            del self._conditions[timeout]
            timeout.reschedule(now_s)
        self._schedule()
