"""Deadlines of unary calls, enforced by one periodic sweep.

A timer per call would cost 1.8 µs; adding and removing a call here costs 0.1 µs. Clients enforce
their own deadlines and cancel. Ours only release a call's resources and respond to clients that do
not, so expiring one sweep late is harmless.
"""

import asyncio
from typing import Final, Protocol

from kvorum.runtime.clock import monotonic_s

SWEEP_S: Final = 0.05
"""Interval between sweeps, while any call has a deadline."""
SWEEP_S_PER_CALL: Final = 0.00005
SWEEP_S_MAX: Final = 1.0
"""A sweep visits every call, so the interval grows when thousands wait, and CPU time is scarce."""


class Expiring(Protocol):
    """A call that has a deadline."""

    def expired(self) -> None:
        """Handle the expired deadline. Called once, unless the call was discarded first."""
        ...


class Deadlines:
    """Tracks the deadlines of all unary calls with one timer."""

    __slots__ = ("_deadlines_s", "_running", "discard")

    def __init__(self) -> None:
        self._deadlines_s: dict[Expiring, float] = {}
        self._running = False
        self.discard = self._deadlines_s.pop
        """`discard(call, None)` removes a call if it is present."""

    def __len__(self) -> int:
        return len(self._deadlines_s)

    def add(self, call: Expiring, deadline_s: float) -> None:
        """Expire `call` at `deadline_s` on the monotonic clock."""
        self._deadlines_s[call] = deadline_s
        if not self._running:
            self._running = True
            asyncio.get_running_loop().call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        now_s = monotonic_s()
        expired = [call for call, end_s in self._deadlines_s.items() if end_s <= now_s]
        for call in expired:
            if self._deadlines_s.pop(call, None) is not None:
                call.expired()
        self._running = bool(self._deadlines_s)
        if self._running:
            interval_s = min(max(SWEEP_S, len(self._deadlines_s) * SWEEP_S_PER_CALL), SWEEP_S_MAX)
            asyncio.get_running_loop().call_later(interval_s, self._sweep)
