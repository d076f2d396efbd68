"""Whole-database snapshots for others: what a client saves, what a slow member is sent.

`SnapshotSources.open` answers with a `SnapshotSource`: the member's database in bbolt format, read
piece by piece. It is built by another process (`workers.snapshot`) out of one transaction of the
database, so that neither the loop nor the interpreter lock feels it. The pipe between the two is
the back-pressure: while nobody reads here, the worker stands still.

Everything that was applied before `open` is in it: the batch under way is sealed at once, and the
worker is started when that is committed. While a worker lives, pages that are given up meanwhile
cannot be used again, so the file grows by what is written. So clients have `CLIENTS_MAX` places,
and whoever reads too slowly loses his. Members that need the database are not counted: each is sent
one at a time.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from kvorum.clock import monotonic_s
from kvorum.errors import Code, StatusError, StoppedError, WireError
from kvorum.golang.text import format_size
from kvorum.histogram import Histogram
from kvorum.logs.logger import Logger
from kvorum.server.workers.pool import (
    OpeningGate,
    failure_reason,
    start_worker,
    wait_committed,
)
from kvorum.server.workers.snapshot import HEAD
from kvorum.storage import Backend
from kvorum.storage.snapshot_stream import TRAILER_BYTES

CLIENTS_MAX: Final = 4
"""Clients that read at the same time. Each costs a process, its share of a core, and pages."""
PIECE_BYTES: Final = 128 * 1024
"""At most so much is read at a time, and twice as much is held unread."""
PACE_BYTES: Final = 1024 * 1024
PACE_S: Final = 60.0
"""A reader that takes less than `PACE_BYTES` in such a time is given up, unless it waits for us."""
assert PIECE_BYTES <= PACE_BYTES, "a reader that takes one piece would count as too slow"
LOG_HELD_S: Final = 30.0
"""How long the log is kept after a snapshot was sent, for its receiver to go on from there. Source:
etcd (releaseDelayAfterSnapshot)."""
_MODULE: Final = "kvorum.server.workers.snapshot"


class SnapshotSource:
    """One snapshot. Read it to its end, or not; `close` it in any case."""

    def __init__(
        self,
        process: subprocess.Popen[bytes],
        reader: asyncio.StreamReader,
        end: Callable[[], None],
    ) -> None:
        self._process = process
        self._reader = reader
        self._end = end
        self._left = 0
        self._loop = asyncio.get_running_loop()
        self._taken_bytes = 0
        """Since the pace was looked at."""
        self._is_reading = False
        self._pace: asyncio.TimerHandle | None = None
        self._too_slow = False
        self._closing: asyncio.Task[None] | None = None
        self.size_bytes = 0
        """Bytes of the database."""
        self.consistent_index = 0
        self.term = 0
        """Index and term of the last log entry in it."""
        self.conf_state = b""
        """The configuration at that index, as the bucket `meta` has it."""
        self.membership = b""
        """The members at that index, as a raft snapshot's data."""
        self.digest = b""
        """SHA-256 of the database, once all of it has been read."""

    async def start(self) -> None:
        """Wait until the worker knows the size.

        Raises:
            StatusError: it failed.
        """
        head = await self._exactly(HEAD.size)
        self.size_bytes, self.consistent_index, self.term, *lengths = HEAD.unpack(head)
        self.conf_state, self.membership = [await self._exactly(length) for length in lengths]
        self._left = self.size_bytes
        self._pace = self._loop.call_later(PACE_S, self._check_pace)

    async def read(self) -> bytes:
        """The next piece of the database; empty: that was all, and `digest` is known.

        Raises:
            StatusError: the worker failed; what was read so far is worth nothing.
            StoppedError: the member is stopping.
        """
        if self._left == 0:
            if not self.digest:
                self.digest = await self._exactly(TRAILER_BYTES)
                await self.close()  # whoever has not got all of it yet needs no worker for that
            return b""
        self._is_reading = True
        piece = await self._reader.read(min(PIECE_BYTES, self._left))
        self._is_reading = False
        if not piece:
            raise await self._failure()
        self._left -= len(piece)
        self._taken_bytes += len(piece)
        return piece

    async def close(self) -> None:
        """End the worker, whatever it is doing, and wait until it is gone."""
        await asyncio.shield(self._end_worker())

    def _check_pace(self) -> None:
        if self._taken_bytes < PACE_BYTES and not self._is_reading:
            self._too_slow = True
            self._end_worker()
        else:
            self._taken_bytes = 0
            self._pace = self._loop.call_later(PACE_S, self._check_pace)

    def _end_worker(self) -> asyncio.Task[None]:
        if self._closing is None:
            self._closing = asyncio.ensure_future(self._close())
        return self._closing

    async def _close(self) -> None:
        if self._pace is not None:
            self._pace.cancel()
        self._process.kill()
        try:
            await self._wait_exit()
        finally:
            for pipe in (self._process.stdin, self._process.stderr):
                assert pipe is not None
                pipe.close()
            self._end()

    async def _wait_exit(self) -> int:
        return await self._loop.run_in_executor(None, self._process.wait)

    async def _exactly(self, size: int) -> bytes:
        try:
            return await self._reader.readexactly(size)
        except asyncio.IncompleteReadError:
            raise await self._failure() from None

    async def _failure(self) -> WireError:
        """Why the worker has ended before its work was done."""
        if self._too_slow:
            return StatusError(
                Code.DEADLINE_EXCEEDED,
                "etcdserver: the snapshot was given up: its reader took less than"
                f" {format_size(PACE_BYTES)} in {PACE_S:g} s",
            )
        if self._closing is not None:
            return StoppedError()
        await self._wait_exit()
        reason = failure_reason(self._process)
        return StatusError(Code.INTERNAL, f"etcdserver: the snapshot could not be built: {reason}")


