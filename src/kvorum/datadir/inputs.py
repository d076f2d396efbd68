"""Opens a user-supplied backup file of any supported format.

The formats are a snapshot (bbolt followed by a SHA-256), and a plain copy of `member/snap/db`
(bbolt, or the LMDB of Kvorum up to 0.8.0).
"""

import fcntl
import os
from pathlib import Path
from stat import S_ISDIR, S_ISREG
from typing import Final

from kvorum.errors import ConfigError
from kvorum.storage.files import DatabaseFile, open_database

HASH_BYTES: Final = 32
"""The size of the SHA-256 at the end of a snapshot file."""
SECTOR_BYTES: Final = 512
"""Page sizes are multiples of this. Source: etcd etcdutl/snapshot (hasChecksum)."""


def check_readable(path: Path, *, first_act: str = "open", act: str = "open") -> None:
    """Fail with Go's error text unless `path` is a readable regular file.

    Args:
        path: The file.
        first_act: The call that stock fails at for a missing file: `stat` or `open`.
        act: The call that stock fails at for a directory: `open` or `read`.
    """
    try:
        mode = path.stat().st_mode
        if S_ISDIR(mode):
            raise ConfigError(
                f"{act} {path}: is a directory (the database of a data directory is"
                " member/snap/db in it)"
            )
        if not S_ISREG(mode):  # opening a FIFO would block
            raise ConfigError(f"open {path}: not a regular file; save it to one first")
        with path.open("rb"):
            return
    except FileNotFoundError:
        raise ConfigError(f"{first_act} {path}: no such file or directory") from None
    except OSError as error:
        raise ConfigError(f"open {path}: {(error.strerror or str(error)).lower()}") from error


def open_input(path: Path) -> DatabaseFile:
    """Open the database in a backup file, read-only.

    Raises:
        ConfigError: The format is unknown, or a running member has the file open.
        CorruptionError: The file is corrupt.
    """
    if is_in_use(path):
        raise ConfigError(
            f"{path} is in use by a running member, which may change it while it is read; take a"
            " snapshot of the member with `etcdctl snapshot save`, or stop it"
        )
    try:
        return open_database(path)
    except ConfigError as error:
        raise ConfigError(f"invalid database: {error}") from error


def has_hash(path: Path) -> bool:
    """Return whether the file size indicates a trailing SHA-256."""
    return path.stat().st_size % SECTOR_BYTES == HASH_BYTES


def is_in_use(path: Path) -> bool:
    """Return whether a member holds its exclusive flock on the database."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False
