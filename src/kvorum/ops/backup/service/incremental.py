"""Incremental backups: batches captured revisions into segments and spools them on disk.

A segment stays in the spool until a store has it. The spool is bounded: when it is full the watch
is not read, and the member retains the history. `catalog.layout` defines segments and chains.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Final

from kvorum.datadir.incremental import KEY_KIND, LATE_KIND, encode, encode_time
from kvorum.mvcc.keyvalue import encode_tombstone
from kvorum.mvcc.revision import TOMBSTONE_MARK, row_key
from kvorum.ops.backup.catalog.codec import Packer
from kvorum.ops.backup.catalog.layout import SHA_DIGITS, Segment
from kvorum.ops.backup.catalog.lineage import witness_of
from kvorum.ops.backup.catalog.timeline import LATE_MS, clock_step_ms, read_clock
from kvorum.ops.backup.service.lease_ttls import LeaseTtls
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.tasks import RetryDelay
from kvorum.proto.kv_pb2 import Event
from kvorum.storage.buckets import encode_u64

MEMORY_BYTES_MAX: Final = 32 << 20
"""The limit for segments that wait to be packed."""
DISK_BYTES_MAX: Final = 1 << 30
SEGMENTS_MAX: Final = 20_000


@dataclass(frozen=True, slots=True, kw_only=True)
class IncrementalOptions:
    """When a segment is closed, and how often the stored chain is verified."""

    interval_s: float
    size_bytes_max: int
    verify_interval_s: float


@dataclass(frozen=True, slots=True)
class SpooledSegment:
    """A packed segment. It gets its name and predecessor when it joins a chain."""

    segment: Segment
    path: Path
    size_bytes: int
    unpacked_bytes: int
    boot_ms: int
    """Identifies the setting of the clock that dated it; see `Timestamp`."""


@dataclass(slots=True)
class _OpenSegment:
    first: int
    begin_ms: int
    boot_ms: int
    last: int = 0
    end_ms: int = 0
    witness_row: bytes = b""
    content: bytearray = field(default_factory=bytearray)
    leases: set[int] = field(default_factory=set)


class Spool:
    """A queue that takes revisions in order and yields packed `segments` one interval later.

    It is also the condition variable of one recording's tasks: see `wait_for`.
    """

    def __init__(
        self,
        directory: Path,
        packer: Packer,
        leases: LeaseTtls,
        incremental: IncrementalOptions,
        metrics: ServiceMetrics,
    ) -> None:
        self._directory, self._packer, self._leases = directory, packer, leases
        self._incremental, self._metrics = incremental, metrics
        self.segments: deque[SpooledSegment] = deque()
        self.released = 0
        """The last revision that has left the spool."""
        self._open: _OpenSegment | None = None
        self._closed_segments: deque[_OpenSegment] = deque()
        self._memory_bytes = self._disk_bytes = self._newest_ms = 0
        self._boot_ms = read_clock().boot_ms
        self._changed = asyncio.Event()

    def notify(self) -> None:
        """Wake all waiters so that they re-evaluate their conditions."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_for(self, condition: Callable[[], object]) -> None:
        while not condition():
            await self._changed.wait()

    @property
    def is_full(self) -> bool:
        return (
            self._memory_bytes > MEMORY_BYTES_MAX
            or self._disk_bytes > DISK_BYTES_MAX
            or len(self.segments) + len(self._closed_segments) > SEGMENTS_MAX
        )

    def add(self, revision: int, events: Sequence[Event], since_s: float) -> None:
        """Append, as backend rows, the events of a revision committed after `since_s` of uptime."""
        now_ms = self._now_ms()
        since_ms = self._boot_ms + int(since_s * 1000)
        is_late = now_ms - since_ms > LATE_MS
        begin_ms = since_ms if is_late else now_ms
        unpacked = self._open = self._open or _OpenSegment(revision, begin_ms, self._boot_ms)
        if is_late:
            unpacked.content += encode(LATE_KIND, encode_u64(since_ms))
        if now_ms != unpacked.end_ms:
            unpacked.content += encode_time(now_ms)
        unpacked.last, unpacked.end_ms = revision, now_ms
        for sub, event in enumerate(events):
            row, pair = row_key(revision, sub), event.kv
            if event.type == Event.DELETE:
                self._leases.note_delete()
                row, stored = row + TOMBSTONE_MARK, encode_tombstone(pair.key)
            else:
                stored = pair.SerializeToString()
                if pair.lease:
                    unpacked.leases.add(pair.lease)
                    self._leases.want(pair.lease)
            unpacked.content += encode(KEY_KIND, row, stored)
            if not sub:
                unpacked.witness_row = stored
        if len(unpacked.content) >= self._incremental.size_bytes_max:
            self.close_segment()

    def _now_ms(self) -> int:
        """Return a time that does not go back within a segment."""
        now = read_clock()
        if step_ms := clock_step_ms(self._boot_ms, now.boot_ms):
            self._metrics.report_progress(f"the clock was stepped by {step_ms / 1000:+.0f} s")
            self.close_segment()
            self._boot_ms, self._newest_ms = now.boot_ms, 0
        self._newest_ms = max(self._newest_ms, now.unix_ms)
        return self._newest_ms

    def close_segment(self) -> None:
        if self._open is not None:
            self._closed_segments.append(self._open)
            self._memory_bytes += len(self._open.content)
            self._open = None
            self.notify()

    async def run(self) -> None:
        """Pack segments until cancelled."""
        backoff = RetryDelay()
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._incremental.interval_s):
                    await self.wait_for(lambda: self._closed_segments)
            if not self._closed_segments:
                self.close_segment()
                continue
            unpacked = self._closed_segments[0]
            content = bytes(unpacked.content) + await self._leases.records(unpacked.leases)
            try:
                spooled = await asyncio.to_thread(self._pack, unpacked, content)
            except OSError as error:
                self._metrics.failed("spool", f"--work-dir: {error.strerror}; retrying")
                await backoff.wait()
                continue
            self._metrics.succeeded("spool")
            self._memory_bytes -= len(self._closed_segments.popleft().content)
            self._disk_bytes += spooled.size_bytes
            self.segments.append(spooled)
            self.notify()

    def _pack(self, unpacked: _OpenSegment, content: bytes) -> SpooledSegment:
        packed, path = (
            self._packer.pack_bytes(content),
            self._directory / f"{unpacked.first}.segment",
        )
        path.write_bytes(packed)
        segment = Segment(
            name="",
            first=unpacked.first,
            last=unpacked.last,
            begin_ms=unpacked.begin_ms,
            end_ms=unpacked.end_ms,
            sha256=sha256(packed).hexdigest()[:SHA_DIGITS],
            witness=witness_of(unpacked.witness_row, self._packer.suffix),
        )
        return SpooledSegment(segment, path, len(packed), len(content), unpacked.boot_ms)

    def after(self, revision: int) -> SpooledSegment | None:
        """Return the first segment that goes beyond a revision."""
        return next((segment for segment in self.segments if segment.segment.last > revision), None)

    def release(self, revision: int) -> None:
        """Remove the segments that end at or before a revision."""
        while self.segments and self.segments[0].segment.last <= revision:
            spooled = self.segments.popleft()
            spooled.path.unlink(missing_ok=True)
            self._disk_bytes -= spooled.size_bytes
            self.released = spooled.segment.last
            self.notify()
