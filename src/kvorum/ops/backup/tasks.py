"""Small tools for the tasks of the backup service."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

T = TypeVar("T")

RETRY_S: Final = 0.25
RETRY_S_MAX: Final = 15.0


class Backoff:
    """Pauses between attempts, which double up to `delay_s_max`."""

    def __init__(self, delay_s_max: float = RETRY_S_MAX) -> None:
        self._delay_s_max = delay_s_max
        self._delay_s = RETRY_S

    def reset(self) -> None:
        self._delay_s = RETRY_S

    async def wait(self) -> None:
        await asyncio.sleep(self._delay_s)
        self._delay_s = min(2 * self._delay_s, self._delay_s_max)


async def first_of(*work: Coroutine[Any, Any, T]) -> T:
    """Return or raise what the first to end does; the others are cancelled and awaited."""
    tasks = [asyncio.create_task(one) for one in work]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
