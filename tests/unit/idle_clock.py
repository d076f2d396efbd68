"""An event loop clock that load on the machine cannot advance."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest


class IdleClock:
    """Advances only when the loop has waited for a timer, and no I/O arrived meanwhile.

    Time spent computing, or waiting for a CPU, does not count. So a short timeout expires only if
    everything else on the loop is idle, and timers fire in the order of their delays.
    """

    def __init__(self, loop: Any) -> None:
        self.now_s: float = loop.time()
        self._select = loop._selector.select

    def time(self) -> float:
        return self.now_s

    def select(self, timeout_s: float | None) -> Any:
        events = self._select(timeout_s)
        if timeout_s and not events:
            self.now_s += timeout_s
        return events


@pytest.fixture
async def idle_clock() -> AsyncIterator[IdleClock]:
    """Replace the clock of the test's event loop. `kvorum.runtime.clock` is not affected."""
    loop: Any = asyncio.get_running_loop()
    clock = IdleClock(loop)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "time", clock.time)
        patch.setattr(loop._selector, "select", clock.select)
        yield clock


async def settle() -> None:
    """Let everything go on that can."""
    for _ in range(5):
        await asyncio.sleep(0)
