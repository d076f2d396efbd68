"""Streams database snapshots, for `snapshot save` and for slow followers.

`SnapshotSources.open` returns a `SnapshotSource`: the member's database in a `Format`, read in
chunks. A worker process (`workers.snapshot`) builds it from a pinned view, so it needs neither
the event loop nor the GIL. The pipe provides backpressure.

It includes everything applied before `open`: the current batch is sealed, and the worker starts
once that is committed. The view's pages cannot be reused meanwhile. Clients are therefore limited
to `CLIENTS_MAX`, and slow ones are disconnected. Followers do not count: each gets one snapshot at
a time.
"""

import asyncio
import subprocess
from collections.abc import Callable
from typing import Final

from kvorum.base.histogram import Histogram
from kvorum.errors import Code, StatusError, StoppedError, WireError
from kvorum.golang.text import format_size
from kvorum.logs.logger import Logger
from kvorum.runtime.clock import monotonic_s
from kvorum.server.workers.output import WorkerOutput
from kvorum.server.workers.pool import start_reader, wait_committed, worker_failure
from kvorum.server.workers.snapshot import HEAD, Format
from kvorum.storage.backend import Backend
from kvorum.storage.snapshot_stream import TRAILER_BYTES

CLIENTS_MAX: Final = 4
"""Concurrent client snapshots. Each costs a process, CPU time and pinned pages."""
CHUNK_BYTES: Final = 128 * 1024
"""The largest chunk for a client. Twice as much is buffered."""
MEMBER_CHUNK_BYTES: Final = 1024 * 1024
"""The same for a member, which has no message limit. Each chunk costs both event loops a turn."""
PACE_BYTES: Final = 1024 * 1024
PACE_S: Final = 60.0
"""A reader that takes less than `PACE_BYTES` in this time is dropped, unless it is waiting."""
assert MEMBER_CHUNK_BYTES <= PACE_BYTES, "a reader that takes one chunk would count as too slow"
_MODULE: Final = "kvorum.server.workers.snapshot"


def _chunk_bytes(form: Format) -> int:
    return CHUNK_BYTES if form is Format.SNAPSHOT else MEMBER_CHUNK_BYTES


class SnapshotSource:
    """One snapshot stream. Always `close` it."""

    def __init__(
        self,
        process: subprocess.Popen[bytes],
        reader: WorkerOutput,
        end: Callable[[SnapshotSource], None],
        form: Format,
        backend: Backend,
    ) -> None:
        self._backend = backend
        self._form = form
        self._process = process
        self._reader = reader
        self._end = end
        self._left = 0
        self._loop = asyncio.get_running_loop()
        self._taken_bytes = 0
        """Bytes read since the last rate check."""
        self._is_reading = False
        self._pace: asyncio.TimerHandle | None = None
        self._too_slow = False
        self._closing: asyncio.Task[None] | None = None
        self.size_bytes = 0
        self.is_complete = False
        self.consistent_index = 0
        self.term = 0
        """The term of the entry at `consistent_index`."""
        self.conf_state = b""
        """The configuration at that index, as stored in the bucket `meta`."""
        self.membership = b""
        """The membership at that index, as Raft snapshot data."""
        self.digest = b""
        """SHA-256 of the database in `Format.SNAPSHOT`, valid after the last chunk."""

    async def start(self) -> None:
        """Wait for the worker's header, which has the size.

        Raises:
            StatusError: the worker failed.
        """
        head = await self._exactly(HEAD.size)
        self.size_bytes, self.consistent_index, self.term, *lengths = HEAD.unpack(head)
        self.conf_state, self.membership = [await self._exactly(length) for length in lengths]
        self._left = self.size_bytes
        self._pace = self._loop.call_later(PACE_S, self._check_pace)

    async def read(self) -> bytes:
        """Return the next chunk, or b"" at the end, when `digest` is valid.

        Raises:
            StatusError: the worker failed; discard what was read.
            StoppedError: the member is stopping.
        """
        if self.is_complete:
            return b""
        if self._left == 0:
            if self._form is Format.SNAPSHOT:
                self.digest = await self._exactly(TRAILER_BYTES)
            self.is_complete = True
            await self.close()  # buffered data needs no worker
            return b""
        self._is_reading = True
        chunk = await self._reader.read(min(_chunk_bytes(self._form), self._left))
        self._is_reading = False
        if not chunk:
            raise await self._failure()
        self._left -= len(chunk)
        self._taken_bytes += len(chunk)
        return chunk

    async def close(self) -> None:
        """Kill the worker and wait for it to exit."""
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
            self._end(self)

    async def _wait_exit(self) -> int:
        return await self._loop.run_in_executor(None, self._process.wait)

    async def _exactly(self, size: int) -> bytes:
        data = await self._reader.read(size)
        if len(data) < size:
            raise await self._failure()
        return data

    async def _failure(self) -> WireError:
        """Return why the stream ended early: a slow reader, a stop, or a failed worker."""
        if self._too_slow:
            return StatusError(
                Code.DEADLINE_EXCEEDED,
                "etcdserver: snapshot aborted: the client read less than"
                f" {format_size(PACE_BYTES)} in {PACE_S:g} s",
            )
        if self._closing is not None:
            return StoppedError()
        await self._wait_exit()
        text = "the snapshot could not be built"
        return worker_failure(self._process, self._backend, Code.INTERNAL, text)


