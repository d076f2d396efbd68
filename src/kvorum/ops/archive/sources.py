"""The files behind an archive: a snapshot file, or a lineage in a store (see `backup.catalog`).

Each file is checked against its SHA-256 before any of it is parsed. Nothing that is decrypted or
decompressed here is written to the disk, except into a `SealedFile`, which is encrypted.
"""

from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final, Protocol, cast

from kvorum.datadir.inputs import open_input
from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.fetch import download, read_heads
from kvorum.ops.backup.catalog.layout import Backup, Segment, read_catalog
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.keys.sealed import SealedFile
from kvorum.ops.operation.errors import OperationError, RefusedError
from kvorum.ops.recovery.point_in_time import RestoreTarget, find_backups
from kvorum.ops.recovery.reading import revision_in
from kvorum.storage.bbolt.file import newest_meta
from kvorum.storage.bbolt.format import HEADER_BYTES, STAMPED_META_BYTES, unpack_meta
from kvorum.storage.bbolt.pages import BadPage, Pages, bucket_of
from kvorum.storage.bbolt.tree import Owners, walk
from kvorum.storage.buckets import KEY
from kvorum.storage.files import Row

SFTP_LOGINS_MAX: Final = 10
"""By default, sshd drops further connections that have not logged in yet."""
LISTED_CHAINS_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Unpacked:
    """A segment in memory, for the readers of `kvorum.datadir.incremental`."""

    name: str
    content: bytes

    def open(self, mode: str, /) -> BinaryIO:
        return BytesIO(self.content)

    def __str__(self) -> str:
        return self.name


class Source(Protocol):
    """Its reads raise CorruptionError for a damaged file."""

    def chain(self, backup: Backup) -> Backup:
        """Return a backup with all its segments, which is called its chain."""
        ...

    def rows(self, backup: Backup) -> Iterator[list[Row]]:
        """Yield the rows of a full backup's keys, oldest first."""
        ...

    def segments(self, backup: Backup, segments: Sequence[Segment]) -> Generator[Unpacked]: ...

    def revision_at(self, time_ms: int, flag: str) -> int:
        """Return the revision at a time, or refuse in the name of the flag that gave it."""
        ...


class StoredLineage:
    """A `Source` in a backup store."""

    def __init__(self, store: Store, lineage: str, unpacker: Unpacker) -> None:
        self._store, self._lineage, self._unpacker = store, lineage, unpacker
        self._list = lru_cache(LISTED_CHAINS_MAX)(self._read_chain)

    def chain(self, backup: Backup) -> Backup:
        return self._list(backup.directory)

    def _read_chain(self, directory: str) -> Backup:
        catalog = read_catalog(self._store, [directory])
        if not catalog.backups:
            reason = catalog.read_error or f"{directory} has just been removed"
            raise OperationError(f"{reason}; run the command again")
        return catalog.backups[0]

    def rows(self, backup: Backup) -> Iterator[list[Row]]:
        name = f"{backup.directory}/{backup.file}"
        with SealedFile() as database:
            with SealedFile() as packed:
                download(self._store, name, backup.sha256, cast(BinaryIO, packed))
                self._unpacker.unpack(name, cast(BinaryIO, packed), cast(BinaryIO, database))
            yield from _read_bucket(name, database, KEY.name)

    def segments(self, backup: Backup, segments: Sequence[Segment]) -> Generator[Unpacked]:
        # The first bytes of each are fetched ahead, concurrently; for most that is the whole file.
        heads = read_heads(self._store, backup, segments, sftp_logins=SFTP_LOGINS_MAX)
        for segment, head in zip(segments, heads, strict=True):
            name, packed, content = f"{backup.directory}/{segment.name}", BytesIO(), BytesIO()
            download(self._store, name, segment.sha256, packed, head)
            packed.seek(0)
            self._unpacker.unpack(name, packed, content)
            yield Unpacked(name, content.getvalue())

    def revision_at(self, time_ms: int, flag: str) -> int:
        target = RestoreTarget(time_ms=time_ms, lineage=self._lineage, time_flag=flag)
        try:
            backup = find_backups(self._store, target)[1][0]
            return revision_in(backup, target, lambda one: next(self.segments(backup, [one])))
        except ConfigError as error:
            raise RefusedError(str(error), "") from None


def _read_bucket(name: str, file: SealedFile, bucket: bytes) -> Iterator[list[Row]]:
    """Yield a bucket's rows in key order; `BoltFile` needs a plain file. Raises CorruptionError."""
    first = unpack_meta(file.read_at(HEADER_BYTES, STAMPED_META_BYTES))
    if isinstance(first, str):  # the reason why it is invalid
        raise CorruptionError(name, offset=None, reason=f"meta page 0: {first}")
    second = unpack_meta(file.read_at(first.page_size + HEADER_BYTES, STAMPED_META_BYTES))
    meta = newest_meta(Path(name), [first, second])
    # `walk` takes a start key (b"": all), a number that marks the tree's pages, and its bucket.
    pages, owners = Pages(Path(name), file.read_at, meta), Owners(meta.high_water)
    try:
        buckets = dict(row for rows in walk(pages, meta.root, b"", owners, 1, None) for row in rows)
        if bucket in buckets:
            root, inline = bucket_of(meta.root, bucket, buckets[bucket])
            yield from walk(pages, root, b"", owners, 2, bucket) if root else [inline]
    except BadPage as bad:
        raise CorruptionError(name, bad.page_id * meta.page_size, str(bad)) from None


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A `Source` that is like a full backup without segments, and without a time."""

    path: Path

    def chain(self, backup: Backup) -> Backup:
        return backup

    def rows(self, backup: Backup) -> Iterator[list[Row]]:
        with open_input(self.path) as database:
            yield from database.rows(KEY.name)

    def segments(self, backup: Backup, segments: Sequence[Segment]) -> Generator[Unpacked]:
        yield from ()

    def revision_at(self, time_ms: int, flag: str) -> int:
        raise ConfigError(f"a snapshot file has no times; leave out {flag}, or pass a revision")


def damaged_error(error: CorruptionError, instead: str) -> RefusedError:
    """Return a refusal for a damaged file, with `instead` in place of the advice for a restore."""
    return RefusedError(f"{error.path}: {error.reason}", instead)
