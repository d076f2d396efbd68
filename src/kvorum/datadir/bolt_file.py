"""Rewrites an LMDB or bbolt database as a temporary bbolt file that then replaces it."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from kvorum.datadir.import_etcd import TEMP_PREFIX
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.pinned import name_files, replace_own
from kvorum.storage.bbolt import write_bolt
from kvorum.storage.buckets import BUCKETS, Bucket
from kvorum.storage.files import DatabaseFile, Progress, Row
from kvorum.storage.lmdb_file import LmdbFile

MIGRATING: Final = f"{TEMP_PREFIX}.migrating"
EXPORT_SIZE_FACTOR: Final = 2
"""A bbolt file can be this much larger than the LMDB file: 1.9 times, for values of 2,050 bytes."""
_MODE: Final = 0o600


def write_temp_bolt(
    source: DatabaseFile,
    replaced: Mapping[Bucket, Sequence[Row]],
    progress: Progress | None,
) -> Path:
    """Copy `source` to a temporary bbolt file in the same directory, and fsync it.

    Args:
        source: The database.
        replaced: Rows to write instead of the source's, by bucket.
        progress: Called with the bytes written.

    Returns:
        The path of the temporary file, which a starting member would delete.

    Raises:
        CorruptionError: `source` is corrupt.
        ConfigError: The file cannot be written, usually for lack of disk space.
    """
    path = source.path.with_name(MIGRATING)
    buckets = [(bucket.name, _rows(source, bucket, replaced)) for bucket in BUCKETS]
    try:
        with open(path, "wb", opener=_private) as file:
            done = 0
            for done in write_bolt(file, buckets):
                if progress is not None:
                    # The source's size estimates the total
                    progress(done, max(done, source.size_bytes))
            if progress is not None:
                progress(done, done)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        name_files(error)
        path.unlink(missing_ok=True)
        factor = EXPORT_SIZE_FACTOR if isinstance(source, LmdbFile) else 1
        raise ConfigError(
            f"{path} cannot be written: {error}; nothing was changed. Up to"
            f" {factor * source.size_bytes} bytes are needed"
        ) from error
    except BaseException:
        path.unlink(missing_ok=True)
        raise
    return path


def replace_database(path: Path, database: Path) -> None:
    """Atomically and durably rename `path` to `database`."""
    replace_own(path, database)
    fsync_directory(database.parent)


def _rows(
    source: DatabaseFile, bucket: Bucket, replaced: Mapping[Bucket, Sequence[Row]]
) -> Callable[[], Iterator[Sequence[Row]]]:
    rows = replaced.get(bucket)
    if rows is not None:
        return lambda: iter((rows,))
    return lambda: source.rows(bucket.name)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, _MODE)
