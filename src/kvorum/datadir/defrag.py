"""Offline defragmentation: rewrites a stopped member's database without its free pages.

The copy is written to `db.tmp.<pid>` (which members delete at startup), fsynced and renamed. A
crash at any point leaves either the old or the new database.

Source: docs/facts/disk.md, "Defragmentation".
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.datadir.conversion import convert_old_data
from kvorum.datadir.ownership import copy_owner
from kvorum.datadir.stopped import StoppedMember
from kvorum.files.durable import fsync_directory
from kvorum.files.pinned import replace_own
from kvorum.golang.text import format_size
from kvorum.logs.logger import NO_LOG, Logger
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.bulk import check_disk_space, copy_database
from kvorum.storage.files import Progress

TEMPORARY: Final = "db.tmp."
_COPY_AT_START: Final = "db.tmp.start"


@dataclass(frozen=True, slots=True, kw_only=True)
class DefragResult:
    """The database file's size before and after."""

    before_bytes: int
    after_bytes: int


def defrag(data_dir: Path, progress: Progress | None = None) -> DefragResult:
    """Defragment the database in `data_dir`, keeping its owner and its `Backend.stamp`.

    The database of a release up to 0.8.0 is converted instead, which also drops its free pages.

    Raises:
        ConfigError: There is no database, it is in use, or there is no disk space for the copy.
        CorruptionError: The database is corrupt. It is unchanged.
        OSError: The copy cannot be written. The database is unchanged.
    """
    with StoppedMember(data_dir) as member, member.open_database() as source:
        path = member.database
        before = path.stat().st_size
        if isinstance(source, BoltFile):
            _rewrite(source, progress)
            return DefragResult(before_bytes=before, after_bytes=path.stat().st_size)
    convert_old_data(path.parent, NO_LOG, progress=progress, lock_wait_s=0)
    return DefragResult(before_bytes=before, after_bytes=path.stat().st_size)


def _rewrite(source: BoltFile, progress: Progress | None) -> None:
    path = source.path
    for left in path.parent.glob(f"{TEMPORARY}*"):
        left.unlink()
    check_disk_space("defragmenting", source)
    temporary = path.with_name(f"{TEMPORARY}{os.getpid()}")
    copy_database(source, temporary, stamp=source.stamp, progress=progress)
    try:
        copy_owner(path, temporary)
        replace_own(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
    fsync_directory(path.parent)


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
        with BoltFile.open(backend.path, lock=False) as source:
            copy_database(source, copy, stamp=source.stamp)
    except OSError as error:
        log.error("failed to defragment", path=str(backend.path), error=error)
        return
    backend.replace(Engine.open(copy))
    log.info(
        "finished defragmenting directory",
        path=str(backend.path),
        current_db_size_bytes_diff=backend.size() - before,
        current_db_size_bytes=backend.size(),
        current_db_size=format_size(backend.size()),
    )
