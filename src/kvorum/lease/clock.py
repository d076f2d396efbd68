"""The clock of lease expiry. It pauses while the member is stalled.

A leader with a blocked event loop keeps its leadership (`server/replication/heartbeat_thread.py`),
but cannot read renewals. If that time counted, it would revoke leases that were renewed in time.
"""

from collections.abc import Callable
from typing import Final, final

STEP_S_MAX: Final = 1.0
"""The most that counts between two readings. A leader reads the clock every 0.5 s, and clients
renew the shortest lease (2 s) with 1.3 s to spare."""


@final
class LeaseClock:
    """Returns the seconds of `clock`, less those of stalls."""

    __slots__ = ("_clock", "_read_s", "_stalled_s")

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._read_s = clock()
        self._stalled_s = 0.0

    def __call__(self) -> float:
        now_s = self._clock()
        if now_s - self._read_s > STEP_S_MAX:
            self._stalled_s += now_s - self._read_s - STEP_S_MAX
        self._read_s = now_s
        return now_s - self._stalled_s
