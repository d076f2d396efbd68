"""A folder for what a backup needs for a while: the member's data, not encrypted.

Each run has one of its own, with a lock that ends with the process. So the next run can remove what
a killed one left.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path
from typing import Final, Self

from kvorum.errors import ConfigError
from kvorum.storage.dirlock import FileLock

PREFIX: Final = "kvorum-backup-"
_LOCK: Final = "lock"


class Workplace:
    """A new folder below `parent`; a context manager, which removes it.

    Raises:
        ConfigError: it cannot be made.
    """

    def __init__(self, parent: Path | None = None) -> None:
        parent = parent or Path(tempfile.gettempdir())
        try:
            _clear(parent)
            self.folder = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
            self._lock = FileLock(self.folder / _LOCK, wait_s=0)
        except OSError as error:
            raise ConfigError(f"--work-dir {parent}: {(error.strerror or '').lower()}") from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)
        self._lock.release()


def _clear(parent: Path) -> None:
    """Remove the folders of runs that were killed."""
    for lock in parent.glob(f"{PREFIX}*/{_LOCK}"):
        try:
            held = FileLock(lock, wait_s=0, create=False)
        except (ConfigError, OSError):
            continue  # it runs, or it is somebody else's
        shutil.rmtree(lock.parent, ignore_errors=True)
        held.release()
