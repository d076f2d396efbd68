"""A machine's disk: real files, and a record of what fsync has made durable in them."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb

from kvorum.storage.lmdb_file import is_lmdb
from tests.simulation.kernel import Kernel, around

SECTOR_BYTES = 512
Listing = dict[str, "_Inode | None"]
"""A directory's entries. None is a subdirectory."""


class _Inode:
    """A file, kept open: after a power loss, one that was deleted may be back."""

    def __init__(self, path: str) -> None:
        self.fd = os.open(path, os.O_RDONLY)
        self.durable = b""
        self.dropped: set[int] = set()
        """Sectors that a failed fsync marked clean. They reach the disk only if written again."""

    def read(self) -> bytes:
        return os.pread(self.fd, os.fstat(self.fd).st_size, 0)


class Disk:
    """Attributes:
    latency_s: the mean time of an fsync.
    is_stalled: no fsync completes.
    is_full: whatever needs a new block fails.
    error_rate: the share of fsyncs that fail.
    on_fsync: called before and after each fsync takes effect; it may kill the process.
    errors: counts the injected errors.
    """

    def __init__(self, kernel: Kernel, root: Path, latency_s: float) -> None:
        root.mkdir()
        self.root = root
        self.latency_s = latency_s
        self.is_stalled = False
        self.is_full = False
        self.error_rate = 0.0
        self.on_fsync: Callable[[], object] = lambda: None
        self.errors = 0
        self._kernel = kernel
        self._rng = kernel.rng(f"{root.name}/disk")
        self._inodes: dict[int, _Inode] = {}
        self._listings: dict[str, Listing] = {}

    # System calls, on a simulated thread.

    def fsync(self, fd: int) -> None:
        path = f"/proc/self/fd/{fd}"
        if os.path.isdir(path):
            self._fsync_directory(os.readlink(path))
        else:
            self.fsync_file(self.inode(path))

    def fsync_file(self, inode: _Inode) -> None:
        content = inode.read()  # later writes are not covered
        try:
            self._wait(grows=len(content) > len(inode.durable))
        except OSError:
            if inode.durable and not is_lmdb(inode.durable):
                inode.dropped.update(_differing(inode.durable, content))
            raise
        inode.durable = _mixed(content, inode.durable, inode.dropped) if inode.dropped else content
        self.on_fsync()

    def _fsync_directory(self, path: str) -> None:
        listing = self._list(path)
        self._wait(grows=False)
        self._listings[path] = listing
        self.on_fsync()

    def _wait(self, *, grows: bool) -> None:
        kernel = self._kernel
        kernel.thread.sleep(around(self._rng, self.latency_s))
        while self.is_stalled:
            kernel.thread.sleep(0.05)
        self.on_fsync()
        if grows:
            self.allocate()
        if self.error_rate and self._rng.random() < self.error_rate:
            self._raise(errno.EIO)

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        stat = os.fstat(fd)
        if offset + len(data) > stat.st_size:
            self.allocate()
        if (inode := self._inodes.get(stat.st_ino)) and inode.dropped:
            last = offset + len(data) - 1
            inode.dropped -= set(range(offset // SECTOR_BYTES, last // SECTOR_BYTES + 1))
        return os.pwrite(fd, data, offset)

    def allocate(self) -> None:
        if self.is_full:
            self._raise(errno.ENOSPC)

    def _raise(self, number: int) -> None:
        self.errors += 1
        raise OSError(number, os.strerror(number))

    def inode(self, path: str) -> _Inode:
        number = os.stat(path).st_ino
        if number not in self._inodes:
            self._inodes[number] = _Inode(path)
        return self._inodes[number]

    def _list(self, directory: str) -> Listing:
        entries = sorted(os.scandir(directory), key=lambda entry: entry.name)
        kept = (entry for entry in entries if not entry.name.endswith("-lock"))
        return {entry.name: None if entry.is_dir() else self.inode(entry.path) for entry in kept}

    # Faults.

    def lose_power(self) -> None:
        """Keep what is durable, and a random part of the rest. No process may be left."""
        image = self._image(str(self.root))
        self.close()
        shutil.rmtree(self.root)
        for path, content in image.items():
            if content is None:
                os.mkdir(path, 0o700)
            else:
                Path(path).write_bytes(content)
                self.inode(path).durable = content
        self._listings = {path: self._list(path) for path in image if image[path] is None}

    def _image(self, directory: str) -> dict[str, bytes | None]:
        listing = self._listings.get(directory, {})
        if self._rng.random() < 0.3:
            listing = self._list(directory)
        image: dict[str, bytes | None] = {directory: None}
        for name, inode in listing.items():
            path = f"{directory}/{name}"
            image |= self._image(path) if inode is None else {path: self._survivor(inode)}
        return image

    def _survivor(self, inode: _Inode) -> bytes:
        old, new = inode.durable, inode.read()
        if old == new or self._rng.random() < 0.5:
            return old
        if is_lmdb(old):
            return new  # its commits are atomic; tests/robustness/power_loss tears its pages
        changed = _differing(old, new)
        if self._rng.random() < 0.5:
            lost = set(changed[self._rng.randint(0, len(changed)) :])
        else:
            lost = {sector for sector in changed if self._rng.random() < 0.5}
        return _mixed(new, old, lost | inode.dropped)

    def close(self) -> None:
        for inode in self._inodes.values():
            os.close(inode.fd)
        self._inodes.clear()


def _sector(content: bytes, number: int) -> bytes:
    return content[number * SECTOR_BYTES : (number + 1) * SECTOR_BYTES].ljust(SECTOR_BYTES, b"\0")


def _differing(old: bytes, new: bytes) -> list[int]:
    sectors = range(-(-len(new) // SECTOR_BYTES))
    return [number for number in sectors if _sector(old, number) != _sector(new, number)]


def _mixed(new: bytes, old: bytes, old_sectors: set[int]) -> bytes:
    mixed = bytearray(new)
    for number in old_sectors:
        if number * SECTOR_BYTES < len(new):
            mixed[number * SECTOR_BYTES : (number + 1) * SECTOR_BYTES] = _sector(old, number)
    return bytes(mixed[: len(new)])


class Lmdb:
    """An LMDB environment whose fsyncs go to the simulated disk.

    Without `metasync`, a commit fsyncs the file and then writes its meta page. So it makes the
    commit before it durable, and may itself be undone.
    """

    def __init__(self, kernel: Kernel, path: str, *, sync: bool = True, **options: Any) -> None:
        self._process = process = kernel.thread.process
        self._disk: Disk = process.host.disk
        self._syncs = sync
        self._environment = lmdb.open(path, sync=False, **options)
        self._inode = None if options.get("readonly") else self._disk.inode(path)
        process.resources[self] = self._environment.close

    def __getattr__(self, name: str) -> Any:
        return getattr(self._environment, name)

    def begin(self, *, write: bool = False, **options: Any) -> lmdb.Transaction:
        if write and self._syncs:
            self.sync(True)
        return self._environment.begin(write=write, **options)

    def sync(self, force: bool) -> None:
        try:
            self._disk.fsync_file(self._inode)
        except OSError as error:
            raise lmdb.DiskError(error.strerror) from None

    def copyfd(self, fd: int, **options: Any) -> None:
        path = self._process.host.scratch()
        with path.open("w+b") as file:
            self._environment.copyfd(file.fileno(), **options)
        content = path.read_bytes()
        path.unlink()
        self._process.worker.write(content)

    def close(self) -> None:
        self._process.resources.pop(self, None)
        self._environment.close()
