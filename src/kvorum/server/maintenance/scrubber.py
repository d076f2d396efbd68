"""The scrub: reads the whole database from the disk, to find damage before a client does.

It also gives checksums to the leaves that lack them. For that it puts one row of such a leaf again,
unchanged, and an ordinary commit then writes the leaf anew.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Final

from kvorum.errors import CorruptionError, StoppedError
from kvorum.logs.logger import Logger
from kvorum.mvcc.lost_rows import mark_lost_rows
from kvorum.mvcc.store import Store
from kvorum.runtime.clock import monotonic_s, unix_ms
from kvorum.runtime.threads import start_call
from kvorum.server.interfaces.metrics import Values
from kvorum.server.maintenance.damage import Damage
from kvorum.server.scheduling.steps import run_steps
from kvorum.server.scheduling.time_budget import Background, next_turn
from kvorum.storage.bbolt.scrub import scrub_step
from kvorum.storage.buckets import BUCKETS, Bucket

START_DELAY_S: Final = 5.0
"""The clients that reconnect after a start go first."""
INTERVAL_S: Final = 24 * 3600.0
POLL_S: Final = 1.0
READS_PER_S: Final = 100
BYTES_PER_S: Final = 8 << 20
"""What a small cloud disk can spare beside the WAL's fsyncs."""
COMMIT_BYTES_MAX: Final = 512 * 1024
COMMIT_SHARE: Final = 64
"""What it adds to one commit, also as a share of the file, which may grow by twice as much."""
COMMIT_PAUSE_S: Final = 0.05
QUOTA_SHARE: Final = 0.9
"""It writes nothing to a file that has reached this share of the quota."""


class Scrubber:
    """Scrubs soon after the start and then daily, and again at once while that could change things.

    Args:
        quota_bytes: 0 if there is none.
        read_users: parses every user and role, in steps. The backend reports their damage.
        may_write: returns False during NOSPACE, and after Raft has stopped.
        wait_committed: waits until all that was put is committed.
        failed: called with a fatal error.
    """

    def __init__(
        self,
        store: Store,
        damage: Damage,
        quota_bytes: int,
        *,
        read_users: Callable[[], Generator[None]],
        may_write: Callable[[], bool],
        wait_committed: Callable[[], Awaitable[None]],
        failed: Callable[[BaseException], None],
        log: Logger,
    ) -> None:
        self._store = store
        self._backend = store.backend
        self._damage = damage
        self._quota_bytes = quota_bytes
        self._read_users = read_users
        self._may_write = may_write
        self._wait_committed = wait_committed
        self._failed = failed
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._added_bytes = 0
        """Of the leaves that the next commit is to write anew."""
        self._ended_unix_s = 0.0

    def start(self) -> None:
        self._task = asyncio.ensure_future(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def values(self) -> Values:
        return {
            "kvorum_db_damaged": int(self._damage.is_known),
            "kvorum_db_leaves_without_checksums": self._backend.unchecked_leaves,
            "kvorum_db_last_scrub_timestamp_seconds": self._ended_unix_s,
        }

    async def _run(self) -> None:
        await asyncio.sleep(START_DELAY_S)
        try:
            while True:
                started_s = monotonic_s()
                try:
                    await self.scrub()
                except OSError as error:
                    self._log.warn("failed to scrub the database", error=error)
                ended_s = monotonic_s()
                await asyncio.sleep(max(POLL_S, ended_s - started_s))  # rest as long as it took
                while not self._is_due(ended_s):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
        except StoppedError:
            return
        except Exception as error:
            self._failed(error)

    def _is_due(self, ended_s: float) -> bool:
        # A compaction, a write or a defragmentation may have taken the damage away.
        if self._damage.is_known or (self._backend.unchecked_leaves and self._has_room()):
            return True
        return monotonic_s() >= ended_s + INTERVAL_S

    def _has_room(self) -> bool:
        """Return whether it may write. A pinned view would keep the old pages from being reused."""
        backend = self._backend
        if self._quota_bytes and backend.size() >= QUOTA_SHARE * self._quota_bytes:
            return False
        # One reader is always open: the backend's own.
        return backend.open_readers() == 1 and not backend.is_rewriting and self._may_write()

    async def scrub(self) -> None:
        """Check every page of every bucket once. A clean pass ends the state of damage."""
        reports_count = self._damage.reports_count
        if self._damage.is_known:
            await self._mark_lost_rows()
        for bucket in BUCKETS:
            start: bytes | None = b""
            while start is not None:
                start = await self._step(bucket, start)
        await run_steps(self._read_users(), Background.SCRUB)
        await self._commit()
        self._ended_unix_s = unix_ms() / 1000
        if self._damage.reports_count == reports_count:
            self._damage.end()

    async def _mark_lost_rows(self) -> None:
        """Mark all rows that the index has and the database lacks. A read may have met only one."""
        index = self._store.index
        for _ in mark_lost_rows(index, self._backend):
            await next_turn(Background.SCRUB)
            if self._store.index is not index:
                return  # a leader's snapshot has come

    async def _step(self, bucket: Bucket, start: bytes) -> bytes | None:
        """Check some pages from the key `start` on, and pause. Returns the next key, or None."""
        view = self._backend.open_view()
        # Not the loop's pool: without a free thread that raises, and may still take the step later.
        step = asyncio.wrap_future(start_call(scrub_step, view, bucket, start))
        step.add_done_callback(lambda _step: view.release())
        scrubbed = await asyncio.shield(step)
        for error in scrubbed.errors:
            self._damage.report(error)
        for key, size_bytes in scrubbed.unchecked:
            await self._add_checksums(bucket, key, size_bytes)
        await asyncio.sleep(
            max(scrubbed.reads_count / READS_PER_S, scrubbed.read_bytes / BYTES_PER_S)
        )
        return scrubbed.next_key

    async def _add_checksums(self, bucket: Bucket, key: bytes, size_bytes: int) -> None:
        """Have the next commit write the leaf of `key` anew, if there is room."""
        backend = self._backend
        if self._added_bytes >= min(COMMIT_BYTES_MAX, backend.size() // COMMIT_SHARE):
            await self._commit()
        if self._has_room():
            with suppress(CorruptionError):
                if (value := backend.get(bucket, key)) is not None:  # else a commit is due anyway
                    backend.put(bucket, key, value)
            self._added_bytes += size_bytes

    async def _commit(self) -> None:
        if self._added_bytes:
            await asyncio.sleep(COMMIT_PAUSE_S)  # under load, a commit comes by itself
            await self._wait_committed()
            self._added_bytes = 0
