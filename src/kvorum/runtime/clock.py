"""A member's clocks. Durations are monotonic; wall time is only for IDs and timestamps."""

import time

monotonic_s = time.monotonic
monotonic_ns = time.monotonic_ns
cpu_s = time.process_time

READ_STEP_S = 0.002
"""How long stored values are read without a pause. Each of them may have to come from the disk."""


def since_boot_s() -> float:
    """Return a monotonic time that keeps counting during suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def run_queue_s() -> float:
    """Return how long this thread has waited for a core, or 0 if the kernel does not tell.

    Source: Linux, Documentation/scheduler/sched-stats.rst.
    """
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            return int(file.read().split()[1]) / 1e9  # the second field, in nanoseconds
    except OSError:
        return 0.0


def unix_ms() -> int:
    return time.time_ns() // 1_000_000


def let_threads_run() -> None:
    """Allow a GIL switch in a long loop of a compiled module, by running Python code."""


def read_deadline_s(steps: int = 1) -> float:
    """Return when a read that starts now must give way. The call also lets threads run."""
    return monotonic_s() + steps * READ_STEP_S