class SnapshotSources:
    """The snapshots that are being read from one member.

    Args:
        backend: its database.
        log: where it is told what is sent.
        times_s: how long those that were read to their end took.
        gate: passed by each worker while it opens the database.
    """

    def __init__(
        self,
        backend: Backend,
        log: Logger,
        times_s: Histogram | None = None,
        gate: OpeningGate | None = None,
    ) -> None:
        self._backend = backend
        self._gate = gate or OpeningGate()
        self._times_s = times_s
        self._log = log
        self._open: set[SnapshotSource] = set()
        self._clients: set[object] = set()
        """Places that are taken."""
        self._members = 0
        """Members that are being sent the database."""
        self._log_held_until_s = 0.0
        self._stopped = False

    async def open_for_client(self) -> SnapshotSource:
        """As `open`, if there is a place.

        Raises:
            StatusError: too many clients are reading already, or the worker failed.
            StoppedError: the member is stopping.
        """
        if len(self._clients) >= CLIENTS_MAX:
            raise StatusError(
                Code.RESOURCE_EXHAUSTED,
                f"etcdserver: too many snapshots are being read already ({CLIENTS_MAX})",
            )
        place = object()
        self._clients.add(place)
        try:
            return await self.open(lambda: self._clients.discard(place))
        except BaseException:
            self._clients.discard(place)
            raise

    @asynccontextmanager
    async def for_member(self) -> AsyncIterator[SnapshotSource]:
        """As `open`, for a member that goes on from the log when it has the database."""
        self._members += 1
        try:
            source = await self.open()
            try:
                yield source
            finally:
                await source.close()
        finally:
            self._members -= 1
            self._log_held_until_s = monotonic_s() + LOG_HELD_S

    def holds_log(self) -> bool:
        """Whether the log must stay as it is, for a member that is being brought up."""
        return self._members > 0 or monotonic_s() < self._log_held_until_s

    async def open(self, ended: Callable[[], None] | None = None) -> SnapshotSource:
        """A snapshot with everything that was applied before this call.

        Args:
            ended: called when its worker is gone.

        Raises:
            StatusError: the worker failed.
            StoppedError: the member is stopping.
        """
        if self._stopped:
            raise StoppedError
        await wait_committed(self._backend, lambda: self._stopped)
        async with self._gate.opening():
            source = await self._spawn(ended)
            try:
                await source.start()
            except BaseException:
                await source.close()
                raise
        return source

    async def stop(self) -> None:
        """End every worker."""
        self._stopped = True
        for source in tuple(self._open):
            await source.close()

    async def _spawn(self, ended: Callable[[], None] | None) -> SnapshotSource:
        process, reader, transport = await start_worker(
            _MODULE, os.fspath(self._backend.path), output_bytes_max=PIECE_BYTES
        )
        begun_s = monotonic_s()

        def end() -> None:
            transport.close()
            if source.digest and self._times_s is not None:
                self._times_s.observe(monotonic_s() - begun_s)
            self._open.discard(source)
            if ended is not None:
                ended()
            if not self._stopped:
                self._backend.forget_dead_readers()

        source = SnapshotSource(process, reader, end)
        self._open.add(source)
        return source
