"""A machine's disk: real files, and a record of what fsync has made durable in them.

A power loss keeps, of each file, any of the sectors written since its fsync. Of each directory it
keeps the changes since its fsync up to some point, whatever happens to other directories.
"""

import errno
import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from tests.simulation.world.kernel import Kernel, around
lazy from tests.simulation.world.seams import Patches

SECTOR_BYTES = 512
Listing = dict[str, "Inode | None"]
"""A directory's entries. None is a subdirectory."""
Image = dict[str, bytes | None]
"""The files of a disk, by their paths below its root. None is a directory."""
Watcher = Callable[[str, str], object]
"""Called with an action and a file's name. It may kill the process.

The actions are "fsync" just before one takes effect, and "fsynced", "rename", "unlink" and
"truncate" just after.
"""
_CLEAN = (1 << 62, 0)


class Inode:
    """A file, kept open: after a power loss, one that was deleted may be back.

    Attributes:
        dirty: the range that `pwrite` and `ftruncate` have changed since the last fsync.
        dropped: sectors that a failed fsync marked clean. They reach the disk only if rewritten.
        changes, fsyncs: count the changes of `dirty`, and the fsyncs that have begun.
        version: the number of the fsync that `durable` is from.
    """

    def __init__(self, path: str) -> None:
        self.fd = os.open(path, os.O_RDONLY)
        self.name = os.path.basename(os.path.realpath(path))
        self.durable = bytearray()
        self.dirty = _CLEAN
        self.dropped: set[int] = set()
        self.changes = self.fsyncs = self.version = 0

    def read(self) -> bytes:
        return os.pread(self.fd, os.fstat(self.fd).st_size, 0)

    def touch(self, start: int, stop: int) -> None:
        self.dirty = min(start, self.dirty[0]), max(stop, self.dirty[1])
        self.changes += 1


