"""A bbolt file opened for reading."""

import errno
import fcntl
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

from kvorum.errors import ConfigError, CorruptionError
from kvorum.storage.bbolt.check import check_file
from kvorum.storage.bbolt.format import (
    HEADER_BYTES,
    STAMPED_META_BYTES,
    Meta,
    has_magic,
    is_page_size,
    unpack_meta,
)
from kvorum.storage.bbolt.packed_rows import PackedRows
from kvorum.storage.bbolt.pages import (
    FIRST_DATA_PAGE,
    BadPage,
    Pages,
    Row,
    bucket_of,
    read_at,
)
from kvorum.storage.bbolt.tree import Owners, find, find_in, last_row, walk, walk_packed
from kvorum.storage.damage import ADVICE, DamageError

_ROOT_OWNER: Final = 1
_PAGE_SIZES: Final = tuple(filter(is_page_size, (1 << n for n in range(32))))


class _Bucket:
    """A top-level bucket: a tree of pages, or rows inline in the root bucket."""

    __slots__ = ("inline", "owner", "root")

    def __init__(self, root: int, inline: list[Row], owner: int) -> None:
        self.root, self.inline, self.owner = root, inline, owner  # `owner` is its ID in `Owners`


class BoltFile:
    """Reads a bbolt file; implements `kvorum.storage.files.DatabaseFile`.

    Any read may raise CorruptionError. Not thread-safe, but several `rows` iterators may be open.
    """

    def __init__(self, path: Path, fd: int, metas: list[Meta | str]) -> None:
        """Read the newest of `metas` through `fd`, which `close` closes. See `BoltFile.open`."""
        self.path, self._fd = path, fd
        self.meta = newest_meta(path, metas)
        self.stamp = self.meta.stamp
        self.size_bytes = self.meta.high_water * self.meta.page_size
        check_meta(path, fd, self.meta)
        self._pages = Pages.of_file(path, fd, self.meta)
        self._owners = Owners(self.meta.high_water)
        self._buckets = self._read_buckets()

    @classmethod
    def open(cls, path: Path, *, lock: bool = True) -> Self:
        """Open `path` read-only.

        Args:
            path: a database file. Trailing bytes (a snapshot's hash) are ignored.
            lock: reject a file that a running member has open, and keep members out meanwhile. Pass
                False if the caller holds the lock.

        Raises:
            ConfigError: the file cannot be opened, or is in use.
            CorruptionError: it is corrupt, or not a bbolt file.
        """
        try:
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        except OSError as error:
            raise ConfigError(f"{path} cannot be opened: {error.strerror}") from error
        try:
            if not stat.S_ISREG(os.fstat(fd).st_mode):
                raise ConfigError(f"{path} is not a regular file")
            if lock:
                _lock_shared(path, fd)
            return cls(path, fd, read_metas(path, fd))
        except BaseException:
            os.close(fd)
            raise

    def bucket_names(self) -> list[bytes]:
        return list(self._buckets)

    def rows(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Row]]:
        """Yield a bucket's rows from `start` in key order, in chunks of about 256 KiB.

        Reads about 1 GB/s with values of 1 KiB.
        """
        tree = self._buckets.get(bucket)
        if tree is None:
            return
        if not tree.root:
            rows = [row for row in tree.inline if row[0] >= start]
            if rows:
                yield rows
            return
        try:
            yield from walk(self._pages, tree.root, start, self._owners, tree.owner, bucket)
        except BadPage as bad:
            raise self._pages.damaged(bad, bucket) from bad

    def packed_rows(self, bucket: bytes) -> Iterator[PackedRows]:
        """Like `rows`, but faster to hash or copy."""
        tree = self._buckets.get(bucket)
        if tree is None or not tree.root:
            yield from map(PackedRows, self.rows(bucket))
            return
        try:
            yield from walk_packed(self._pages, tree.root, self._owners, tree.owner, bucket)
        except BadPage as bad:
            raise self._pages.damaged(bad, bucket) from bad

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        tree = self._buckets.get(bucket)
        if tree is None:
            return None
        if not tree.root:
            return find_in(tree.inline, key)
        try:
            return find(self._pages, tree.root, key, bucket)
        except BadPage as bad:
            raise self._pages.damaged(bad, bucket) from bad

    def last(self, bucket: bytes) -> Row | None:
        tree = self._buckets.get(bucket)
        if tree is None:
            return None
        if not tree.root:
            return tree.inline[-1] if tree.inline else None
        try:
            return last_row(self._pages, tree.root, bucket)
        except BadPage as bad:
            raise self._pages.damaged(bad, bucket) from bad

    def check(self) -> list[str]:
        """Return all problems of the file, with the texts of bbolt's own check."""
        return check_file(self._pages, self.meta)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
            self._pages.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read_buckets(self) -> dict[bytes, _Bucket]:
        buckets: dict[bytes, _Bucket] = {}
        root = self.meta.root
        try:
            for rows in walk(self._pages, root, b"", self._owners, _ROOT_OWNER, bucket=None):
                for name, value in rows:
                    page_id, inline = bucket_of(root, name, value)
                    owner = _ROOT_OWNER + 1 + len(buckets)
                    buckets[name] = _Bucket(page_id, inline, owner)
        except BadPage as bad:
            raise self._pages.damaged(bad) from bad
        return buckets


