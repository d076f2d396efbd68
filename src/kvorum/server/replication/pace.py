"""Spaces a leader's batches while its event loop has to wait for a core.

Each batch wakes all members and their clients, which on shared cores start with cold caches. So
fewer and larger batches cost less per request. With a core of its own, a leader leaves no gap.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvorum.runtime.clock import run_queue_s

GAP_S_MAX: Final = 0.015
"""The gap of a loop that does nothing but wait for a core. It shrinks with that share of time."""
TIMER_S: Final = 0.001
"""The resolution of timers. A shorter wait is skipped."""
SAMPLE_S: Final = 0.1
"""The share is measured over at least this long."""
UNCOMMITTED_MIN: Final = 16
"""With fewer writes no gap follows: a few clients would only wait, and make no larger batch."""


class Pace:
    """Tells whether the next batch may leave, and calls `wake` once a held one may."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._wake = wake
        self._sampled_s, self._queued_s = self._loop.time(), run_queue_s()
        self._gap_s = 0.0
        self._due_s = 0.0
        """When the next batch may leave."""
        self._is_holding = False

    def admits(self, uncommitted: int) -> bool:
        """Return whether a batch may leave now. `uncommitted` counts its writes too."""
        if self._is_holding:
            return False
        now_s = self._loop.time()
        if self._due_s - now_s > TIMER_S:
            self._is_holding = True
            self._loop.call_later(self._due_s - now_s, self._release)
            return False
        self._due_s = now_s + self._next_gap_s(now_s) if uncommitted >= UNCOMMITTED_MIN else 0.0
        return True

    def _next_gap_s(self, now_s: float) -> float:
        passed_s = now_s - self._sampled_s
        if passed_s >= SAMPLE_S:
            queued_s = run_queue_s()
            share = min(max((queued_s - self._queued_s) / passed_s, 0.0), 1.0)
            self._gap_s = (self._gap_s + share * GAP_S_MAX) / 2
            self._sampled_s, self._queued_s = now_s, queued_s
        return self._gap_s

    def _release(self) -> None:
        self._is_holding, self._due_s = False, 0.0
        self._wake()
