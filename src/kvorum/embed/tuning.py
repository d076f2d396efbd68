"""Process-wide interpreter settings for low request latency, in force while a member runs."""

import gc
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from kvorum.runtime.garbage import collecting_garbage, trim_heap
lazy from kvorum.embed import memory

GC_THRESHOLDS: Final = (50_000, 20, 50)
"""Rarely collect by object count: requests leave no cycles, and `garbage` watches the memory."""

SWITCH_INTERVAL_S: Final = 0.001
"""The WAL and commit threads need the GIL often and briefly.

Next to a busy event loop, a commit of 10,000 rows takes 500 to 900 ms at the default of 5 ms, and
130 to 190 ms at 1 ms.
"""

REUSED_BYTES: Final = 4 << 20
"""After freeing a block of this size, glibc keeps up to twice as much for reuse.

Otherwise it unmaps every large response, and a list spends a tenth of its time on page faults.
Source: mallopt(3), M_MMAP_THRESHOLD.
"""


class Tuning:
    """Applies the settings for the first member of the process, and undoes them after the last."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._members_count = 0
        self._undo = ExitStack()

    @contextmanager
    def applied(self, *, mlock: bool) -> Iterator[None]:
        """Keep the settings in force during the block.

        Raises:
            ConfigError: The system does not permit `mlock`.
        """
        with self._lock:
            if mlock:
                memory.lock_memory()
                self._undo.callback(memory.unlock_memory)
            if not self._members_count:
                self._apply()
            self._members_count += 1
        try:
            yield
        finally:
            with self._lock:
                self._members_count -= 1
                if not self._members_count:
                    self._undo.close()

    def _apply(self) -> None:
        # The interpreter truncates the interval to microseconds.
        self._undo.callback(sys.setswitchinterval, sys.getswitchinterval() + 0.5e-6)
        self._undo.callback(gc.set_threshold, *gc.get_threshold())
        self._undo.callback(gc.unfreeze)
        sys.setswitchinterval(SWITCH_INTERVAL_S)
        gc.set_threshold(*GC_THRESHOLDS)
        self._undo.enter_context(collecting_garbage())
        trim_heap()  # also loads `ctypes`, which could fail once the member serves
        bytes(REUSED_BYTES)  # allocated and freed at once, which raises glibc's threshold


TUNING: Final = Tuning()


@contextmanager
def loading_state() -> Iterator[None]:
    """Freeze what the block loads: it is long-lived, and scanning it would double startup time."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if was_enabled:
            gc.enable()


def free_old_state() -> None:
    """Free a stopped server, which `loading_state` has frozen, and return its memory."""
    gc.unfreeze()
    gc.collect()
    trim_heap()
