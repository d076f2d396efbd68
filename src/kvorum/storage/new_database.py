"""Creates an empty database file."""

import os
from contextlib import suppress
from pathlib import Path

from kvorum.files.durable import fsync_directory
from kvorum.files.pinned import replace_own
from kvorum.storage.bbolt import write_bolt
from kvorum.storage.buckets import BUCKETS
from kvorum.storage.dirlock import FileLock


def create_if_missing(path: Path, *, fsync: bool, lock_wait_s: float) -> None:
    """Put a database without rows at `path`, atomically, if that is missing or has no bytes.

    Raises:
        ConfigError: another process holds the file's lock.
        OSError: it cannot be written.
    """
    with suppress(FileNotFoundError):
        if path.stat().st_size:
            return
    lock = FileLock(path, wait_s=lock_wait_s)
    try:
        if os.fstat(lock.fileno()).st_size == 0:  # else another process was faster
            _create(path, fsync=fsync)
    finally:
        lock.release()


def _create(path: Path, *, fsync: bool) -> None:
    beside = path.with_name(f"{path.name}.tmp.new")
    with open(beside, "wb", opener=open_private) as file:
        for _ in write_bolt(file, [(bucket.name, lambda: iter(())) for bucket in BUCKETS]):
            pass
        file.flush()
        if fsync:
            os.fsync(file.fileno())
    replace_own(beside, path)
    if fsync:
        fsync_directory(path.parent)


def open_private(path: str | Path, flags: int) -> int:
    """Open a file. A new one gets the database's mode, 0600."""
    return os.open(path, flags | os.O_CLOEXEC, 0o600)
