"""The WAL writer: appends and fsyncs what a member must persist before it responds.

`save` and `save_snapshot` are called by one thread at a time; encoding holds the GIL, while write
and fsync release it. Another thread may call `release_to` and `purge`.

After a failed write or fsync the disk's state is unknown (the kernel may have dropped the dirty
pages), so nothing is retried. Every later call raises, and a restart reads what is really there.

Source: etcd server/storage/wal/wal.go; docs/facts/disk.md, "WAL segments".
"""

import logging
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from threading import Lock
from time import monotonic
from typing import Final

from kvorum.base.histogram import SECONDS, Histogram
from kvorum.errors import ConfigError, KvorumError, describe_error
from kvorum.files.durable import fsync_directory, suggest_remedy
from kvorum.files.pinned import name_files, pin
from kvorum.files.presence import is_directory
from kvorum.proto.raftpb import Entry, HardState
from kvorum.wal import segments as files
from kvorum.wal.disposal import dispose
from kvorum.wal.pipeline import SegmentPipeline
from kvorum.wal.reader import ADVICE, Reading, WalContents, WalEnd, mapped, read_to_end
from kvorum.wal.records import METADATA, SNAPSHOT, STATE, Encoder, WalSnapshot, crc_frame
from kvorum.wal.segments import SEGMENT_BYTES, Segment

MAX_WALS: Final = 5

# Zeros are written this far ahead of the records, because an fsync into merely preallocated blocks
# must also update metadata. On ext4 with batches of 4.6 kB, the mean fdatasync takes 97 µs (p99.9:
# 0.5 ms) instead of 156. With 4 MiB, the fsync that writes the zeros takes 6 ms.
FILL_BYTES: Final = 256 << 10
_ZEROS: Final = bytes(FILL_BYTES)
_log: Final = logging.getLogger(__name__)


class WalFailedError(KvorumError):
    """A WAL write or fsync failed, and no further one is attempted. Restart the member."""


class WalMetrics:
    """A WAL's metrics since it was opened."""

    __slots__ = ("bytes_written", "fsyncs_s", "writes_s")

    def __init__(self) -> None:
        self.fsyncs_s = Histogram(SECONDS)
        self.writes_s = Histogram(SECONDS)
        self.bytes_written = 0
        """Bytes of records, without the zeros written ahead."""


