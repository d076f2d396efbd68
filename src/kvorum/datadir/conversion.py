"""Converts the database of a release up to 0.8.0, once: at the first start, or by an offline tool.

`kvorum.storage.lmdb.conversion` has the steps.
"""

from functools import partial
from pathlib import Path
from typing import Final

from kvorum.datadir.ownership import copy_owner
from kvorum.datadir.stored_state import remove_temp_files
from kvorum.errors import ConfigError
from kvorum.files.durable import suggest_remedy
from kvorum.files.pinned import name_files
from kvorum.logs.logger import Logger
from kvorum.runtime.clock import monotonic_s
from kvorum.storage.backend import LOCK_WAIT_S
from kvorum.storage.dirlock import FileLock
from kvorum.storage.files import Progress
from kvorum.storage.lmdb import is_lmdb
from kvorum.storage.lmdb.conversion import convert

LOG_INTERVAL_S: Final = 1.0


def convert_old_data(
    snap_dir: Path,
    log: Logger,
    *,
    progress: Progress | None = None,
    lock_wait_s: float = LOCK_WAIT_S,
) -> bool:
    """Convert the database in `member/snap` if it is an LMDB file, and return whether it was.

    Without `progress`, the progress is logged.

    Raises:
        ConfigError: It is in use, or the copy cannot be written. The database is unchanged.
        CorruptionError: It is corrupt. Nothing was changed.
    """
    database = snap_dir / "db"
    if not is_lmdb(database):
        return False
    lock = FileLock(database, wait_s=lock_wait_s)
    try:
        if not is_lmdb(database):
            return False  # another process has just converted it
        started_s, from_bytes = monotonic_s(), database.stat().st_size
        log.info(
            "converting the database of an earlier release from LMDB to bbolt",
            path=str(database),
            size_bytes=from_bytes,
        )
        remove_temp_files(snap_dir)
        convert(database, progress or _log_progress(log), partial(copy_owner, database))
    except OSError as error:
        name_files(error)
        raise ConfigError(
            f"{database} could not be converted to bbolt: {error}; {suggest_remedy(error)},"
            " and try again"
        ) from error
    finally:
        lock.release()
    log.info(
        "converted the database",
        path=str(database),
        from_bytes=from_bytes,
        to_bytes=database.stat().st_size,
        took=f"{monotonic_s() - started_s:.3f}s",
    )
    return True


def _log_progress(log: Logger) -> Progress:
    """Return a callback that logs at most once per `LOG_INTERVAL_S`."""
    last_s = monotonic_s()

    def report(done: int, total: int) -> None:
        nonlocal last_s
        if (now_s := monotonic_s()) - last_s >= LOG_INTERVAL_S:
            last_s = now_s
            log.info(
                "converting the database",
                progress=f"{100 * done // total}%",
                bytes_done=done,
                bytes_total=total,
            )

    return report
