"""Offline defragmentation: rewrites a stopped member's database without its free pages.

The copy is written to `db.tmp.<pid>` (which members delete at startup), fsynced and renamed. A
crash at any point leaves either the old or the new database.

Source: docs/facts/disk.md, "Defragmentation".
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.datadir.ownership import copy_owner
from kvorum.datadir.stopped import StoppedMember
from kvorum.durable import discard, fsync_directory
from kvorum.errors import ConfigError, CorruptionError
from kvorum.golang.text import format_size
from kvorum.logs.logger import Logger
from kvorum.pinned import replace_own
from kvorum.storage import Backend
from kvorum.storage.bbolt import BoltLayout
from kvorum.storage.bulk import copy_database
from kvorum.storage.files import DatabaseFile, Progress, Row
from kvorum.storage.lmdb_file import LmdbFile

TEMPORARY: Final = "db.tmp."
_COPY_AT_START: Final = "db.tmp.start"
_MODE: Final = 0o600
_MIB: Final = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class DefragResult:
    """The database file's size before and after."""

    before_bytes: int
    after_bytes: int


def defrag(data_dir: Path, progress: Progress | None = None) -> DefragResult:
    """Defragment the database in `data_dir`, keeping its owner, format (LMDB or bbolt) and layout.

    Raises:
        ConfigError: There is no database, it is in use, or there is no disk space for the copy.
        CorruptionError: The database is corrupt. It is unchanged.
        OSError: The copy cannot be written. The database is unchanged.
    """
    with StoppedMember(data_dir) as member:
        path = member.database
        for left in path.parent.glob(f"{TEMPORARY}*"):
            left.unlink()
        temporary = path.with_name(f"{TEMPORARY}{os.getpid()}")
        before = path.stat().st_size
        try:
            with member.open_database() as source:
                if isinstance(source, LmdbFile):
                    _check_pages(source)
                    _check_disk_space(source, source.size_in_use_bytes())
                    copy_database(
                        source, temporary, progress=progress, takes_place=True, layout=source.layout
                    )
                else:
                    _rewrite(source, temporary, progress)
            copy_owner(path, temporary)
            replace_own(temporary, path)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
        fsync_directory(path.parent)
        return DefragResult(before_bytes=before, after_bytes=path.stat().st_size)


def defragment_at_start(backend: Backend, threshold_bytes: int, log: Logger) -> None:
    """Defragment at startup if at least `threshold_bytes` are free; 0 disables it.

    Implements `--bootstrap-defrag-threshold-megabytes`. If the copy cannot be written, the error is
    logged and the member starts anyway.

    Source: etcd server (maybeDefragBackend): its rule and its text.

    Raises:
        CorruptionError: The database is corrupt.
    """
    if threshold_bytes == 0:
        return
    before, in_use = backend.size(), backend.size_in_use()
    sizes = {
        "current_db_size_bytes": before,
        "current_db_size": format_size(before),
        "current_db_size_in_use_bytes": in_use,
        "current_db_size_in_use": format_size(in_use),
        "experimental_bootstrap_defrag_threshold_bytes": threshold_bytes,
    }
    if before - in_use < threshold_bytes:
        log.info("Skipping defragmentation", **sizes)
        return
    log.info("defragmenting", path=str(backend.path), **sizes)
    copy = backend.path.with_name(_COPY_AT_START)
    try:
        # There are no writers yet, so the file can be read directly.
        with LmdbFile.open(backend.path) as source:
            copy_database(source, copy, takes_place=True, layout=source.layout)
    except OSError as error:
        log.error("failed to defragment", path=str(backend.path), error=error)
        discard(copy)
        return
    backend.replace(copy)
    log.info(
        "finished defragmenting directory",
        path=str(backend.path),
        current_db_size_bytes_diff=backend.size() - before,
        current_db_size_bytes=backend.size(),
        current_db_size=format_size(backend.size()),
    )


def _check_pages(source: LmdbFile) -> None:
    # bbolt needs no such check: the layout pass reads every page before anything is written.
    problems = source.check()
    if problems:
        raise CorruptionError(
            source.path,
            None,
            "; ".join(problems),
            "restore the member from a snapshot, or remove it and add it again",
        )


def _check_disk_space(source: DatabaseFile, copy_bytes: int) -> None:
    found = os.statvfs(source.path.parent)
    free = found.f_bavail * found.f_frsize
    if free < copy_bytes:
        raise ConfigError(
            f"not enough disk space next to {source.path}: defragmenting needs up to "
            f"{copy_bytes // _MIB} MiB and {free // _MIB} MiB are free; free some space "
            "first"
        )


def _rewrite(source: DatabaseFile, path: Path, progress: Progress | None) -> None:
    """Write the rows of `source` into a new bbolt file."""
    layout = BoltLayout([(name, _rows_of(source, name)) for name in source.bucket_names()])
    _check_disk_space(source, layout.size_bytes)
    done = 0
    fd = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, _MODE)
    with open(fd, "wb") as file:
        for chunk in layout.chunks():
            file.write(chunk)
            done += len(chunk)
            if progress is not None:
                progress(done, layout.size_bytes)
        file.flush()
        os.fsync(file.fileno())


def _rows_of(source: DatabaseFile, name: bytes) -> Callable[[], Iterator[list[Row]]]:
    return lambda: source.rows(name)
