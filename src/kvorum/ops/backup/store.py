"""Where backups are kept: a folder, here or over SFTP, or what fsspec reaches (S3, GCS, Azure, …).

What has its name is whole: a folder and a file server get it under another name first, and object
stores show an object only when all of it has come.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.ops.backup.errors import MANIFEST, PART, StoreError, failures_told, part_of
from kvorum.ops.backup.remote import RemoteStore
from kvorum.ops.backup.sftp import SftpStore

__all__ = ["READ_BYTES", "FolderStore", "RemoteStore", "Store", "digest_of", "open_store"]

READ_BYTES: Final = 1 << 20


class Store(Protocol):
    """Files by name; a name may have folders in it. Every method may raise StoreError."""

    url: str

    def names(self, folder: str = "") -> list[str]:
        """The names of all complete files, or of those in one folder.

        A folder that may not be read is listed with its manifest alone, so that opening it fails.
        """
        ...

    def put(self, name: str, source: Path) -> None:
        """Store a file, durably. Afterwards all of it is there, or (after an error) none."""
        ...

    def open(self, name: str) -> BinaryIO: ...

    def remove(self, name: str) -> None:
        """Remove a file, if it is there."""
        ...


def open_store(url: str, *, may_be_down: bool = False) -> Store:
    """The store at a URL, or in the folder of that path.

    A remote store that may be down is first contacted when it is used. Any remote store
    reconnects after a failure.

    Raises:
        ConfigError: a package is missing; or the folder is, and the store must not be down.
    """
    protocol, parted, _ = url.partition("://")
    if not parted or protocol == "file":
        folder = Path(url.removeprefix("file://"))
        if not (may_be_down or folder.is_dir()):
            raise ConfigError(f"there is no folder {folder}; make it, or mount what belongs there")
        return FolderStore(folder)
    if protocol == "sftp":
        return SftpStore(url)
    return RemoteStore(url, may_be_down=may_be_down)


def digest_of(store: Store, name: str) -> str:
    """SHA-256 of what a store really has."""
    total = sha256()
    with failures_told(store.url), store.open(name) as file:
        while piece := file.read(READ_BYTES):
            total.update(piece)
    return total.hexdigest()


class FolderStore:
    """A local folder. It is never created: one that is missing may be an unmounted disk."""

    def __init__(self, folder: Path) -> None:
        self.url = str(folder)
        self.folder = folder

    def check_present(self) -> None:
        """Raises StoreError if the folder is missing."""
        if not self.folder.is_dir():
            raise StoreError(f"the store {self.url}: the folder is gone, or not mounted")

    def names(self, folder: str = "") -> list[str]:
        with failures_told(self.url):
            self.check_present()
            found = []
            for entry in [folder] if folder else os.listdir(self.folder):
                try:
                    found += [f"{entry}/{file}" for file in os.listdir(self.folder / entry)]
                except NotADirectoryError:
                    found.append(entry)
                except PermissionError:
                    found.append(f"{entry}/{MANIFEST}")
                except FileNotFoundError:
                    self.check_present()  # else it was only removed meanwhile
        return sorted(one for one in found if not one.endswith(PART) and not one.startswith("."))

    def put(self, name: str, source: Path) -> None:
        final = self.folder / name
        part = final.with_name(part_of(final.name))
        with failures_told(self.url):
            self.check_present()
            if not final.parent.is_dir():
                final.parent.mkdir(mode=0o700)
                fsync_directory(self.folder)
            try:
                with (
                    source.open("rb") as original,
                    open(part, "wb", opener=_private) as copy,
                ):
                    shutil.copyfileobj(original, copy, READ_BYTES)
                    copy.flush()
                    os.fsync(copy.fileno())
                os.replace(part, final)
            except BaseException:
                with suppress(OSError):
                    part.unlink(missing_ok=True)
                raise
            fsync_directory(final.parent)

    def open(self, name: str) -> BinaryIO:
        with failures_told(self.url):
            return (self.folder / name).open("rb")

    def remove(self, name: str) -> None:
        path = self.folder / name
        with failures_told(self.url):
            if path.parent != self.folder and path.parent.is_symlink():
                path.parent.unlink()  # what it leads to is outside of the store
            path.unlink(missing_ok=True)
            if path.parent != self.folder:
                left = list(path.parent.glob("*")) if path.parent.is_dir() else []
                if all(one.suffix == PART for one in left):
                    shutil.rmtree(path.parent, ignore_errors=True)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, 0o600)
