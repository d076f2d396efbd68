"""One budget for the waits that a client makes on its own account.

Those are the waits for the release of a lock, the revocation of a lease and the update of a
registration. Each goes on in the background if its caller stops waiting. With a timeout for each,
a program that ends in an outage would wait once for everything that it has open. A *stop* is a
call of `Election.stop`, which an exit usually follows.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from time import monotonic
from typing import Final

SILENT_S_MIN: Final = 5.0
"""How long the waits may take between two responses, unless a request's timeout is longer."""
STOPPED_S_MAX: Final = 2.5
"""How long the waits may take after a stop. A read passes over a hung member in that time."""
TOTAL_S: Final = 4.5
"""How long the waits and `close` may take together."""
CLOSE_S_MIN: Final = 1.0
"""What `close` always has for the revocations, since nothing goes on after it."""
GRACE_PERIOD_S: Final = 30.0
"""A program that runs for longer after a stop is not exiting. Source: Kubernetes' default."""
CHECK_INTERVAL_S: Final = 0.1
"""A wait polls, because a stop may come from a signal handler."""


class Patience:
    """Counts the time in which at least one wait is in progress, and ends the waits at a limit.

    A response restarts the count. After a stop, a second count runs through responses too, because
    each hung member may cost a wait of its own.
    """

    def __init__(self, request_timeout_s: float | None) -> None:
        self._silent_s_max = max(SILENT_S_MIN, request_timeout_s or 0)
        self._since_response_s = self._since_stop_s = 0.0
        self._counted_until_s = 0.0
        self._stopped_at_s: float | None = None

    def on_stop(self) -> None:
        """Note that the program may be exiting. Any thread or signal handler may call this."""
        self._stopped_at_s = monotonic()

    def on_response(self) -> None:
        """Note that a quorum has served a request."""
        self._since_response_s = 0.0
        if self._stopped_at_s is not None and monotonic() > self._stopped_at_s + GRACE_PERIOD_S:
            self.reset()

    def reset(self) -> None:
        """Note that the cluster works, and that the program goes on."""
        self._stopped_at_s = None
        self._since_response_s = self._since_stop_s = 0.0

    @property
    def close_s(self) -> float:
        """How long `close` may wait: what the earlier waits have left."""
        waited_s = max(self._since_response_s, self._since_stop_s)
        return max(CLOSE_S_MIN, TOTAL_S - waited_s)

    @property
    def left_s(self) -> float:
        """What is left of the budget. It is negative if waits have ended late."""
        left_s = self._silent_s_max - self._since_response_s
        if self._stopped_at_s is None:
            return left_s
        return min(left_s, STOPPED_S_MAX - self._since_stop_s)

    @asynccontextmanager
    async def limit(self) -> AsyncIterator[None]:
        """Cancel the block, without an error, once the budget is spent."""
        loop, timeout, began_s = asyncio.get_running_loop(), asyncio.timeout(None), monotonic()
        timer: asyncio.Handle

        def check() -> None:
            nonlocal timer
            self._count(began_s)
            if (left_s := self.left_s) > 0:
                timer = loop.call_later(min(left_s, CHECK_INTERVAL_S), check)
            else:
                timeout.reschedule(0)

        try:
            async with timeout:
                timer = loop.call_soon(check)
                try:
                    yield
                finally:
                    timer.cancel()
                    self._count(began_s)
        except TimeoutError:
            if not timeout.expired():
                raise  # a request's own timeout

    def _count(self, began_s: float) -> None:
        """Add the time of a wait that no other wait has counted."""
        now_s = monotonic()
        waited_s, self._counted_until_s = now_s - max(began_s, self._counted_until_s), now_s
        self._since_response_s += waited_s
        if self._stopped_at_s is not None:
            self._since_stop_s += waited_s