class Disk:
    """Attributes:
    latency_s: the mean time of an fsync.
    is_stalled: no fsync completes.
    wal_fsync: a token for the WAL fsync in progress, or None.
    is_full: whatever needs a new block fails.
    error_rate: the share of fsyncs that fail.
    errors: counts the injected errors.
    """

    def __init__(
        self, kernel: Kernel, root: Path, latency_s: float, sector_bytes: int = SECTOR_BYTES
    ) -> None:
        root.mkdir()
        self.root = root
        self.latency_s = latency_s
        self.sector_bytes = sector_bytes
        self.is_stalled = False
        self.wal_fsync: object = None
        self.is_full = False
        self.error_rate = 0.0
        self.errors = 0
        self.watchers: list[Watcher] = []
        self._root = str(root)
        self._kernel = kernel
        self._rng = kernel.rng(f"{root.name}/disk")
        self._inodes: dict[int, Inode] = {}
        self._torn: Inode | None = None
        self._listings: dict[str, list[Listing]] = {}

    # System calls, on a simulated thread.

    def fsync(self, fd: int) -> None:
        status, path = os.fstat(fd), f"/proc/self/fd/{fd}"
        if stat.S_ISDIR(status.st_mode):
            self._fsync_directory(os.readlink(path))
        else:
            self.fsync_file(self.inode(status.st_ino, path))

    def fsync_file(self, inode: Inode) -> None:
        size, durable, sector = os.fstat(inode.fd).st_size, inode.durable, self.sector_bytes
        # Only segments are written by nothing but `pwrite`. Later writes are not covered.
        start, stop = inode.dirty if inode.name.endswith(".wal") else (0, size)
        start = min(start, size) // sector * sector
        content = os.pread(inode.fd, max(min(stop, size) - start, 0), start)
        inode.fsyncs += 1
        number, changes = inode.fsyncs, inode.changes
        try:
            self._wait(inode.name, grows=size > len(durable))
        except OSError:
            if durable:
                inode.dropped.update(self._differing(durable, inode.read()))
            raise
        if number > inode.version:
            inode.version = number
            kept = {one: self._sector(durable, one) for one in inode.dropped}
            durable += bytes(max(size - len(durable), 0))
            durable[start : start + len(content)] = content
            self._put_back(durable, kept, size)
        if changes == inode.changes:
            inode.dirty = _CLEAN
        self._tell("fsynced", inode.name)

    def _fsync_directory(self, path: str) -> None:
        listing, name = self._note_listing(path), os.path.basename(path)
        self._wait(name, grows=False)
        listings = self._listings[path]
        del listings[: next((n for n, one in enumerate(listings) if one is listing), 0)]
        self._tell("fsynced", name)

    def _wait(self, name: str, *, grows: bool) -> None:
        kernel, is_wal = self._kernel, name.endswith(".wal")
        if is_wal:
            self.wal_fsync = object()
        kernel.thread.sleep(around(self._rng, self.latency_s))
        while self.is_stalled:
            kernel.thread.sleep(0.05)
        if is_wal:
            self.wal_fsync = None
        self._tell("fsync", name)
        if grows:
            self.allocate()
        if self.error_rate and self._rng.random() < self.error_rate:
            self._raise(errno.EIO)

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        status, stop = os.fstat(fd), offset + len(data)
        if stop > status.st_size:
            self.allocate()
        inode = self.inode(status.st_ino, f"/proc/self/fd/{fd}")
        inode.touch(offset, stop)
        if inode.dropped and data:
            sector = self.sector_bytes
            inode.dropped -= set(range(offset // sector, (stop - 1) // sector + 1))
        return os.pwrite(fd, data, offset)

    def truncated(self, fd: int, size: int) -> None:
        inode = self.inode(os.fstat(fd).st_ino, f"/proc/self/fd/{fd}")
        inode.touch(size, max(size, len(inode.durable)))
        inode.dropped = {one for one in inode.dropped if (one + 1) * self.sector_bytes <= size}
        self._tell("truncate", inode.name)

    def changed(self, action: str, path: str) -> None:
        """Record that a file was deleted, or renamed to `path`."""
        if path.startswith(self._root):
            directory, name = os.path.split(path)
            self._note_listing(directory)
            self._tell(action, name)

    def allocate(self) -> None:
        if self.is_full:
            self._raise(errno.ENOSPC)

    def _raise(self, number: int) -> None:
        self.errors += 1
        raise OSError(number, os.strerror(number))

    def _tell(self, action: str, name: str) -> None:
        for watcher in tuple(self.watchers):
            watcher(action, name)

    def inode(self, number: int, path: str) -> Inode:
        if number not in self._inodes:
            self._inodes[number] = Inode(path)
        return self._inodes[number]

    def _list(self, directory: str) -> Listing:
        listing: Listing = {}
        for entry in sorted(os.scandir(directory), key=lambda entry: entry.name):
            if entry.is_dir():
                listing[entry.name] = None
            else:
                inode = listing[entry.name] = self.inode(entry.inode(), entry.path)
                inode.name = entry.name
        return listing

    def _note_listing(self, directory: str) -> Listing:
        listings, listing = self._listings.setdefault(directory, [{}]), self._list(directory)
        if listing != listings[-1]:
            listings.append(listing)
        return listings[-1]

    # What a power loss may leave.

    def listings(self, directory: str) -> list[Listing]:
        """Return a directory below the root as it is durable, and after each later change."""
        path = self._root
        for name in directory.split("/"):
            if name not in self._listings.get(path, [{}])[0]:
                return [{}]
            path = f"{path}/{name}"
        return self._listings.get(path, [{}])

    def image(self, rng: Random | None = None, directory: str = "") -> Image:
        """Return what is durable, and with `rng` a random part of the rest."""
        path = self._root + directory
        listings = self._listings.get(path, [{}])
        listing = listings[0]
        if rng is not None and rng.random() < 0.6:
            listing = rng.choice([*listings[1:], self._list(path)])
        image: Image = {}
        for name, inode in listing.items():
            below = f"{directory}/{name}"
            if inode is None:
                image |= {below: None} | self.image(rng, below)
            else:
                image[below] = self._survivor(inode, rng) if rng else bytes(inode.durable)
        return image

    def _survivor(self, inode: Inode, rng: Random) -> bytes:
        old, new = bytes(inode.durable), inode.read()
        is_torn = inode is self._torn
        if old == new or (rng.random() < 0.25 and not is_torn):
            return old
        changed, kind = self._differing(old, new), rng.random()
        if kind < 0.5:
            spared = is_torn and len(changed) > 1  # the first sector is kept, and the last lost
            lost = changed[rng.randint(spared, len(changed) - spared) :]
        elif kind < 0.8:
            lost = rng.sample(changed, min(1, len(changed)))
        else:
            lost = [one for one in changed if rng.random() < 0.5]
        size = len(new)
        if size > len(old) and rng.random() < 0.3:  # a file's size is written apart from its data
            size = max(len(old), rng.randint(0, size) // self.sector_bytes * self.sector_bytes)
        mixed = bytearray(new)
        sectors = {one: self._sector(old, one) for one in {*lost, *inode.dropped}}
        self._put_back(mixed, sectors, size)
        return bytes(mixed)

    def _sector(self, content: bytes, number: int) -> bytes:
        size = self.sector_bytes
        return content[number * size : (number + 1) * size].ljust(size, b"\0")

    def _differing(self, old: bytes, new: bytes) -> list[int]:
        size, old = self.sector_bytes, old[: len(new)].ljust(len(new), b"\0")
        starts = range(0, len(new), size)
        return [at // size for at in starts if old[at : at + size] != new[at : at + size]]

    def _put_back(self, content: bytearray, sectors: dict[int, bytes], size: int) -> None:
        for number, sector in sectors.items():
            if (start := number * self.sector_bytes) < size:
                content[start : start + len(sector)] = sector
        del content[size:]

    # Faults.

    def aim_at_write(self, name: str) -> bool:
        """Have the next power loss tear the pending write to a file, if it spans sectors."""
        inode = next(one for one in reversed(self._inodes.values()) if one.name == name)
        if len(self._differing(inode.durable, inode.read())) < 2:
            return False
        self._torn = inode
        return True

    def lose_power(self) -> None:
        """Keep what is durable, and a random part of the rest. No process may be left."""
        self.load(self.image(self._rng))

    def load(self, image: Image) -> None:
        """Replace the disk's content with an image, all of it durable."""
        self.close()
        shutil.rmtree(self.root)
        directories = [self._root + path for path in ("", *image) if image.get(path) is None]
        for directory in directories:
            os.mkdir(directory, 0o700)
        for below, content in image.items():
            if content is not None:
                path = self._root + below
                Path(path).write_bytes(content)
                self.inode(os.stat(path).st_ino, path).durable += content
        self._listings = {path: [self._list(path)] for path in directories}

    def close(self) -> None:
        for inode in self._inodes.values():
            os.close(inode.fd)
        self._inodes.clear()


def install(patches: Patches, kernel: Kernel) -> None:
    """Tell the disks of deletions, renames and truncations. `pathlib` calls `os` itself."""

    def observe(name: str, tell: Callable[..., object]) -> None:
        call = getattr(os, name)

        def observed(*arguments: Any, **options: Any) -> None:
            call(*arguments, **options)
            if disk := kernel.thread and getattr(kernel.thread.process.host, "disk", None):
                tell(disk, *arguments)

        patches.set(os, name, observed)

    observe("unlink", lambda disk, path: disk.changed("unlink", os.fspath(path)))
    observe("ftruncate", Disk.truncated)
    for name in ("rename", "replace"):
        observe(name, lambda disk, _, path: disk.changed("rename", os.fspath(path)))
