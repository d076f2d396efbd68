"""Deletes a WAL segment without stalling the WAL.

On a file system mounted with `discard`, freeing 64 MB at once delays a concurrent fsync by 45 ms.
So the name goes at once, and a short-lived thread frees the blocks in steps.
"""

import fcntl
import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.files.durable import fsync_directory
from kvorum.runtime.threads import start_or_call

STEP_BYTES: Final = 4 << 20
PAUSE_S: Final = 0.01


def dispose(path: Path) -> None:
    """Unlink `path`. Hard links to it, and processes that have it open, keep all its content."""
    if path.stat().st_size > STEP_BYTES and os.access(path, os.W_OK):
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            path.unlink()
        finally:
            start_or_call(lambda: _shrink(fd, path.parent), "wal purge")
    else:
        path.unlink()


def _shrink(fd: int, directory: Path) -> None:
    with suppress(OSError), open(fd, "r+b", buffering=0) as file:  # closing frees the rest
        fsync_directory(directory)  # or a power loss could bring back a truncated segment
        status = os.fstat(fd)
        if not status.st_nlink:
            _check_unshared(fd)
            for size in range(status.st_size - STEP_BYTES, 0, -STEP_BYTES):
                file.truncate(size)
                time.sleep(PAUSE_S)


def _check_unshared(fd: int) -> None:
    """Raise OSError if the file may be open or mapped elsewhere. Source: fcntl(2), "Leases"."""
    fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # the default, SIGIO, would end the process
    fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
