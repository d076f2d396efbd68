"""Bounds the time that one iteration of the event loop spends on new requests.

An iteration reads whatever has arrived during the one before. If it also handled all of that, then
above the member's capacity each iteration would be longer than the last. A forwarded lease renewal
takes about ten iterations, so it would miss its TTL, although it costs next to nothing.

Once the time is used up, a connection keeps the rest of its input and stops reading, so TCP slows
its client down and nothing is rejected. In the next iterations such connections take turns.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

INTAKE_S: Final = 0.02
SLICE_BYTES: Final = 8 * 1024
"""The input of one turn: about 150 requests at most."""
FREE_BYTES: Final = 64
"""A read this small, such as a renewal, is handled at once: pausing a socket costs as much."""


class Intake:
    """The time that a listener's connections share in each iteration."""

    def __init__(self) -> None:
        self.has_time = True
        self._spent_s = 0.0
        self._is_scheduled = False
        self._waiting: deque[Callable[[], bool]] = deque()

    def charge(self, took_s: float) -> None:
        self._spent_s += took_s
        # The sum spans iterations until here, so that a lone request schedules no callback.
        if self._spent_s >= INTAKE_S / 4:
            self.has_time = self._spent_s < INTAKE_S
            self._schedule()

    def add(self, take_turn: Callable[[], bool]) -> None:
        """Call `take_turn` in later iterations, until it returns False. It charges its time."""
        self._waiting.append(take_turn)
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._next_iteration)

    def _next_iteration(self) -> None:
        self._is_scheduled, self._spent_s, self.has_time = False, 0.0, True
        if self._waiting:
            self._schedule()  # even if a turn raises
        while self._waiting and self.has_time:
            take_turn = self._waiting.popleft()
            if take_turn():
                self._waiting.append(take_turn)
