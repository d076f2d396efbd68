"""Bulk-loads a new LMDB file, for restore, import and defragmentation.

Rows arrive sorted and are appended (no search, full pages), in transactions of bounded size. There
is no fsync before `finish`, since the file is useless until then.

LMDB frees a page one transaction late, so each commit wastes a few pages; `COMMIT_BYTES` keeps that
below one percent.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Self

import lmdb

from kvorum.durable import fsync_directory, start_writeback
from kvorum.errors import ConfigError
from kvorum.pinned import replace_own
from kvorum.storage.buckets import BUCKETS, MARKS, TABLES, Bucket
from kvorum.storage.dirlock import FileLock
from kvorum.storage.environment import (
    GIB,
    KEY_BYTES_MAX,
    MAP_BYTES_DEFAULT,
    MIB,
    lock_table,
    long_row,
    split_long_row,
)
from kvorum.storage.files import DatabaseFile, Progress, Row
from kvorum.storage.layouts import SPLIT, WHOLE
from kvorum.storage.lmdb_open import fit_map, open_lmdb, translate_error
from kvorum.storage.tables import LONG_KEYS_TABLE, TABLES_COUNT, Tables

COMMIT_BYTES: Final = 32 * MIB
COMMIT_ROWS: Final = 200_000
ROW_BYTES: Final = 64
"""The approximate overhead of a row: its node header and share of the page."""
PROGRESS_BYTES: Final = 4 * MIB
_MODE: Final = 0o600


MAP_BYTES_MIN: Final = 32 * MIB
"""Enough for the tables and for the headroom of `_grow_map`."""


class BulkWriter:
    """Writes a new database file. Without `finish`, it is deleted when the context ends.

    Args:
        path: the file, which must not exist.
        map_bytes: the initial map size; it grows as needed.
        layout: see `layouts`.

    Raises:
        ConfigError: the file exists.
        OSError: disk or address space ran out, or another system error.
    """

    def __init__(
        self, path: Path, *, map_bytes: int = MAP_BYTES_DEFAULT, layout: int = SPLIT
    ) -> None:
        self.path = path
        map_bytes = max(map_bytes, MAP_BYTES_MIN)
        try:
            os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, _MODE))
        except FileExistsError:
            raise ConfigError(f"{path} already exists; it is not overwritten") from None
        self._finished = False
        self._env: lmdb.Environment | None = None
        try:
            self._env = open_lmdb(
                path,
                map_bytes,
                max_dbs=TABLES_COUNT,
                lock=False,  # no other process knows the file yet
                sync=False,
                metasync=False,
            )
            self._tables = Tables(path, self._env, layout)
            self._begin()
        except lmdb.Error as error:
            self._discard()
            raise self._failed(error) from error
        except BaseException:
            self._discard()
            raise

    def add(self, bucket: Bucket, rows: Sequence[Row]) -> None:
        """Append sorted `rows` after the bucket's existing ones."""
        if not rows:
            return
        size = sum([len(key) + len(value) for key, value in rows]) + ROW_BYTES * len(rows)
        # Grow first: a full map would lose the whole transaction.
        self._grow_map(size)
        try:
            self._put(bucket, rows)
        except lmdb.Error as error:
            raise self._failed(error) from error
        self._size += size
        self._count += len(rows)
        if self._size >= COMMIT_BYTES or self._count >= COMMIT_ROWS:
            self._commit()
            start_writeback(self.path)
            self._begin()

    def _put(self, bucket: Bucket, rows: Sequence[Row]) -> None:
        long_rows = [row for row in rows if len(row[0]) > KEY_BYTES_MAX]
        if long_rows:
            for key, value in long_rows:
                self._txn.put(*long_row(bucket, key, value), db=self._tables.long_keys)
            rows = [row for row in rows if len(row[0]) <= KEY_BYTES_MAX]
        self._tables.append(self._txn, bucket, rows)

    def finish(self) -> None:
        """Fsync the file and its directory."""
        assert self._env is not None
        self._commit()
        try:
            self._env.sync(True)
        except lmdb.Error as error:
            raise self._failed(error) from error
        self._env.close()
        self._env = None
        fsync_directory(self.path.parent)
        self._finished = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._finished:
            self._discard()

    def _begin(self) -> None:
        assert self._env is not None
        self._txn = self._env.begin(write=True)
        self._size = self._count = 0

    def _commit(self) -> None:
        try:
            self._txn.commit()
        except lmdb.Error as error:
            raise self._failed(error) from error

    def _grow_map(self, size_bytes: int) -> None:
        """Grow the map if the open transaction plus `size_bytes` might not fit."""
        assert self._env is not None
        page_bytes = self._env.stat()["psize"]
        used = (self._env.info()["last_pgno"] + 1) * page_bytes
        # A value of half a page or more gets overflow pages: at worst twice its size.
        wanted = used + 4 * (self._size + size_bytes) + 16 * MIB
        mapped = self._env.info()["map_size"]
        if wanted <= mapped:
            return
        self._commit()
        self._env.set_mapsize(fit_map(self.path, wanted, wanted + max(mapped, GIB), mapped))
        self._begin()

    def _failed(self, error: lmdb.Error) -> OSError:
        return OSError(f"{self.path} cannot be written: {error}")

    def _discard(self) -> None:
        if self._env is not None:
            self._env.close()
            self._env = None
        with contextlib.suppress(FileNotFoundError):
            self.path.unlink()


