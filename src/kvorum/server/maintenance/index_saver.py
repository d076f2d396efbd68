"""Keeps the index of keys beside the database, so that a start is quick (`mvcc.saved_index`).

It is written when much has changed, behind a compaction, and when the member is stopped, in steps
of 1 to 2 ms. So after a crash a start reads at most as many revisions as have been made since.

The order that a crash at any point must find:

    1. the file is whole and on the disk, under another name
    2. the database has its mark, in a transaction that is committed
    3. the file gets its name
    4. the marks of other files go

Until 3 the old file counts, whose mark is still there; and if a power cut takes the mark back, the
index is built from the database.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

from kvorum.clock import monotonic_s
from kvorum.datadir.import_etcd import WORK_PREFIX
from kvorum.durable import fsync_directory
from kvorum.golang.text import duration_text
from kvorum.logs.logger import Logger
from kvorum.mvcc.saved_index import MARK_BYTES, Saving
from kvorum.mvcc.store import Store
from kvorum.storage import CommitFailedError
from kvorum.storage.buckets import KEY, MARKS

ROWS_MIN: Final = 20_000
"""So many revisions are read in some 50 ms: nothing is saved for less."""
CHANGES_MIN: Final = 100_000
"""Revisions behind the saved index after which it is written anew; or half as many as there are
keys, so that writing them costs a few percent of putting them."""
PAUSE_FACTOR: Final = 20
"""Between two runs it rests so many times as long as the last one took."""
PAUSE_S_MIN: Final = 10.0
WRITE_BYTES: Final = 1 << 20
COMMIT_POLL_S: Final = 0.02


class IndexSaver:
    """Saves the index of a store when it is due. `round` is called by the clock.

    Args:
        store: whose index.
        path: the file.
        fsync: whether files are flushed.
        failed: called with an error that ends the member.
        log: told what happens.
    """

    def __init__(
        self,
        store: Store,
        path: Path,
        *,
        fsync: bool,
        failed: Callable[[BaseException], None],
        log: Logger,
    ) -> None:
        self._store = store
        self._path = path
        self._fsync = fsync
        self._failed = failed
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._rests_until_s = 0.0
        self._old_rows = store.backend.count(KEY) - store.made_up_rows
        """Rows of the database at the last save; fewer after a compaction."""

    def round(self) -> None:
        """Begin to save the index if it is due."""
        if self._task is None and self._is_due() and monotonic_s() >= self._rests_until_s:
            self._task = asyncio.ensure_future(self._run())

    def _is_due(self) -> bool:
        store = self._store
        if self._changes() >= max(CHANGES_MIN, len(store.index.live) // 2):
            return True
        return store.compact_revision > store.saved_revision and self._is_worth_it()

    def _changes(self) -> int:
        """Rows behind the saved index, at least. One revision may have many."""
        store = self._store
        rows = store.backend.count(KEY)
        self._old_rows = min(self._old_rows, rows) if store.saved_revision else 0
        return max(store.revision - store.saved_revision, rows - self._old_rows)

    def _is_worth_it(self) -> bool:
        return self._store.backend.count(KEY) >= ROWS_MIN

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def save_last(self) -> None:
        """Save the index of a member that has stopped, if a start would take long without."""
        if self._task is not None:
            await asyncio.wait((self._task,))
        store = self._store
        if store.backend.is_closed:
            return  # the member was stopped before
        try:
            store.backend.commit()
        except CommitFailedError:
            return  # who closes the database is told again
        behind = self._changes() >= ROWS_MIN
        if (behind or store.compact_revision > store.saved_revision) and self._is_worth_it():
            await self._save(is_last=True)

    async def _run(self) -> None:
        begun_s = monotonic_s()
        try:
            await self._save()
        except Exception as error:
            self._failed(error)
        finally:
            now_s = monotonic_s()
            self._rests_until_s = now_s + max((now_s - begun_s) * PAUSE_FACTOR, PAUSE_S_MIN)
            self._task = None

    async def _save(self, *, is_last: bool = False) -> None:
        """Write the file, and let it count. `is_last`: nobody commits batches any more."""
        store, begun_s = self._store, monotonic_s()
        mark = secrets.token_bytes(MARK_BYTES)
        store.backend.put(MARKS, mark, b"")
        batch = store.backend.expedite()
        saving = Saving(store, mark)
        work = self._path.with_name(f"{WORK_PREFIX}.keys.{mark.hex()}")
        try:
            await self._write(saving, work)
            saving.close()
            if is_last:
                store.backend.commit()
            while store.backend.settled_count < batch:  # noqa: ASYNC110 - the backend tells nobody
                await asyncio.sleep(COMMIT_POLL_S)
            if saving.is_void:
                return
            await asyncio.to_thread(self._install, work)
        except (OSError, CommitFailedError) as error:
            self._log.warn("failed to save the index of keys", path=str(self._path), error=error)
            return
        finally:
            saving.close()
            work.unlink(missing_ok=True)
        if saving.is_void:
            return  # the other database does not have the mark
        store.saved_revision = saving.revision
        self._old_rows = store.backend.count(KEY)
        for other, _ in store.backend.range(MARKS, b"", None):
            if other != mark:
                store.backend.delete(MARKS, other)
        self._log.info(
            "saved the index of keys",
            revision=saving.revision,
            keys=len(store.index.live) + len(store.index.dead),
            took=duration_text(monotonic_s() - begun_s),
        )

    async def _write(self, saving: Saving, work: Path) -> None:
        """Write the file, unless the store is replaced meanwhile."""
        file = await asyncio.to_thread(_create, work)
        with file:
            pieces, waiting = saving.pieces(), bytearray()
            while not saving.is_void:
                piece = next(pieces, None)
                if piece is None:
                    break
                waiting += piece
                if len(waiting) < WRITE_BYTES:
                    await asyncio.sleep(0)
                else:
                    await asyncio.to_thread(file.write, waiting)
                    waiting = bytearray()
            await asyncio.to_thread(self._finish, file, waiting)

    def _finish(self, file: BinaryIO, rest: bytearray) -> None:
        file.write(rest)
        file.flush()
        if self._fsync:
            os.fsync(file.fileno())

    def _install(self, work: Path) -> None:
        os.replace(work, self._path)
        if self._fsync:
            fsync_directory(self._path.parent)


def _create(path: Path) -> BinaryIO:
    """A new file that is its owner's alone, as the database is."""
    return open(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o600), "wb")
