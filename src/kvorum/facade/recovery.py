"""`Recovery`: the pauses and warnings between the attempts of a registration or a candidate."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Final

from kvorum.client.calls.retry import WARN_INTERVAL_S
from kvorum.facade.resource import log

FIRST_PAUSE_S: Final = 0.1
PAUSE_S_MAX: Final = 5.0


class Recovery:
    """Exponential backoff with jitter, because all programs lose their leases in the same outage.

    Args:
        action: What follows a pause. It begins each warning.
        pause_s_max: The longest pause, if it is not `PAUSE_S_MAX`.
    """

    def __init__(self, action: str, pause_s_max: float | None = None) -> None:
        self._action, self._pause_s_max = action, pause_s_max or PAUSE_S_MAX
        self._pause_s = FIRST_PAUSE_S
        self._problem, self._logged_s = "", 0.0

    @contextmanager
    def working(self) -> Iterator[None]:
        """Enclose the time after a successful attempt. Only a lasting success resets the pause."""
        self._problem, began_s = "", monotonic()
        try:
            yield
        finally:
            if monotonic() - began_s >= PAUSE_S_MAX:
                self._pause_s = FIRST_PAUSE_S

    async def pause(self, problem: str) -> None:
        """Log `problem`, unless it has just been logged, and wait."""
        if problem != self._problem or monotonic() >= self._logged_s + WARN_INTERVAL_S:
            self._logged_s = monotonic()
            log.warning("%s: %s", self._action, problem)
        pause_s = random.uniform(self._pause_s / 2, self._pause_s)
        self._problem, self._pause_s = problem, min(2 * self._pause_s, self._pause_s_max)
        await asyncio.sleep(pause_s)
