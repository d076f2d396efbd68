"""A member's clocks. Durations are monotonic; wall time is only for IDs and timestamps."""

from __future__ import annotations

import time

monotonic_s = time.monotonic
monotonic_ns = time.monotonic_ns
cpu_s = time.process_time


def since_boot_s() -> float:
    """Return a monotonic time that keeps counting during suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def unix_ms() -> int:
    """Return Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def let_threads_run() -> None:
    """Allow a GIL switch in a long loop of a compiled module, by running Python code."""
