"""The clocks of a member. Durations are monotonic; wall time is only for ids and the log."""

from __future__ import annotations

import time

monotonic_s = time.monotonic
monotonic_ns = time.monotonic_ns


def since_boot_s() -> float:
    """Monotonic like `monotonic_s`, and goes on while the machine is asleep."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def unix_ms() -> int:
    """Milliseconds since 1970, UTC."""
    return time.time_ns() // 1_000_000


def let_threads_run() -> None:
    """For long loops of compiled modules: threads take turns only where Python code is run."""
