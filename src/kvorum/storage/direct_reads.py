"""Reads a file from the disk, past the page cache, and separately what the cache has of it."""

import errno
import mmap
import os
from contextlib import suppress
from pathlib import Path
from typing import Final
lazy import ctypes

from kvorum.files.pinned import DESCRIPTORS
from kvorum.storage.bbolt.pages import read_at
from kvorum.storage.damage import unreadable

BLOCK_BYTES: Final = mmap.PAGESIZE
"""The unit of the page cache. It is also aligned enough for O_DIRECT."""


class DirectFile:
    """The file that is open as `fd`. Without O_DIRECT in its file system, all reads are ordinary.

    Attributes:
        reads_count, read_bytes: what `read` has asked of the disk.
    """

    def __init__(self, path: Path, fd: int) -> None:
        self._path, self._fd = path, fd
        self._direct_fd = fd
        with suppress(OSError):
            flags = os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC
            self._direct_fd = os.open(f"{DESCRIPTORS}/{fd}", flags)
        self._cached_blocks: set[int] = set()
        self.reads_count = self.read_bytes = 0

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes from the disk. Raises DamageError for an I/O error."""
        skipped = offset % BLOCK_BYTES
        start, padded = offset - skipped, skipped + size + -(skipped + size) % BLOCK_BYTES
        self.reads_count += 1
        self.read_bytes += padded
        with mmap.mmap(-1, padded, mmap.MAP_PRIVATE) as buffer:  # it is aligned
            try:
                count = os.preadv(self._direct_fd, [buffer], start)
            except OSError as error:
                if error.errno == errno.EIO:
                    raise unreadable(self._path, offset) from error
                if error.errno != errno.EINVAL:
                    raise
                count = os.preadv(self._fd, [buffer], start)  # O_DIRECT opens, but cannot read
            with suppress(ImportError, ValueError):  # no `ctypes`; or past the file's end
                self._cached_blocks.update(_cached_blocks(self._fd, start, count))
            return buffer[skipped : min(count, skipped + size)]

    def cached(self, offset: int, size: int) -> bytes | None:
        """Return the page cache's copy of bytes that `read` has returned, if it has them all.

        Reading others would load them, and so evict what the member uses.
        """
        blocks = range(offset // BLOCK_BYTES, (offset + size - 1) // BLOCK_BYTES + 1)
        is_cached = self._cached_blocks.issuperset(blocks)
        return read_at(self._path, self._fd, offset, size) if is_cached else None

    def close(self) -> None:
        if self._direct_fd != self._fd:
            os.close(self._direct_fd)


def _cached_blocks(fd: int, offset: int, size: int) -> list[int]:
    """Return the numbers of a range's blocks that are in the page cache. Source: mincore(2)."""
    # No ctypes array: each length has a type of its own, which is a reference cycle.
    states = bytearray(-(-size // BLOCK_BYTES))
    with mmap.mmap(fd, size, access=mmap.ACCESS_COPY, offset=offset) as mapped:
        ctypes.pythonapi.mincore(_address(mapped), ctypes.c_size_t(size), _address(states))
    return [block for block, state in enumerate(states, offset // BLOCK_BYTES) if state & 1]


def _address(buffer: mmap.mmap | bytearray) -> ctypes.c_void_p:
    return ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(buffer)))
