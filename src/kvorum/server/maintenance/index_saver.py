"""Saves the key index to `db.keys`, for fast restarts (`mvcc.saved_index`).

It is saved after many changes, after a compaction and at shutdown, in steps of 1 to 2 ms. A start
after a crash reads only the revisions since the last save.

Crash safety needs this order:

    1. write and fsync the file under a temporary name
    2. commit the file's mark, in the database's stamp
    3. rename the file

The *mark* is the file's random ID, and the *stamp* a few spare bytes in the database's meta page.
Until step 3 the old file is valid, since the stamp also keeps the mark before.
"""

import asyncio
import os
import secrets
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, Final

from kvorum.datadir.stored_state import TEMP_PREFIX
from kvorum.errors import CorruptionError
from kvorum.files.durable import discard, fsync_directory
from kvorum.files.pinned import name_files
from kvorum.golang.text import duration_text
from kvorum.logs.logger import Logger
from kvorum.mvcc.saved_index import MARK_BYTES, Saving
from kvorum.mvcc.store import Store
from kvorum.runtime.clock import monotonic_s
from kvorum.runtime.shutdown import run_to_completion
from kvorum.server.scheduling.time_budget import Background, next_turn
from kvorum.storage.buckets import KEY
from kvorum.storage.committer import CommitFailedError
from kvorum.storage.new_database import open_private

ROWS_MIN: Final = 20_000
"""Smaller databases are not worth saving: this many revisions load in about 50 ms."""
CHANGES_MIN: Final = 100_000
"""Revisions since the last save that trigger the next.

It is raised to half the key count, so that saving costs a few percent of the writes.
"""
PAUSE_FACTOR: Final = 20
"""The pause between saves, as a multiple of the last one's own time."""
PAUSE_S_MIN: Final = 10.0
WRITE_BYTES: Final = 1 << 20
COMMIT_POLL_S: Final = 0.02


class IndexSaver:
    """Saves a store's key index when it is due. Call `round` periodically.

    Args:
        path: the index file.
        failed: called with a fatal error.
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
        self._waited_s = 0.0
        """How long this save has waited for other long work."""
        self._old_rows = store.backend.count(KEY) - store.made_up_rows
        """The backend's row count at the last save, lowered by compactions."""

    def round(self) -> None:
        if self._task is None and self._is_due() and monotonic_s() >= self._rests_until_s:
            self._task = asyncio.ensure_future(self._run())

    def _is_due(self) -> bool:
        store = self._store
        if self._changes() >= max(CHANGES_MIN, len(store.index.live) // 2):
            return True
        return store.compact_revision > store.saved_revision and self._is_worth_it()

    def _changes(self) -> int:
        """Return a lower bound of the rows written since the last save."""
        store = self._store
        rows = store.backend.count(KEY)
        self._old_rows = min(self._old_rows, rows) if store.saved_revision else 0
        return max(store.revision - store.saved_revision, rows - self._old_rows)

    def _is_worth_it(self) -> bool:
        return self._store.backend.count(KEY) >= ROWS_MIN

    def _is_deleting(self) -> bool:
        """Return whether a save would have to delete a compaction's rows, in one large commit."""
        compactions = self._store.compactions
        return bool(compactions) and compactions[0].has_dropped

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def save_last(self) -> None:
        """Save the index at shutdown, if the next start would otherwise be slow."""
        if self._task is not None:
            await asyncio.wait((self._task,))
        store = self._store
        if store.backend.is_closed:
            return  # already stopped
        try:
            store.backend.commit()
        except CommitFailedError:
            return  # closing the backend raises it again
        if self._is_deleting():
            return  # rebuilding the index costs no quota
        behind = self._changes() >= ROWS_MIN
        if (behind or store.compact_revision > store.saved_revision) and self._is_worth_it():
            await self._save(is_last=True)

    async def _run(self) -> None:
        while self._is_deleting():  # noqa: ASYNC110
            await asyncio.sleep(COMMIT_POLL_S)
        started_s, self._waited_s = monotonic_s(), 0.0
        try:
            await self._save()
        except Exception as error:
            self._failed(error)
        finally:
            now_s = monotonic_s()
            own_s = now_s - started_s - self._waited_s
            self._rests_until_s = now_s + max(own_s * PAUSE_FACTOR, PAUSE_S_MIN)
            self._task = None

    async def _next_turn(self) -> None:
        started_s = monotonic_s()
        await next_turn(Background.INDEX_SAVE)
        self._waited_s += monotonic_s() - started_s

    async def _save(self, *, is_last: bool = False) -> None:
        """Write and install the file. With `is_last`, commit here: the timer has stopped."""
        store, started_s = self._store, monotonic_s()
        mark = secrets.token_bytes(MARK_BYTES)
        try:
            saving = Saving(store, mark)
        except CorruptionError:
            return
        store.backend.set_stamp((store.backend.stamp or b"")[-MARK_BYTES:] + mark)
        batch = store.backend.expedite()
        temporary = self._path.with_name(f"{TEMP_PREFIX}.keys.{mark.hex()}")
        try:
            await self._write(saving, temporary)
            saving.close()
            if is_last:
                store.backend.commit()
            while store.backend.settled_count < batch:  # noqa: ASYNC110 - the backend tells nobody
                await asyncio.sleep(COMMIT_POLL_S)
            if saving.is_void:  # a snapshot or a compaction has taken its rows away
                return
            await asyncio.to_thread(self._install, temporary)
        except (OSError, CommitFailedError, CorruptionError) as error:
            name_files(error)
            self._log.warn("failed to save the key index", path=str(self._path), error=error)
            return
        finally:
            saving.close()
            discard(temporary)
        if saving.is_void:
            return  # the replacement database lacks the mark
        store.saved_revision = saving.revision
        self._old_rows = store.backend.count(KEY)
        self._log.info(
            "saved the key index",
            revision=saving.revision,
            keys=len(store.index.live) + len(store.index.dead),
            took=duration_text(monotonic_s() - started_s),
        )

    async def _write(self, saving: Saving, work: Path) -> None:
        """Write the file. It stays incomplete if a snapshot or a compaction takes its rows away."""
        with ExitStack() as stack:
            # The thread would create the file even after a cancellation.
            creating = asyncio.to_thread(
                lambda: stack.enter_context(open(work, "xb", opener=open_private))
            )
            file = await run_to_completion(creating)
            chunks, unwritten = saving.chunks(), bytearray()
            while not saving.is_void:
                chunk = next(chunks, None)
                if chunk is None:
                    break
                unwritten += chunk
                if len(unwritten) < WRITE_BYTES:
                    await self._next_turn()
                else:
                    await asyncio.to_thread(file.write, unwritten)
                    unwritten = bytearray()
            await asyncio.to_thread(self._finish, file, unwritten)

    def _finish(self, file: BinaryIO, rest: bytearray) -> None:
        file.write(rest)
        file.flush()
        if self._fsync:
            os.fsync(file.fileno())

    def _install(self, work: Path) -> None:
        os.replace(work, self._path)
        if self._fsync:
            fsync_directory(self._path.parent)