class SnapshotSources:
    """A member's open snapshot streams.

    Args:
        times_s: records the duration of completed streams.
    """

    def __init__(self, backend: Backend, log: Logger, times_s: Histogram | None = None) -> None:
        self._backend = backend
        self._times_s = times_s
        self._log = log
        self._open: set[SnapshotSource] = set()
        self._clients: set[object] = set()
        """The occupied client slots."""
        self._stopped = False

    async def open_for_client(self) -> SnapshotSource:
        """Open a snapshot in a free client slot.

        Raises:
            StatusError: no slot is free, or the worker failed.
            StoppedError: the member is stopping.
        """
        if len(self._clients) >= CLIENTS_MAX:
            raise StatusError(
                Code.RESOURCE_EXHAUSTED,
                f"etcdserver: too many snapshots are being read already ({CLIENTS_MAX})",
            )
        slot = object()
        self._clients.add(slot)
        try:
            return await self.open(lambda: self._clients.discard(slot))
        except BaseException:
            self._clients.discard(slot)
            raise

    async def open(
        self, ended: Callable[[], None] | None = None, form: Format = Format.SNAPSHOT
    ) -> SnapshotSource:
        """Open a snapshot that includes everything applied before this call.

        Args:
            ended: called when its worker has exited.
            form: its format.

        Raises:
            StatusError: the worker failed.
            StoppedError: the member is stopping.
        """
        if self._stopped:
            raise StoppedError
        await wait_committed(self._backend, lambda: self._stopped)
        source = await self._spawn(ended, form)
        try:
            await source.start()
        except BaseException:
            await source.close()
            raise
        return source

    async def stop(self) -> None:
        self._stopped = True
        for source in tuple(self._open):
            await source.close()

    async def _spawn(self, ended: Callable[[], None] | None, form: Format) -> SnapshotSource:
        (process, reader, transport), view = await start_reader(
            self._backend, _MODULE, form, output_bytes_max=_chunk_bytes(form)
        )
        started_s = monotonic_s()

        def end(source: SnapshotSource) -> None:
            transport.close()
            view.release()
            if source.is_complete and self._times_s is not None:
                self._times_s.observe(monotonic_s() - started_s)
            self._open.discard(source)
            if ended is not None:
                ended()

        source = SnapshotSource(process, reader, end, form, self._backend)
        self._open.add(source)
        return source
