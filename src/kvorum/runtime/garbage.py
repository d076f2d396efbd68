"""Runs Python's cyclic garbage collector by memory and by time.

Python starts a collection by the number of new objects, so a few unreachable ones can hold any
number of bytes for ever. Requests leave no reference cycles; this limits the harm of one that does.
"""

import gc
import mmap
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from threading import Event, Thread
from time import monotonic, thread_time
from typing import Final
lazy import ctypes

POLL_INTERVAL_S: Final = 0.25
GROWTH_FACTOR: Final = 1.5
"""A collection is due when anonymous memory has grown by this factor since the last one."""
MIN_INTERVAL_S: Final = 10.0
INTERVAL_PER_PAUSE: Final = 1000
"""Without growth, collections take at most 0.1% of the time, which does not show in a p99."""
MAX_TIMED_PAUSE_S: Final = 0.05
"""After a longer collection, only growth starts the next: it is not worth a recurring stall."""
M_MMAP_THRESHOLD: Final = -3
MMAP_THRESHOLD_BYTES: Final = 128 << 10
"""glibc's initial value. Source: mallopt(3)."""


@contextmanager
def collecting_garbage() -> Iterator[None]:
    """Run full collections from a thread during the block, while the collector is enabled."""
    with ExitStack() as stack:
        statm = None
        with suppress(OSError):  # without /proc, only time counts
            statm = os.open("/proc/self/statm", os.O_RDONLY)
            stack.callback(os.close, statm)
        stopped = Event()
        arguments = stopped, statm, _anonymous_bytes(statm)
        thread = Thread(target=_run, args=arguments, name="garbage-collector", daemon=True)
        with suppress(RuntimeError):  # a command must work where no thread can be started
            thread.start()
            stack.callback(thread.join)
            stack.callback(stopped.set)
        yield


def _run(stopped: Event, statm: int | None, live_bytes: int) -> None:
    due_s = monotonic() + MIN_INTERVAL_S
    while not stopped.wait(POLL_INTERVAL_S):
        has_grown = _anonymous_bytes(statm) > GROWTH_FACTOR * live_bytes
        if not gc.isenabled() or not (has_grown or monotonic() >= due_s):
            continue
        start_s = thread_time()
        gc.collect()
        is_long = statm is not None and thread_time() - start_s > MAX_TIMED_PAUSE_S
        trim_heap()
        interval_s = max(MIN_INTERVAL_S, INTERVAL_PER_PAUSE * (thread_time() - start_s))
        due_s = inf if is_long else monotonic() + interval_s
        live_bytes = _anonymous_bytes(statm)


def _anonymous_bytes(statm: int | None) -> int:
    """Return the resident memory that no file backs. Source: proc_pid_statm(5)."""
    if statm is None:
        return 0
    os.lseek(statm, 0, os.SEEK_SET)
    _, resident, shared, *_ = os.read(statm, 256).split()
    return (int(resident) - int(shared)) * mmap.PAGESIZE


def trim_heap() -> None:
    """Return freed memory to the kernel. Else it would count as live, and raise each next limit."""
    with suppress(ImportError, OSError, AttributeError):  # it needs libffi and glibc
        ctypes.pythonapi.malloc_trim(ctypes.c_size_t(0))


def unmap_large_blocks() -> None:
    """Make the process return each large block to the kernel as soon as it is freed.

    By default glibc raises its threshold to the largest block that was freed. Such blocks then stay
    at the top of each thread's arena, where `trim_heap` does not reach. Setting it ends that.
    """
    with suppress(ImportError, OSError, AttributeError):  # it needs libffi and glibc
        ctypes.pythonapi.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
