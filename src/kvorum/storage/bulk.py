"""Copies any database into a new bbolt file without free pages."""

import os
import shutil
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from kvorum.errors import ConfigError
from kvorum.files.durable import start_writeback
from kvorum.storage.bbolt import BoltFile, BoltLayout, write_bolt
from kvorum.storage.bbolt.layout import CHUNK_BYTES, TXID
from kvorum.storage.buckets import BUCKETS
from kvorum.storage.files import DatabaseFile, Progress, sources_of
from kvorum.storage.new_database import open_private

COPY_SIZE_FACTOR: Final = 2
"""No copy is larger than its source by more than this factor."""
WRITEBACK_BYTES: Final = 32 << 20


def copy_database(
    source: DatabaseFile,
    path: Path,
    *,
    stamp: bytes | None = None,
    progress: Progress | None = None,
) -> None:
    """Write the rows of `source` densely to the file `path`, and fsync it. A failure deletes it.

    Raises:
        CorruptionError: `source` is corrupt.
        OSError: `path` exists, the disk is full, or another system error.
    """
    write = partial(write_bolt, buckets=sources_of(source), stamp=stamp)
    _create(path, write, source.size_bytes, progress)


def is_fresh_copy(source: DatabaseFile) -> bool:
    """Return whether `source` has no stamp, and no commit that could have freed a page.

    Kvorum's snapshots are such files. A stamp is a member's note; see `bbolt.format.Meta`.
    """
    return isinstance(source, BoltFile) and source.meta.txid == TXID and source.stamp is None


def copy_file(source: DatabaseFile, path: Path, progress: Progress | None) -> None:
    """Like `copy_database`, but copy the bytes, without validating them or a snapshot's hash."""

    def write(file: BinaryIO) -> Iterator[int]:
        with source.path.open("rb") as original:
            while chunk := original.read(min(CHUNK_BYTES, source.size_bytes - file.tell())):
                file.write(chunk)
                yield file.tell()

    _create(path, write, source.size_bytes, progress)


def _create(
    path: Path, write: Callable[[BinaryIO], Iterator[int]], total: int, progress: Progress | None
) -> None:
    with open(path, "xb", opener=open_private) as file:
        try:
            flushed = 0
            for done in write(file):
                if done - flushed >= WRITEBACK_BYTES:
                    start_writeback(path)
                    flushed = done
                if progress is not None:  # the total is only an estimate
                    progress(min(done, total - 1), total)
            file.flush()
            os.fsync(file.fileno())
        except BaseException:
            path.unlink()
            raise
    if progress is not None:
        progress(total, total)


def copy_size(source: DatabaseFile) -> int:
    """Return the size of the file that `copy_database` would write. It reads all rows."""
    return BoltLayout(sources_of(source), dense=True).size_bytes


def check_disk_space(action: str, *sources: DatabaseFile, spare_bytes: int = 0) -> None:
    """Raise ConfigError unless copies fit beside `sources`, rather than fill a shared disk."""
    path = sources[0].path
    free = shutil.disk_usage(path.parent).free
    if free >= spare_bytes + COPY_SIZE_FACTOR * sum(source.size_bytes for source in sources):
        return
    needed = spare_bytes + sum(map(copy_size, sources))
    if free < needed:
        raise ConfigError(
            f"not enough disk space next to {path}: {action} needs {-(-needed >> 20)} MiB and"
            f" {free >> 20} MiB are free; nothing was changed. Free some space first"
        )


def check_buckets(source: DatabaseFile) -> None:
    """Raise ConfigError if `source` has a bucket that a member could not open."""
    for name in sorted({*source.bucket_names()} - {bucket.name for bucket in BUCKETS}):
        raise ConfigError(
            f"{source.path} has a bucket {name.decode(errors='backslashreplace')!r} that etcd"
            " does not have, so it is not etcd's database"
        )
