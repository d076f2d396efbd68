"""A file that is written while its bytes come in.

A slow disk holds whoever writes, so a thread does it, in order. The bytes are kept until the disk
has them; at `UNWRITTEN_BYTES_MAX` their sender is to wait.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from asyncio import get_running_loop
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

UNWRITTEN_BYTES_MAX: Final = 4 * 1024 * 1024


class IncomingFile:
    """A file that is written while its bytes come in.

    Args:
        folder: where it is made, under a name of its own that begins with `prefix`.
        on_written: called on the thread when the disk has taken some, or refused.
    """

    def __init__(self, folder: str, prefix: str, on_written: Callable[[], object]) -> None:
        self._fd, self.path = tempfile.mkstemp(dir=folder, prefix=prefix)
        self._on_written = on_written
        # Only this thread uses the file, so it is never closed while it is written.
        self._thread = ThreadPoolExecutor(1, "snapshot")
        self.size_bytes = 0
        self._written_bytes = 0
        self._is_open = True
        self.error: OSError | None = None
        """Why the disk has refused; nothing more is written then."""

    @property
    def has_room(self) -> bool:
        return self.size_bytes - self._written_bytes < UNWRITTEN_BYTES_MAX

    def write(self, data: bytes) -> None:
        """Take some bytes. Does not wait."""
        self.size_bytes += len(data)
        self._thread.submit(self._write, data)

    async def close(self) -> None:
        """Return when everything is on the disk.

        Raises:
            OSError: it is not.
        """
        await get_running_loop().run_in_executor(self._thread, self._sync)
        self._end()

    def discard(self) -> None:
        """Remove the file, if it is still there."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.path)
        self._end()

    def _end(self) -> None:
        if self._is_open:
            self._is_open = False
            self._thread.submit(os.close, self._fd)
            self._thread.shutdown(wait=False)

    # On the thread.

    def _write(self, data: bytes) -> None:
        try:
            rest = memoryview(data)
            while rest and self.error is None:
                rest = rest[os.write(self._fd, rest) :]
        except OSError as error:
            self.error = error
        self._written_bytes += len(data)
        self._on_written()

    def _sync(self) -> None:
        if self.error is not None:
            raise self.error
        os.fsync(self._fd)
