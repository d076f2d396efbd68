"""Backup stores: a local directory, SFTP, or an object store (S3, GCS, Azure, …) through fsspec.

Writes are atomic: a directory and an SFTP server get a temporary file that is then renamed, and an
object store shows an object only when it is complete.
"""

import fcntl
import os
import shutil
import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import file_digest, sha256
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import BinaryIO, Final, Protocol

from kvorum.errors import ConfigError
from kvorum.files.durable import fsync_directory
from kvorum.files.presence import is_directory
from kvorum.ops.backup.stores.errors import (
    MANIFEST,
    PART,
    StoreError,
    Upload,
    temp_name,
    translate_store_errors,
)
from kvorum.ops.backup.stores.url import StoreUrl
lazy from kvorum.ops.backup.stores.remote import RemoteStore
lazy from kvorum.ops.backup.stores.sftp import SftpStore

READ_BYTES: Final = 1 << 20


class Store(Protocol):
    """A file store; names may contain directories. Every method may raise StoreError."""

    url: StoreUrl

    def names(self, directory: str = "") -> list[str]:
        """List one level: the complete files of a directory, or the top level's entries.

        An unreadable directory is listed with only its manifest, so that opening it fails.
        """
        ...

    def sizes(self, directory: str) -> dict[str, int | None]:
        """Like `names`, with each file's size in bytes; None if the store does not tell."""
        ...

    def put(self, name: str, source: Path) -> None:
        """Store a file atomically and durably."""
        ...

    def open(self, name: str) -> BinaryIO: ...

    def remove(self, name: str) -> None:
        """Remove a file if it exists."""
        ...

    def uploads(self, directories: Iterable[str]) -> list[Upload]:
        """Return the unfinished uploads that the store does not expire by itself.

        A store that has to list files to find them looks only in `directories`.
        """
        ...

    def abort(self, upload: Upload) -> None: ...


def open_store(url: str, *, may_be_down: bool = False) -> Store:
    """Return the store at a URL or a local path.

    With `may_be_down`, a remote store is first contacted when it is used. Any remote store
    reconnects after a failure.

    Raises:
        ConfigError: a package is missing; or the directory is, and `may_be_down` is false.
    """
    protocol, parted, _ = url.partition("://")
    if not parted or protocol == "file":
        directory = Path(url.removeprefix("file://"))
        if not (may_be_down or is_directory(directory)):
            shown = StoreUrl(str(directory))
            raise ConfigError(f"no such directory: {shown}; create it, or mount its file system")
        return DirectoryStore(directory)
    if protocol == "sftp":
        return SftpStore(url)
    return RemoteStore(url, may_be_down=may_be_down)


def place_of(store: Store) -> bytes:
    """Return what identifies a store, however its URL or path is spelled."""
    if isinstance(store, DirectoryStore):
        return os.fsencode(f"{socket.gethostname()}:{store.directory.resolve()}")
    return os.fsencode(store.url.unmasked.rstrip("/"))


def digest_of(store: Store, name: str, target: BinaryIO | None = None) -> str:
    """Read a stored file, into `target` if that is given, and return its SHA-256."""
    total = sha256()
    for block in _blocks(store, name):
        total.update(block)
        if target is not None:
            target.write(block)
    return total.hexdigest()


def _blocks(store: Store, name: str) -> Iterator[bytes]:
    with translate_store_errors(store.url, f"read {name}"), store.open(name) as file:
        while block := file.read(READ_BYTES):
            yield block


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return file_digest(file, "sha256").hexdigest()


def put_verified(store: Store, name: str, path: Path, sha256: str = "") -> None:
    """Store a file and verify it by reading it back. Pass its `sha256` if it is known.

    Raises:
        StoreError: the write failed, or the checksum differs; the file is then removed.
    """
    expected = sha256 or sha256_of(path)  # first: a hung store may outlive the file
    try:
        store.put(name, path)
    except StoreError:
        # An earlier attempt may have arrived and lost only its response. A store without overwrites
        # then denies every retry. In a directory, though, it may be the fsync that failed.
        with suppress(StoreError):
            if not isinstance(store, DirectoryStore) and digest_of(store, name) == expected:
                return
        raise
    if digest_of(store, name) != expected:
        store.remove(name)
        raise StoreError(
            f"the store {store.url}: {name} was corrupt when read back, and was removed"
        )


