"""Asyncio helpers of the backup service: exponential backoff, and a race of coroutines."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

T = TypeVar("T")

RETRY_S: Final = 0.25
RETRY_S_MAX: Final = 15.0


class RetryDelay:
    """Exponential backoff: the delay doubles up to `delay_s_max`."""

    def __init__(self, delay_s_max: float = RETRY_S_MAX) -> None:
        self._delay_s_max = delay_s_max
        self._delay_s = RETRY_S

    def reset(self) -> None:
        self._delay_s = RETRY_S

    async def wait(self) -> None:
        await asyncio.sleep(self._delay_s)
        self._delay_s = min(2 * self._delay_s, self._delay_s_max)


async def race(*work: Coroutine[Any, Any, T]) -> T:
    """Return or raise the outcome of the first coroutine to finish; cancel and await the rest."""
    tasks = [asyncio.create_task(coroutine) for coroutine in work]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
