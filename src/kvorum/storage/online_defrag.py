"""The storage side of online defragmentation: a copy that catches up and replaces the file.

Another process copies one view of the file. This module then makes the copy equal to the live file:

- Changes are tracked from before that view. Rows appended to the bucket `key` are found after
  the copy's last row; every other change (leases, users, …) is tracked by its key.
- Each round replays the tracked keys and appended rows with their current values. Changes during a
  round are tracked for the next.
- The last round runs while commits are paused and writes accumulate in memory.

The copy is then renamed over the file (`install`), and the backend switches to it.

`write`, `install` and `close` may block, and are meant for an awaited thread.
Everything else runs on the backend's owner thread.
"""

from collections.abc import Iterator
from pathlib import Path
from threading import Lock
from typing import Final

from kvorum.files.durable import discard
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import BUCKETS, KEY

CHUNK_ROWS: Final = 2048
"""Rows replayed at a time: 1 to 2 ms on the owner's thread."""


class RewriteCancelledError(Exception):
    """The live file was replaced, or is being closed."""


class Rewrite:
    """A copy of the database that catches up and replaces it. See `Backend.begin_rewrite`.

    `path` is the copy's, and `newest` is the last committed row of the bucket `key`.
    """

    def __init__(self, path: Path, newest: bytes) -> None:
        self.path = path
        self.is_final = False
        """The copy is complete, so commits must stay paused until the backend switches to it."""
        self.cancelled = False
        self.installed = False
        self._newest = newest
        self._changed: list[set[bytes]] = [set() for _ in BUCKETS]
        self.copy: Engine | None = None
        """The file that the worker has written, once it is open. After `swap`, the old file."""
        self._installing = Lock()

    # Change tracking.

    def note(self, batch: Batch) -> None:
        """Track the keys of a committed batch. Costs 0.1 µs a row."""
        for bucket, rows in zip(BUCKETS, batch.rows, strict=True):
            if not rows:
                continue
            changed = self._changed[bucket.index]
            if bucket is not KEY:
                changed.update(rows)
                continue
            newest = self._newest  # puts above it are appended rows, which `_added` finds
            changed.update([key for key, row in rows.items() if row is None or key <= newest])
            last = max(rows)
            self._newest = max(newest, last)

    def chunks(self, used: Engine) -> Iterator[Batch]:
        """Yield one round of changes to replay. Each batch is read from the live file, `used`."""
        assert self.copy is not None
        last = self.copy.last_key(KEY)
        changed, self._changed = self._changed, [set() for _ in BUCKETS]
        for bucket in BUCKETS:
            keys = sorted(changed[bucket.index])
            for start in range(0, len(keys), CHUNK_ROWS):
                part = keys[start : start + CHUNK_ROWS]
                chunk = Batch()
                values = [used.get(bucket, key) for key in part]
                chunk.rows[bucket.index].update(zip(part, values, strict=True))
                yield chunk
        yield from self._added(used, last)
        if used.stamp != self.copy.stamp:
            chunk = Batch()
            chunk.stamp = used.stamp
            yield chunk

    def _added(self, used: Engine, last: bytes) -> Iterator[Batch]:
        """Yield the rows appended after the copy's last one."""
        end = self._newest + b"\0"
        done = False
        while not done:
            rows, done = used.chunk(KEY, last + b"\0", end, CHUNK_ROWS)
            if rows:
                last = rows[-1][0]
                chunk = Batch()
                chunk.rows[KEY.index].update(rows)
                yield chunk

    # The copy.

    def write(self, chunk: Batch) -> None:
        """Replay a batch onto the copy, durably."""
        assert self.copy is not None
        self.copy.write(chunk)
        self.copy.refresh()  # so that freed pages can be reused

    def install(self, path: Path) -> None:
        """Rename the copy to `path`.

        Raises:
            RewriteCancelledError: it was cancelled.
            OSError: it failed. `installed` tells whether the rename happened.
        """
        assert self.copy is not None
        assert self.is_final
        with self._installing:
            if self.cancelled:
                raise RewriteCancelledError
            try:
                self.copy.rename(path)
            finally:
                self.installed = self.copy.path == path

    def cancel(self) -> bool:
        """Prevent the install. Returns False if it has happened: then switch to the copy."""
        with self._installing:
            self.cancelled = not self.installed
            return self.cancelled

    def swap(self, replaced: Engine) -> Engine:
        """Return the installed copy, and take the previous file, which is slow to close."""
        assert self.installed
        assert self.copy is not None
        copy, self.copy = self.copy, replaced
        return copy

    def close(self) -> None:
        """Close and delete what remains: an unused copy, or the file that it replaced."""
        if self.copy is not None:
            self.copy.close()
        if not self.installed:
            discard(self.path)
