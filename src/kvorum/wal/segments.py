"""WAL segment files: names, locks and preallocation.

Source: docs/facts/disk.md, "Data directory" and "WAL segments".
"""

import errno
import fcntl
import os
import re
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.errors import ConfigError, CorruptionError
from kvorum.files.presence import is_directory

# 64 * 1000 * 1000, as in etcd.
SEGMENT_BYTES: Final = 64_000_000
SEGMENT_MODE: Final = 0o600
DIRECTORY_MODE: Final = 0o700
LOCK_WAIT_S: Final = 10.0
POLL_S: Final = 0.05

_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


@dataclass(frozen=True, slots=True, order=True)
class Segment:
    """One WAL file. It holds no entry below `first_index`."""

    sequence: int
    first_index: int
    path: Path

    @classmethod
    def named(cls, directory: Path, sequence: int, first_index: int) -> Segment:
        path = directory / f"{sequence:016x}-{first_index:016x}.wal"
        return cls(sequence, first_index, path)


def list_segments(directory: Path) -> list[Segment]:
    """Return the segments in `directory`, oldest first, ignoring other files."""
    segments = []
    for path in directory.iterdir():
        match = _NAME.fullmatch(path.name)
        if match is not None:
            segments.append(Segment(int(match[1], 16), int(match[2], 16), path))
    return sorted(segments)


def exists(directory: Path) -> bool:
    """Return whether `directory` holds a WAL."""
    return is_directory(directory) and bool(list_segments(directory))


def all_segments(directory: Path, advice: str) -> list[Segment]:
    """Return all segments of a WAL.

    Raises:
        CorruptionError: there is none, or the sequence has a gap.
    """
    segments = list_segments(directory) if is_directory(directory) else []
    if not segments:
        raise CorruptionError(directory, None, "wal: file not found", advice)
    _check_contiguous(directory, segments, advice)
    return segments


def segments_from(directory: Path, index: int, advice: str) -> list[Segment]:
    """Return the segments needed to read everything after `index`.

    Raises:
        CorruptionError: none covers it, or the sequence has a gap.
    """
    segments = list_segments(directory) if is_directory(directory) else []
    starts = [n for n, segment in enumerate(segments) if segment.first_index <= index]
    if not starts:
        reason = f"wal: file not found which matches the snapshot index '{index}'"
        raise CorruptionError(directory, None, reason, advice)
    _check_contiguous(directory, segments[starts[-1] :], advice)
    return segments[starts[-1] :]


def _check_contiguous(directory: Path, segments: list[Segment], advice: str) -> None:
    first = segments[0].sequence
    for sequence, segment in enumerate(segments, first):
        if segment.sequence != sequence:
            reason = (
                f"wal: file sequence numbers (starting from {first}) do not increase continuously:"
                f" {segment.path.name} follows number {sequence - 1}"
            )
            raise CorruptionError(directory, None, reason, advice)


def open_locked(path: Path, *, create: bool = False) -> int:
    """Open `path` with an exclusive flock, held until the descriptor is closed.

    Raises:
        ConfigError: another process holds the lock.
    """
    flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_TRUNC if create else 0)
    fd = os.open(path, flags, SEGMENT_MODE)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise ConfigError(
            f"{path} is in use by another process; stop that process, or give this member a data"
            " directory of its own"
        ) from None
    except BaseException:
        os.close(fd)
        raise
    return fd


def lock_newest(directory: Path, *, wait_s: float = LOCK_WAIT_S) -> int | None:
    """Lock the newest segment and return its descriptor, or None without a WAL.

    A WAL's writer always holds that lock. So the caller has the WAL and the data directory to
    itself until the descriptor and its duplicates are closed.

    Args:
        directory: the WAL directory.
        wait_s: how long to wait for another process, such as one that is shutting down.

    Raises:
        ConfigError: another process has the WAL open.
    """
    deadline_s = time.monotonic() + wait_s
    while is_directory(directory) and (segments := list_segments(directory)):
        newest = segments[-1]
        try:
            fd = open_locked(newest.path)
        except ConfigError:
            if time.monotonic() >= deadline_s:
                raise
            time.sleep(POLL_S)
            continue
        if list_segments(directory)[-1] == newest:
            return fd
        os.close(fd)  # its writer has cut a new segment meanwhile
    return None


def is_locked(path: Path) -> bool:
    """Return whether any process, this one included, holds the flock of `path`."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


def reserve(fd: int, start: int, stop: int) -> None:
    """Preallocate `[start, stop)` as zeros, extending the file to `stop` bytes.

    Raises:
        OSError: the disk is full.
    """
    if stop <= start:
        return
    try:
        os.posix_fallocate(fd, start, stop - start)
    except OSError as error:
        if error.errno not in {errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS}:
            raise
        os.ftruncate(fd, stop)


def write_all(fd: int, data: bytes | memoryview, offset: int) -> None:
    written = os.pwrite(fd, data, offset)
    while written < len(data):
        data = memoryview(data)[written:]
        offset += written
        written = os.pwrite(fd, data, offset)


def written_bytes(fd: int) -> int:
    """Return the file's length without its preallocated, unwritten tail.

    Skipping that saves reading 64 MB of zeros whenever a WAL is opened.
    """
    size, offset = os.fstat(fd).st_size, 0
    try:
        while offset < size:
            data = os.lseek(fd, offset, os.SEEK_DATA)
            offset = os.lseek(fd, data, os.SEEK_HOLE)
    except OSError as error:
        if error.errno != errno.ENXIO:  # no data after `offset`
            return size
    return offset
