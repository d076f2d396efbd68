"""Read-only access to a database file in bbolt's format, or in the LMDB of releases up to 0.8.0.

Files from users, such as backups or copied data directories, are opened with `open_database`. It
detects the format and validates everything that it reads.
"""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Final, Protocol, Self

from kvorum.errors import ConfigError
from kvorum.storage.bbolt import BoltFile, is_bolt
from kvorum.storage.bbolt.layout import Source
lazy from kvorum.storage.lmdb import LmdbFile, is_lmdb

Row = tuple[bytes, bytes]
Progress = Callable[[int, int], None]
"""Called with `(bytes done, total bytes)`, at most once for a chunk of rows."""

_HEAD_BYTES: Final = 64 * 1024
_LOOKS_LIKE: Final = (
    (b"\x1f\x8b", "a gzip file; decompress it first"),
    (b"\x28\xb5\x2f\xfd", "a zstd file; decompress it first"),
    (b"\xfd7zXZ\0", "an xz file; decompress it first"),
    (b"BZh", "a bzip2 file; decompress it first"),
    (b"PK\x03\x04", "a zip file; unpack it first"),
    (b"age-encryption.org/", "an encrypted file; decrypt it first"),
    (b"SQLite format 3\0", "an SQLite database"),
    (b"{", "JSON text"),
    (b"<", "a text with markup"),
)


class NotADatabaseError(ConfigError):
    """The file is readable, but is not a database."""


class DatabaseFile(Protocol):
    """A database file opened for reading. It is a context manager."""

    path: Path
    size_bytes: int
    """Up to bbolt's high-water mark or LMDB's last page, free pages included."""

    def bucket_names(self) -> list[bytes]:
        """Return the bucket names, sorted."""
        ...

    def rows(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Row]]:
        """Yield the rows from `start` in key order, in chunks of at most a few MiB or one row.

        A missing bucket has no rows.

        Raises:
            CorruptionError: a page that had to be read is corrupt.
        """
        ...

    def get(self, bucket: bytes, key: bytes) -> bytes | None: ...

    def last(self, bucket: bytes) -> Row | None:
        """Return the row with the highest key, or None without rows."""
        ...

    def check(self) -> list[str]:
        """Verify the whole file and return its problems."""
        ...

    def close(self) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...


def open_database(path: Path, *, lock: bool = True) -> DatabaseFile:
    """Open a database file read-only. For `lock`, see `BoltFile.open`.

    Raises:
        ConfigError: the file is missing, unreadable, or not a database.
        CorruptionError: the database is corrupt.
    """
    head = _read_head(path)
    if is_lmdb(path):
        return LmdbFile(path)
    if is_bolt(path):
        return BoltFile.open(path, lock=lock)
    raise NotADatabaseError(
        f"{path} is not an etcd database: expected a snapshot, or a copy of member/snap/db"
        f" written by Kvorum or stock etcd; it looks like {_looks_like(head)}"
    )


def sources_of(database: DatabaseFile) -> list[tuple[bytes, Source]]:
    """Return each bucket's name with the source of its rows, to write a bbolt file."""
    read = database.packed_rows if isinstance(database, BoltFile) else database.rows
    return [(name, partial(read, name)) for name in database.bucket_names()]


def check_rows(database: DatabaseFile, *, but: bytes = b"") -> Generator[None]:
    """Read all buckets `but` one, a chunk in each step. Raises CorruptionError."""
    for name in database.bucket_names():
        for _ in database.rows(name) if name != but else ():
            yield


def _read_head(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(_HEAD_BYTES)
    except FileNotFoundError:
        raise ConfigError(f"{path}: there is no such file") from None
    except IsADirectoryError:
        raise ConfigError(
            f"{path} is a directory, not a database file; the database of a data directory is"
            " member/snap/db in it"
        ) from None
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error


def _looks_like(head: bytes) -> str:
    if not head:
        return "an empty file"
    for magic, words in _LOOKS_LIKE:
        if head.startswith(magic):
            return words
    if not any(head):
        return "nothing but zeros"
    return f"something else (its first bytes are {head[:16].hex()})"
