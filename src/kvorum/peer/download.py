"""Writes a download to a file as it arrives.

A thread does the writes, so a slow disk does not block the event loop. At `UNWRITTEN_BYTES_MAX` of
buffered data the sender must wait.
"""

import contextlib
import os
import tempfile
from asyncio import get_running_loop
from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.files.durable import start_writeback
from kvorum.runtime.threads import start_serial_executor

UNWRITTEN_BYTES_MAX: Final = 4 * 1024 * 1024
WRITEBACK_BYTES: Final = 16 * 1024 * 1024


class IncomingFile:
    """A temporary file that is written in the background.

    Args:
        directory: its directory. It gets a unique name that starts with `prefix`.
        on_written: called on the thread after each completed or failed write.
    """

    def __init__(self, directory: str, prefix: str, on_written: Callable[[], object]) -> None:
        self._on_written = on_written
        # Only this thread uses the file, so it is never closed during a write.
        self._thread = start_serial_executor("snapshot")
        self._fd, self.path = tempfile.mkstemp(dir=directory, prefix=prefix)
        self.size_bytes = 0
        self._written_bytes = 0
        self._waiting: deque[bytes] = deque()
        self._is_open = True
        self.error: OSError | None = None
        """The first write error. Nothing is written after it."""

    @property
    def has_room(self) -> bool:
        return self.size_bytes - self._written_bytes < UNWRITTEN_BYTES_MAX

    def write(self, data: bytes) -> None:
        """Queue bytes for writing, without blocking."""
        self.size_bytes += len(data)
        self._waiting.append(data)
        if len(self._waiting) == 1:  # else a job is still to take them all
            self._thread.submit(self._write)

    async def flush(self) -> None:
        """Wait until all is written, or raise OSError. Whoever keeps the file fsyncs it."""
        await get_running_loop().run_in_executor(self._thread, self._raise_error)

    def discard(self) -> None:
        """Close the file, and delete it unless it was moved."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.path)
        if self._is_open:
            self._is_open = False
            # The last close frees the blocks, which takes seconds for gigabytes.
            self._thread.submit(os.close, self._fd)
            self._thread.shutdown(wait=False)

    # On the thread.

    def _write(self) -> None:
        # All at once: beside a busy event loop, each system call waits for the GIL.
        parts = []
        while self._waiting:
            parts.append(self._waiting.popleft())
        data = b"".join(parts)
        try:
            rest = memoryview(data)
            while rest and self.error is None:
                rest = rest[os.write(self._fd, rest) :]
        except OSError as error:
            self.error = error
        self._written_bytes += len(data)
        self._on_written()
        if self._written_bytes % WRITEBACK_BYTES < len(data):  # it has passed a multiple
            start_writeback(self.path)

    def _raise_error(self) -> None:
        if self.error is not None:
            raise self.error
