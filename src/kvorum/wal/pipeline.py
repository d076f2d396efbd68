"""Preallocates the next WAL segment in the background, so that a cut does not block."""

import os
from itertools import count
from pathlib import Path
from threading import Thread

from kvorum.files.durable import discard
from kvorum.runtime.threads import start_or_call
from kvorum.wal.segments import open_locked, reserve


class SegmentPipeline:
    """Holds one preallocated file, `0.tmp` or `1.tmp`, created by a short-lived thread.

    The WAL's writer calls `start` and `take`.
    """

    def __init__(self, directory: Path, segment_bytes: int) -> None:
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._count = 0
        self._thread: Thread | None = None
        self._ready: tuple[int, Path] | None = None

    def start(self) -> None:
        assert self._thread is None
        self._thread = start_or_call(self._prepare_quietly, "wal prepare")

    def take(self) -> tuple[int, Path]:
        """Return the preallocated file, locked and zeroed. The caller owns the descriptor.

        Raises:
            OSError: it cannot be created.
        """
        self._join()
        if self._ready is None:
            # The thread failed, perhaps on a full disk that has space again.
            self._prepare()
        assert self._ready is not None
        ready, self._ready = self._ready, None
        return ready

    def close(self) -> None:
        """Delete the preallocated file."""
        self._join()
        if self._ready is not None:
            fd, path = self._ready
            self._ready = None
            discard(path)
            os.close(fd)

    def _join(self) -> None:
        if self._thread is not None:
            self._thread.join()
            self._thread = None

    def _prepare_quietly(self) -> None:
        try:
            self._prepare()
        except OSError:
            self._ready = None  # `take` retries and raises

    def _prepare(self) -> None:
        # A leftover may belong to another user. If it cannot be deleted, take the next name.
        paths = (self._directory / f"{number}.tmp" for number in count(self._count % 2, step=2))
        path = next(path for path in paths if not os.path.lexists(path) or discard(path))
        self._count += 1
        fd = open_locked(path, create=True)
        try:
            reserve(fd, 0, self._segment_bytes)
        except BaseException:
            os.close(fd)
            discard(path)
            raise
        self._ready = fd, path