class ProgressMeter:
    """Reports the bytes copied, every few MiB and at the end.

    Args:
        total_bytes: the size of the source file, which only approximates that of its rows.
        progress: the callback, or None.
    """

    def __init__(self, total_bytes: int, progress: Progress | None) -> None:
        self._total = total_bytes
        self._progress = progress
        self._done = self._last_logged = 0

    def note(self, rows: Sequence[Row]) -> None:
        """Count copied rows."""
        if self._progress is None:
            return
        self._done += sum([len(key) + len(value) for key, value in rows])
        if self._done - self._last_logged >= PROGRESS_BYTES:
            self._last_logged = self._done
            self._progress(min(self._done, self._total), self._total)

    def end(self) -> None:
        """Report completion."""
        if self._progress is not None:
            self._progress(self._total, self._total)


def copy_database(
    source: DatabaseFile,
    path: Path,
    *,
    progress: Progress | None = None,
    map_bytes: int = MAP_BYTES_DEFAULT,
    takes_place: bool = False,
    layout: int = SPLIT,
) -> None:
    """Copy all rows of `source` into a new LMDB file.

    Args:
        source: an LMDB or bbolt database.
        path: the target, which must not exist.
        progress: called with the bytes of the source that are done.
        map_bytes: see `BulkWriter`.
        takes_place: the copy will replace `source`, so keep its saved index valid.
        layout: see `layouts`. An existing member keeps its own.

    Raises:
        ConfigError: `source` has a bucket unknown to etcd, or `path` exists.
        CorruptionError: `source` is corrupt.
        OSError: the disk is full, or another system error.
    """
    buckets = {bucket.name: bucket for bucket in BUCKETS}
    foreign = [name for name in source.bucket_names() if name not in buckets]
    if foreign:
        raise ConfigError(
            f"{source.path} has a bucket {foreign[0].decode('utf-8', 'backslashreplace')!r} that"
            " etcd does not have, so it is not etcd's database"
        )
    meter = ProgressMeter(source.size_bytes, progress)
    with BulkWriter(path, map_bytes=map_bytes, layout=layout) as writer:
        for name in source.bucket_names():
            for rows in source.rows(name):
                writer.add(buckets[name], rows)
                meter.note(rows)
        if takes_place:
            for rows in source.rows(MARKS.name):
                writer.add(MARKS, rows)
        writer.finish()
    meter.end()


def make_database(path: Path, lock: FileLock) -> FileLock:
    """Replace `path`, which is empty or in LMDB data format 3, with a database in format 1.

    The replacement is atomic and durable. Returns the new file's lock, and releases `lock`.
    """
    beside = path.with_name(f"{path.name}.tmp.new")
    beside.unlink(missing_ok=True)
    is_new = path.stat().st_size == 0
    with BulkWriter(beside, layout=SPLIT if is_new else WHOLE) as writer:
        if not is_new:
            _copy_format_3(path, writer)
            lock_table(path).unlink(missing_ok=True)  # its layout differs between the formats
        writer.finish()
    new = FileLock(beside, wait_s=0)
    try:
        replace_own(beside, path)
        fsync_directory(path.parent)
    except BaseException:
        new.release()
        raise
    lock.release()
    return new


def _copy_format_3(path: Path, writer: BulkWriter) -> None:
    """Copy a database that version 0.1.0 created under `LMDB_DEFAULT_LIB_VERSION=1`."""
    try:
        # Without `lib_version`, py-lmdb takes the engine that wrote the file.
        with lmdb.open(
            os.fsencode(path), subdir=False, readonly=True, lock=False, max_dbs=len(TABLES) + 1
        ) as source:
            for bucket in TABLES:
                for row in _read_table(source, bucket.name):
                    writer.add(bucket, [row])
            for name, value in _read_table(source, LONG_KEYS_TABLE):
                writer.add(TABLES[name[0]], [split_long_row(value)])
    except lmdb.Error as error:
        raise translate_error(path, error) from error


def _read_table(source: lmdb.Environment, name: bytes) -> Iterator[Row]:
    try:
        table = source.open_db(name, create=False)
    except lmdb.NotFoundError:
        return  # older databases have no `kvorum.marks`
    with source.begin(db=table) as txn:
        yield from txn.cursor()
