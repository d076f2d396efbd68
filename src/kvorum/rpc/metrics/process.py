"""Process metrics from `/proc/self`; values that the OS does not provide are omitted.

etcd's dashboards query the `go_*` names; `families` describes their meaning here.
"""

import asyncio
import gc
import os
import resource
import sys
import threading
import time
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from kvorum.logs.line_queue import count_dropped_lines
from kvorum.runtime.clock import unix_ms
from kvorum.server.interfaces.metrics import Labelled, Summary, Value, Values

_PROC: Final = Path("/proc/self")
_STARTED_UNIX_S: Final = unix_ms() / 1000
_PAUSES_KEPT: Final = 256
_QUANTILES: Final = (0.0, 0.25, 0.5, 0.75, 1.0)
_UNLIMITED: Final = 2.0**64
"""The value that Go's client reports for an unlimited resource."""


class GcPauses:
    """Garbage collection pauses since `start`."""

    def __init__(self) -> None:
        self._recent: deque[float] = deque(maxlen=_PAUSES_KEPT)
        self._start_s = 0.0
        self.sum_s = 0.0
        self.count = 0
        self.last_unix_s = 0.0

    def start(self) -> None:
        if self._note not in gc.callbacks:
            gc.callbacks.append(self._note)

    def stop(self) -> None:
        if self._note in gc.callbacks:
            gc.callbacks.remove(self._note)

    def _note(self, phase: str, _info: Mapping[str, Any]) -> None:
        if phase == "start":
            self._start_s = time.perf_counter()
            return
        pause_s = time.perf_counter() - self._start_s
        self._recent.append(pause_s)
        self.sum_s += pause_s
        self.count += 1
        self.last_unix_s = unix_ms() / 1000

    def summary(self) -> Summary:
        """Return quantiles of the recent pauses, with the sum and count of all."""
        ordered = sorted(self._recent)
        last = len(ordered) - 1
        quantiles = tuple((q, ordered[round(q * last)] if ordered else 0.0) for q in _QUANTILES)
        return Summary(quantiles, self.sum_s, self.count)


def process_values(pauses: GcPauses) -> Values:
    """Collect `families.PROCESS` and `families.INTERPRETER`, in about 100 µs."""
    times = os.times()
    fds_open, fds_max = open_descriptors(), descriptor_limit()
    space_max = resource.getrlimit(resource.RLIMIT_AS)[0]
    values: dict[str, Value | Labelled] = {
        "process_cpu_seconds_total": times.user + times.system,
        "process_max_fds": fds_max,
        "os_fd_limit": fds_max,
        "process_start_time_seconds": start_unix_s(),
        "process_virtual_memory_max_bytes": (
            _UNLIMITED if space_max == resource.RLIM_INFINITY else space_max
        ),
        "kvorum_log_lines_dropped_total": {
            (output,): count for output, count in count_dropped_lines().items()
        },
        "go_gc_duration_seconds": pauses.summary(),
        "go_goroutines": tasks_and_threads(),
        "go_info": {(f"python{sys.version.split()[0]}",): 1},
        "go_memstats_gc_cpu_fraction": pauses.sum_s / max(unix_ms() / 1000 - start_unix_s(), 1e-9),
        "go_memstats_heap_objects": sys.getallocatedblocks(),
        "go_memstats_last_gc_time_seconds": pauses.last_unix_s,
    }
    if fds_open is not None:
        values |= {"process_open_fds": fds_open, "os_fd_used": fds_open}
    return values | memory_values()


def memory_values() -> dict[str, float]:
    """Return the memory and thread metrics, or nothing without `/proc`."""
    status = _status()
    return {name: status[field] for name, field in _FROM_STATUS.items() if field in status}


_FROM_STATUS: Final = {
    "process_resident_memory_bytes": "VmRSS",
    "process_virtual_memory_bytes": "VmSize",
    "go_threads": "Threads",
    "go_memstats_alloc_bytes": "RssAnon",
    "go_memstats_heap_alloc_bytes": "RssAnon",
    "go_memstats_heap_inuse_bytes": "RssAnon",
    "go_memstats_heap_sys_bytes": "VmData",
    "go_memstats_stack_inuse_bytes": "VmStk",
    "go_memstats_stack_sys_bytes": "VmStk",
    "go_memstats_sys_bytes": "VmData",
}


def _status() -> dict[str, int]:
    """Parse the numbers in `/proc/self/status`, with sizes in bytes."""
    try:
        text = (_PROC / "status").read_text()
    except OSError:
        return {}
    values = {}
    for line in text.splitlines():
        name, _, rest = line.partition(":")
        columns = rest.split()
        if columns and columns[0].isdigit():
            values[name] = int(columns[0]) * (1024 if columns[-1] == "kB" else 1)
    return values


def start_unix_s() -> float:
    """Return the process's start time or, without `/proc`, the time of Kvorum's import."""
    try:
        # Field 22, `starttime`; the list begins with field 3, after the name. Source: proc(5).
        ticks = int((_PROC / "stat").read_text().rpartition(")")[2].split()[19])
        booted = next(
            int(line.split()[1])
            for line in Path("/proc/stat").read_text().splitlines()
            if line.startswith("btime")
        )
    except OSError, StopIteration:
        return _STARTED_UNIX_S
    return booted + ticks / os.sysconf("SC_CLK_TCK")


def open_descriptors() -> int | None:
    """Return the number of open file descriptors, or None without `/proc`."""
    try:
        return len(os.listdir(_PROC / "fd")) - 1  # minus the one that lists the directory
    except OSError:
        return None


def descriptor_limit() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]  # the soft limit


def tasks_and_threads() -> int:
    """Count threads and the running loop's tasks: the equivalent of goroutines."""
    try:
        tasks = len(asyncio.all_tasks())
    except RuntimeError:
        tasks = 0
    return tasks + threading.active_count()
