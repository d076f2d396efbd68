"""The storage side of online defragmentation: a copy that catches up and replaces the file.

Another process copies one snapshot of the file, plus the rows appended meanwhile. This module then
makes the copy equal to the live file:

- Changes are tracked from before that snapshot. Rows appended to the bucket `key` are found after
  the copy's last row; every other change (leases, users, …) is tracked by its key.
- Each round replays the tracked keys and appended rows with their current values. Changes during a
  round are tracked for the next.
- The last round runs while commits are paused and writes accumulate in memory.

The copy is then fsynced and renamed over the file (`install`), and the backend switches to it.

`open_copy`, `write`, `flush`, `install` and `close` may block, and are meant for an awaited thread.
Everything else runs on the backend's owner thread.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Lock
from typing import Final

import lmdb

from kvorum.pinned import replace_own
from kvorum.storage.batch import Batch
from kvorum.storage.buckets import KEY, TABLES, Bucket
from kvorum.storage.dirlock import FileLock
from kvorum.storage.environment import Environment, lock_table

CHUNK_ROWS: Final = 2048
"""Rows replayed at a time: 1 to 2 ms on the owner's thread."""


class RewriteCancelledError(Exception):
    """The live file was replaced, or is being closed."""


class Rewrite:
    """A copy of the database that catches up and replaces it. See `Backend.begin_rewrite`.

    Args:
        path: the copy's path.
        newest: the last committed row of the bucket `key`.
        open_environment: opens a database file.
    """

    def __init__(
        self, path: Path, newest: bytes, open_environment: Callable[[Path], Environment]
    ) -> None:
        self.path = path
        self.is_final = False
        """The copy is complete, so commits must stay paused until the backend switches to it."""
        self.cancelled = False
        self.installed = False
        self.replaced: Environment | None = None
        """The previous environment, once the copy has replaced it."""
        self._newest = newest
        self._open_environment = open_environment
        self._changed: list[set[bytes]] = [set() for _ in TABLES]
        self._lock: FileLock | None = None
        self._copy: Environment | None = None
        self._tail_from = b""
        self._installing = Lock()

    # Change tracking.

    def note(self, batch: Batch) -> None:
        """Track the keys of a committed batch. Costs 0.1 µs a row."""
        for bucket, rows in zip(TABLES, batch.rows, strict=True):
            if not rows:
                continue
            changed = self._changed[bucket.index]
            if bucket is not KEY:
                changed.update(rows)
                continue
            newest = self._newest
            changed.update([key for key, row in rows.items() if row is None or key <= newest])
            last = max(rows)
            self._newest = max(newest, last)

    def chunks(self, used: Environment) -> Iterator[Batch]:
        """Yield one round of changes to replay, in batches.

        Args:
            used: the live file, which is read as each batch is requested.
        """
        changed, self._changed = self._changed, [set() for _ in TABLES]
        for bucket in TABLES:
            keys = sorted(changed[bucket.index])
            for start in range(0, len(keys), CHUNK_ROWS):
                part = keys[start : start + CHUNK_ROWS]
                chunk = Batch()
                values = [used.get(bucket, key) for key in part]
                chunk.rows[bucket.index].update(zip(part, values, strict=True))
                yield chunk
        yield from self._added(used, KEY)

    def _added(self, used: Environment, bucket: Bucket) -> Iterator[Batch]:
        """Yield the rows appended after the copy's last one."""
        end = self._newest + b"\0"
        done = False
        while not done:
            rows, done = used.chunk(bucket, self._tail_from + b"\0", end, CHUNK_ROWS)
            if rows:
                self._tail_from = rows[-1][0]
                chunk = Batch()
                chunk.rows[bucket.index].update(rows)
                yield chunk

    # The copy.

    def open_copy(self) -> None:
        """Open the file that the worker has written."""
        self._lock = FileLock(self.path, wait_s=0)
        self._copy = self._open_environment(self.path)
        self._tail_from = self._copy.last_key(KEY)

    def write(self, chunk: Batch) -> None:
        """Replay a batch onto the copy."""
        assert self._copy is not None
        try:
            self._copy.write(chunk)
        except lmdb.MapFullError:
            self._copy.grow()
            self.write(chunk)
        self._copy.refresh()  # so that freed pages can be reused
        self._copy.note_committed(chunk)

    def flush(self) -> None:
        """Fsync the copy."""
        assert self._copy is not None
        self._copy.sync()

    def install(self, path: Path) -> None:
        """Rename the fsynced copy to `path`.

        Raises:
            RewriteCancelledError: it was cancelled.
            OSError: it failed. `installed` tells whether the rename happened.
        """
        assert self._copy is not None
        assert self.is_final
        with self._installing:
            if self.cancelled:
                raise RewriteCancelledError
            replace_own(self.path, path)
            self.installed = True
            self._copy.move_table(path)
            self._copy.refresh()

    def cancel(self) -> bool:
        """Prevent the install. Returns False if it has happened: then switch to the copy."""
        with self._installing:
            self.cancelled = not self.installed
            return self.cancelled

    def take(self) -> tuple[Environment, FileLock]:
        """Return the copy and its lock, which the caller now owns."""
        assert self.installed
        assert self._copy is not None
        assert self._lock is not None
        taken = self._copy, self._lock
        self._copy = self._lock = None
        return taken

    def close(self) -> None:
        """Close what remains: an unused copy, or the file that it replaced."""
        if self.replaced is not None:
            self.replaced.close()
            self.replaced = None
        if self._copy is not None:
            self._copy.close()
            self._copy = None
        if self._lock is not None:
            self._lock.release()
            self._lock = None
        if not self.installed:
            self.remove()

    def remove(self) -> None:
        """Delete the copy's files."""
        for path in (self.path, lock_table(self.path)):
            with contextlib.suppress(FileNotFoundError):
                path.unlink()
