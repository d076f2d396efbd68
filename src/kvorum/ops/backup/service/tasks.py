"""The backup service's exponential backoff."""

import asyncio
from typing import Final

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
