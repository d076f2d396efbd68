"""Converts the LMDB files of a member to bbolt, in place.

    1. Write and fsync a copy of each file, under a name that any member deletes at its start.
    2. Merge the invalidated JWTs into their own file, and delete LMDB's lock table.
    3. Rename the copies: a snapshot that the member had received first, and `db` last.

So `db` stays whole and in LMDB until the last rename, and a conversion that is killed starts over.

LMDB's table `kvorum.marks` has no place in bbolt. Its rows are the invalidated JWTs, and the marks
of saved key indexes. The marks become the stamp, so that `db.keys` stays valid.
"""

from collections.abc import Callable
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import Final

from kvorum.files.durable import discard, fsync_directory
from kvorum.files.pinned import replace_own
from kvorum.storage import logout_file
from kvorum.storage.bbolt.format import STAMP_BYTES_MAX
from kvorum.storage.buckets import CONSISTENT_INDEX, META
from kvorum.storage.bulk import check_disk_space, copy_database
from kvorum.storage.files import Progress
from kvorum.storage.lmdb.file import MARKS_TABLE, LmdbFile, is_lmdb

SPARE_BYTES: Final = 16 << 20
"""For the file system's own blocks, and the side files."""
_COPY_PREFIX: Final = "db.tmp.converting."
_LEFTOVERS: Final = ("db-lock", "*.snap.db-lock", "*.snap.db.tmp")
"""Lock tables, and received snapshots that were being converted to LMDB."""
_LOGOUT_PREFIX: Final = b"jwt-logout/"


def convert(database: Path, progress: Progress, set_owner: Callable[[Path], None]) -> None:
    """Convert `member/snap/db`. The caller holds its lock, and has deleted the temporary files.

    `set_owner` gets each new file.

    Raises:
        ConfigError: the disk has too little space. Nothing was changed.
        CorruptionError: a file is corrupt. Nothing was changed.
        OSError: a write failed. `database` is unchanged.
    """
    logouts_path = database.with_name(logout_file.NAME)
    logouts = logout_file.read_logouts(logouts_path)
    with ExitStack() as stack:
        old = stack.enter_context(LmdbFile(database))
        sources = [old, *(stack.enter_context(LmdbFile(path)) for path in _pending(old))]
        check_disk_space("converting it to bbolt", *sources, spare_bytes=SPARE_BYTES)
        for source in sources:
            marks, more_logouts = _read_marks(source)
            logouts = logout_file.merged(logouts, more_logouts)
            # The marks of a received snapshot are its sender's.
            stamp = marks if source is old and len(marks) <= STAMP_BYTES_MAX else b""
            stack.callback(_copy_of(source).unlink, missing_ok=True)
            copy_database(source, _copy_of(source), stamp=stamp, progress=progress)
            set_owner(_copy_of(source))
        if logouts:
            logout_file.write_logouts(logouts_path, logouts, set_owner)
        for path in chain.from_iterable(map(database.parent.glob, _LEFTOVERS)):
            discard(path)
        for source in reversed(sources):
            replace_own(_copy_of(source), source.path)
            fsync_directory(database.parent)


def _pending(old: LmdbFile) -> list[Path]:
    """Return the received snapshots that are ahead of `old`. A start deletes the others."""
    applied = (old.get(META.name, CONSISTENT_INDEX) or b"").hex()  # as in their names
    paths = sorted(old.path.parent.glob("*.snap.db"))
    return [path for path in paths if path.name[:16] > applied and is_lmdb(path)]


def _read_marks(source: LmdbFile) -> tuple[bytes, dict[str, int]]:
    """Return the concatenated marks, and the invalidated JWTs."""
    marks, logouts = b"", {}
    for key, value in chain.from_iterable(source.rows(MARKS_TABLE)):
        if key.startswith(_LOGOUT_PREFIX):
            logouts[key.removeprefix(_LOGOUT_PREFIX).hex()] = int.from_bytes(value, "big")
        else:
            marks += key
    return marks, logouts


def _copy_of(source: LmdbFile) -> Path:
    return source.path.with_name(_COPY_PREFIX + source.path.name)