def put_bytes(store: Store, name: str, content: bytes = b"") -> None:
    """Store and verify a small file. An empty one is a marker, which fits on a full disk."""
    with NamedTemporaryFile(buffering=0) as file:
        file.write(content)
        put_verified(store, name, Path(file.name))


class DirectoryStore:
    """A local directory. It is never created: a missing one may be an unmounted disk."""

    def __init__(self, directory: Path) -> None:
        self.url = StoreUrl(str(directory))
        self.directory = directory

    def check_present(self) -> None:
        if not is_directory(self.directory):
            raise StoreError(f"the store {self.url}: the directory is missing or not mounted")

    def names(self, directory: str = "") -> list[str]:
        return sorted(name for name in self._list(directory) if not name.endswith(PART))

    def sizes(self, directory: str) -> dict[str, int | None]:
        return {name: _size_of(f"{self.directory}/{name}") for name in self.names(directory)}

    def uploads(self, directories: Iterable[str]) -> list[Upload]:
        uploads = []
        with translate_store_errors(self.url, "list uploads"):
            for name in (name for directory in directories for name in self._list(directory)):
                path = self.directory / name
                if name.endswith(PART) and not path.parent.is_symlink():
                    with suppress(FileNotFoundError):  # it has just been finished
                        uploads.append(Upload(name, path.stat().st_mtime, _is_locked(path)))
        return uploads

    def abort(self, upload: Upload) -> None:
        path = self.directory / upload.name
        with translate_store_errors(self.url, f"delete {upload.name}"):
            path.unlink(missing_ok=True)
        with suppress(OSError):  # not empty
            path.parent.rmdir()

    def _list(self, directory: str) -> list[str]:
        with translate_store_errors(self.url, f"list {directory}/"):
            self.check_present()
            if not directory:
                return [name for name in os.listdir(self.directory) if not name.startswith(".")]
            try:
                return [f"{directory}/{file}" for file in os.listdir(self.directory / directory)]
            except PermissionError:
                return [f"{directory}/{MANIFEST}"]
            except FileNotFoundError, NotADirectoryError:
                self.check_present()  # otherwise it was just removed concurrently
                return []

    def put(self, name: str, source: Path) -> None:
        final = self.directory / name
        part = final.with_name(temp_name(final.name))
        with translate_store_errors(self.url, f"write {name}"):
            self.check_present()
            if not is_directory(final.parent):
                final.parent.mkdir(mode=0o700)
                fsync_directory(self.directory)
            try:
                with (
                    source.open("rb") as original,
                    open(part, "wb", opener=open_private) as copy,
                ):
                    with suppress(OSError):  # it only tells `uploads` that the writer runs
                        fcntl.flock(copy, fcntl.LOCK_EX)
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
        with translate_store_errors(self.url, f"read {name}"):
            return (self.directory / name).open("rb")

    def remove(self, name: str) -> None:
        path = self.directory / name
        with translate_store_errors(self.url, f"delete {name}"):
            if path.parent != self.directory and path.parent.is_symlink():
                path.parent.unlink()  # its target is outside the store
            path.unlink(missing_ok=True)
            if path.parent != self.directory:
                with suppress(OSError), os.scandir(path.parent) as left:
                    if all(entry.name.endswith(PART) for entry in left):  # stops at the first file
                        shutil.rmtree(path.parent, ignore_errors=True)


def _size_of(path: str) -> int | None:
    try:
        return os.stat(path).st_size
    except OSError:  # reading it says why
        return None


def _is_locked(path: Path) -> bool | None:
    """Return whether the writer of a temporary file still holds its lock; None if unknown."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        return None
    return False


def open_private(path: str, flags: int) -> int:
    """Open a file with mode 0600; an `opener` for files with cluster data."""
    return os.open(path, flags | os.O_CLOEXEC, 0o600)
