"""Samples the stacks of all threads."""

from __future__ import annotations

import gc
import sys
import threading
from types import FrameType
from typing import Final

_sampling: Final = threading.Lock()


def current_frames() -> dict[int, FrameType]:
    """Return `sys._current_frames()`, safely.

    In Python 3.11, a garbage collection inside that call can release the GIL while the list of
    threads is locked. The next thread that needs the list then deadlocks the process.
    """
    with _sampling:
        if was_enabled := gc.isenabled():
            gc.disable()
        try:
            return sys._current_frames()
        finally:
            if was_enabled:
                gc.enable()