class Wal:
    """An open WAL, from `create` or `open`."""

    def __init__(
        self,
        directory: Path,
        locked: list[tuple[Segment, int]],
        *,
        offset: int,
        crc: int,
        metadata: bytes,
        state: bytes | None,
        written_index: int,
        segment_bytes: int,
        fsync: bool,
    ) -> None:
        self.directory = directory
        self._locked = locked  # the segments still needed; the last is the current one
        self._locked_guard = Lock()
        self._fd = locked[-1][1]
        self._offset = offset
        self._filled = offset  # the end of the segment's written blocks
        self._encoder = Encoder(crc)
        self._metadata = metadata
        self._state = state
        self._written_index = written_index
        self._segment_bytes = segment_bytes
        self._fsync = fsync
        self._failure: BaseException | None = None
        self._closed = False
        self.metrics = WalMetrics()
        self._pipeline = SegmentPipeline(directory, segment_bytes)
        self._pipeline.start()

    @classmethod
    def create(
        cls,
        directory: Path,
        metadata: bytes,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        fsync: bool = True,
    ) -> Wal:
        """Create a WAL whose first segment holds `metadata` and the snapshot (0, 0).

        The segment is renamed into place, so creation is atomic. The directory is never replaced:
        it may be a symlink or a mount point, and hold other files such as `lost+found`.

        Raises:
            ConfigError: `directory` already has a WAL, or is not a directory.
            OSError: it cannot be written.
        """
        if os.path.lexists(directory) and not is_directory(directory):
            raise ConfigError(f"{directory} is neither a directory nor a link to one")
        directory.mkdir(mode=files.DIRECTORY_MODE, parents=True, exist_ok=True)
        encoder = Encoder(crc=0)
        head = crc_frame(0) + encoder.record(METADATA, metadata)
        head += encoder.record(SNAPSHOT, WalSnapshot().encode())
        building = directory / "first.tmp"
        building.touch(files.SEGMENT_MODE)
        fd = files.open_locked(building)  # truncate only under the lock: another process may use it
        try:
            if files.exists(directory):
                building.unlink(missing_ok=True)
                raise ConfigError(f"{directory} is not empty: it holds a member's WAL")
            os.ftruncate(fd, 0)
            files.reserve(fd, 0, segment_bytes)
            files.write_all(fd, head, 0)
            if fsync:
                os.fsync(fd)
            building.rename(Segment.named(directory, sequence=0, first_index=0).path)
            if fsync:
                fsync_directory(directory)
                fsync_directory(directory.parent)
            pin(Segment.named(directory, sequence=0, first_index=0).path, fd)
        except BaseException:
            os.close(fd)
            raise
        return cls(
            directory,
            [(Segment.named(directory, sequence=0, first_index=0), fd)],
            offset=len(head),
            crc=encoder.crc,
            metadata=metadata,
            state=None,
            written_index=0,
            segment_bytes=segment_bytes,
            fsync=fsync,
        )

    @classmethod
    def open(
        cls,
        directory: Path,
        start: WalSnapshot,
        *,
        lock: int | None = None,
        reading: Reading | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        fsync: bool = True,
    ) -> tuple[Wal, WalContents]:
        """Read the WAL from `start` and open it for appending.

        A torn write at the end is truncated, and its segment is kept as `*.broken`.

        Args:
            directory: the WAL directory.
            start: the loaded snapshot; (0, 0) if there is none.
            lock: the result of `lock_newest`, if the caller holds it. It may be closed afterwards.
            reading: the WAL from `start`, if the caller has read it under `lock`.
            segment_bytes: the segment size.
            fsync: whether to fsync.

        Raises:
            CorruptionError: the WAL is corrupt, or lacks `start`.
            ConfigError: another process has the WAL open.
            OSError: it cannot be read.
        """
        needed = files.segments_from(directory, start.index, ADVICE)
        locked: list[tuple[Segment, int]] = []
        try:
            for segment in needed[:-1]:
                locked.append((segment, files.open_locked(segment.path)))
            fd = files.open_locked(needed[-1].path) if lock is None else os.dup(lock)
            locked.append((needed[-1], fd))
            collector, end = reading or read_to_end(directory, start)
            if end.torn is not None:
                collector.contents.repaired = _keep_broken(end.segment.path, fsync=fsync)
            pin(needed[-1].path, fd)
            _secure_end(fd, end, segment_bytes, fsync=fsync)
        except BaseException:
            for _, fd in locked:
                os.close(fd)
            raise
        wal = cls(
            directory,
            locked,
            offset=end.offset,
            crc=end.crc,
            metadata=collector.contents.metadata,
            state=collector.state,
            written_index=collector.written_index,
            segment_bytes=segment_bytes,
            fsync=fsync,
        )
        return wal, collector.contents

    def save(
        self, hard_state: HardState | None, entries: Sequence[Entry], *, must_sync: bool
    ) -> None:
        """Append entries and then the HardState. With `must_sync`, fsync before returning.

        Raises:
            WalFailedError: this or an earlier write failed.
        """
        chunks = self._encoder.entries(entries) if entries else []
        if hard_state is not None and (hard_state.term or hard_state.vote or hard_state.commit):
            self._state = hard_state.encode()
            chunks.append(self._encoder.record(STATE, self._state))
        if not chunks:
            return
        if entries:
            self._written_index = entries[-1].index
        self._append(chunks, sync=must_sync)

    def save_snapshot(self, snapshot: WalSnapshot) -> None:
        """Append and fsync the record of a saved `.snap` file.

        Raises:
            WalFailedError: this or an earlier write failed.
        """
        self._written_index = max(self._written_index, snapshot.index)
        self._append([self._encoder.record(SNAPSHOT, snapshot.encode())], sync=True)

    def _append(self, chunks: list[bytes], *, sync: bool) -> None:
        assert not self._closed
        if self._failure is not None:
            raise self._failed() from self._failure
        try:
            end = self._offset + sum([len(chunk) for chunk in chunks])
            if end > self._filled:  # write zeros ahead; see `FILL_BYTES`
                chunks.append(_ZEROS[: max(self._segment_bytes - end, 0)])
                self._filled = end + len(chunks[-1])
            data = b"".join(chunks)
            started_s = monotonic()
            files.write_all(self._fd, data, self._offset)
            written_s = monotonic()
            metrics = self.metrics
            metrics.writes_s.observe(written_s - started_s)
            metrics.bytes_written += end - self._offset
            self._offset = end
            if sync and self._fsync:
                os.fdatasync(self._fd)
                metrics.fsyncs_s.observe(monotonic() - written_s)
            if self._offset >= self._segment_bytes:
                self._cut()
        except BaseException as error:
            self._failure = error
            raise self._failed() from error

    def _failed(self) -> WalFailedError:
        failure = self._failure
        assert failure is not None
        name_files(failure)  # replaces `/proc/self/fd` paths; see `files.pinned`
        return WalFailedError(
            f"{self._locked[-1][0].path}: the WAL could not be written ({describe_error(failure)});"
            f" {suggest_remedy(failure)}, then restart the member"
        )

    def _cut(self) -> None:
        """Cut to the next segment. It is renamed into place only after its fsync."""
        os.ftruncate(self._fd, self._offset)
        if self._fsync:
            os.fsync(self._fd)
        fd, path = self._pipeline.take()
        try:
            head = crc_frame(self._encoder.crc) + self._encoder.record(METADATA, self._metadata)
            if self._state is not None:
                head += self._encoder.record(STATE, self._state)
            files.write_all(fd, head, 0)
            last = self._locked[-1][0]
            segment = Segment.named(self.directory, last.sequence + 1, self._written_index + 1)
            if self._fsync:
                os.fsync(fd)
            path.rename(segment.path)
            if self._fsync:
                fsync_directory(self.directory)
            pin(segment.path, fd)  # paths in the directory fail once it loses this file
        except BaseException:
            os.close(fd)
            raise
        with self._locked_guard:
            self._locked.append((segment, fd))
        self._fd = fd
        self._offset = self._filled = len(head)
        self._pipeline.start()

    def release_to(self, index: int) -> None:
        """Unlock the segments that a restart from a snapshot at `index` does not need."""
        with self._locked_guard:
            while len(self._locked) > 1 and self._locked[1][0].first_index < index:
                os.close(self._locked.pop(0)[1])  # closing its descriptor unlocks it

    def purge(self, max_wals: int = MAX_WALS) -> list[Path]:
        """Delete the oldest unlocked segments beyond `max_wals` (0 keeps all), and return them."""
        return purge_segments(self.directory, max_wals)

    def close(self) -> None:
        """Fsync and close all files. Idempotent.

        Raises:
            WalFailedError: the fsync failed.
        """
        if self._closed:
            return
        self._closed = True
        self._pipeline.close()
        try:
            if self._fsync and self._failure is None:
                os.fdatasync(self._fd)
        except OSError as error:
            self._failure = error
            raise self._failed() from error
        finally:
            for _, fd in self._locked:
                os.close(fd)

    def __enter__(self) -> Wal:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def purge_segments(directory: Path, max_wals: int) -> list[Path]:
    """Delete old segments, stopping at the first that is locked or fails, to leave no gap."""
    removed = []
    for segment in files.list_segments(directory)[:-max_wals]:  # none for 0
        try:
            if files.is_locked(segment.path):
                break
            dispose(segment.path)
        except OSError as error:
            name_files(error)
            _log.warning("failed to purge a WAL segment, so all later ones stay too: %s", error)
            break
        removed.append(segment.path)
    return removed


def _keep_broken(path: Path, *, fsync: bool) -> Path:
    """Back up a torn segment before it is repaired."""
    broken = path.with_name(path.name + ".broken")
    shutil.copyfile(path, broken)
    if fsync:
        with broken.open("rb") as copy:
            os.fsync(copy.fileno())
        fsync_directory(path.parent)
    return broken


def _secure_end(fd: int, end: WalEnd, segment_bytes: int, *, fsync: bool) -> None:
    """Zero everything after the last record, and make the whole segment durable.

    What was just read may not be on disk: a killed process may not have fsynced it, and after a
    failed fsync the kernel marks the pages clean, so the next fsync does nothing. The last batch is
    therefore rewritten in place with the same bytes, which a crash cannot harm. That is usually a
    few kilobytes, and at most the segment. For the same reason the rest is cut off even if it reads
    as zeros, as in stock.
    """
    with mapped(end.segment.path) as data:
        last_batch = data[end.flushed : end.offset]
    os.ftruncate(fd, end.offset)
    files.reserve(fd, end.offset, segment_bytes)
    if fsync:
        files.write_all(fd, last_batch, end.flushed)
        os.fsync(fd)
        fsync_directory(end.segment.path.parent)  # the segment may have been renamed just before
