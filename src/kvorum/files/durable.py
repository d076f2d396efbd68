"""File operations: directory fsync and lock, atomic replace, and the deletion of obsolete files."""

import errno
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
lazy import ctypes
lazy import fcntl
lazy import logging

_SYNC_FILE_RANGE_WRITE = 2


def fsync_directory(path: Path) -> None:
    """Fsync a directory, which makes creations, renames and deletions durable. Raises OSError."""
    if sys.platform == "win32":  # it cannot open a directory
        return
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


@contextmanager
def lock_directory(path: Path) -> Iterator[None]:
    """Wait for a directory's exclusive flock, and hold it. Raises OSError."""
    if sys.platform == "win32":  # it has no flock
        yield
        return
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)


def fsync_file(path: Path) -> None:
    """Fsync a file by its name. Raises OSError."""
    with path.open("r+b") as file:
        os.fsync(file.fileno())


def start_writeback(path: str | Path) -> None:
    """Ask Linux to start writing a file's dirty pages. Errors are left to the fsync.

    It would otherwise collect gigabytes, and then stall every fsync on that disk, also the WAL's.
    """
    if sys.platform == "linux":
        with suppress(ImportError, OSError), open(path, "rb") as file:
            whole = ctypes.c_int64(0), ctypes.c_int64(0)  # offset, and length (0: to the end)
            ctypes.CDLL(None).sync_file_range(file.fileno(), *whole, _SYNC_FILE_RANGE_WRITE)


def replace_file(path: Path, content: bytes, *, mode: int = 0o644) -> None:
    """Replace a file atomically and durably. Raises OSError."""
    # Mode 0600 until it is complete: it may be a private key.
    fd, beside = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with open(fd, "wb") as file:
            file.write(content)
            file.flush()
            os.chmod(fd if os.chmod in os.supports_fd else beside, mode)
            os.fsync(fd)
        os.replace(beside, path)
    except BaseException:
        os.unlink(beside)
        raise
    fsync_directory(path.parent)


def discard(path: Path) -> bool:
    """Delete a file that nothing needs, or else log a warning. Return whether it is gone."""
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        error.filename = str(path)  # a pinned path has another form in system calls
        logging.getLogger(__name__).warning("failed to delete an obsolete file: %s", error)
        return False
    return True


def suggest_remedy(error: BaseException) -> str:
    """Return what an operator should do about a failed write."""
    number = error.errno if isinstance(error, OSError) else None
    if isinstance(error, MemoryError) or number == errno.ENOMEM:
        return "raise the memory limit"
    if number in {errno.EMFILE, errno.ENFILE}:
        return "raise the limit on open files"
    if number in {errno.EACCES, errno.EPERM}:
        return "correct the owner and mode of the files"
    if number == errno.ENOENT:
        return "put the files back"
    return "free disk space or repair the disk"