def is_bolt(path: Path) -> bool:
    """Return whether a meta page of `path` has bbolt's magic number. False if unreadable."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError:
        return False
    try:
        return any(has_magic(_read_at_meta(path, fd, place)) for place in (0, *_PAGE_SIZES))
    except CorruptionError, OSError:
        return False
    finally:
        os.close(fd)


def _lock_shared(path: Path, fd: int) -> None:
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        # A file system without locks can still be read.
        if error.errno in {errno.EWOULDBLOCK, errno.EAGAIN}:
            raise ConfigError(
                f"{path} is in use by a running member; stop it, or save a snapshot of it instead"
            ) from error


def read_metas(path: Path, fd: int) -> list[Meta | str]:
    """Return the two meta pages, or the error of each.

    If the first is corrupt the page size is unknown, so the second is searched at every possible
    one.
    """
    first = _read_meta(path, fd, page_at=0)
    if isinstance(first, Meta):
        return [first, _read_meta(path, fd, first.page_size)]
    for size in _PAGE_SIZES:
        second = _read_meta(path, fd, size)
        if isinstance(second, Meta) and second.page_size == size:
            return [first, second]
    return [first, "it is nowhere to be found"]


def _read_meta(path: Path, fd: int, page_at: int) -> Meta | str:
    return unpack_meta(_read_at_meta(path, fd, page_at))


def _read_at_meta(path: Path, fd: int, page_at: int) -> bytes:
    return read_at(path, fd, page_at + HEADER_BYTES, STAMPED_META_BYTES)


def newest_meta(path: Path, metas: list[Meta | str]) -> Meta:
    """Return the valid meta page with the highest transaction ID."""
    sound = [meta for meta in metas if isinstance(meta, Meta)]
    if not sound:
        raise DamageError(
            path, HEADER_BYTES, f"meta page 0: {metas[0]}; meta page 1: {metas[1]}",
            "it is not a bbolt file, or it is corrupt: restore from a snapshot",
        )  # fmt: skip
    if len(sound) == 2 and sound[0].page_size != sound[1].page_size:
        raise DamageError(
            path, HEADER_BYTES,
            f"its metas have page sizes {sound[0].page_size} and {sound[1].page_size}", ADVICE,
        )  # fmt: skip
    return max(sound, key=lambda meta: meta.txid)


def check_meta(path: Path, fd: int, meta: Meta) -> None:
    """Raise CorruptionError unless the file has all pages of a meta page, and its root."""
    size_bytes = meta.high_water * meta.page_size
    size = os.fstat(fd).st_size
    if size < size_bytes:
        raise DamageError(
            path,
            size,
            f"the file is truncated: it has {size} bytes and should have {size_bytes}",
            "take a complete copy, or restore from a snapshot",
        )
    if not FIRST_DATA_PAGE <= meta.root < meta.high_water:
        raise DamageError(
            path,
            None,
            f"the root bucket is at page {meta.root}, but of {meta.high_water} pages",
            ADVICE,
        )
