"""The temporary work directory of a backup or restore, which holds unencrypted cluster data.

Each run has its own, with a file lock that is released when the process exits. The next run can
therefore remove what a killed one left behind.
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


class WorkDir:
    """A context manager that creates a directory under `parent` and removes it on exit.

    Raises:
        ConfigError: it cannot be created.
    """

    def __init__(self, parent: Path | None = None) -> None:
        parent = parent or Path(tempfile.gettempdir())
        try:
            _remove_stale(parent)
            self.directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
            self._lock = FileLock(self.directory / _LOCK, wait_s=0)
        except OSError as error:
            raise ConfigError(f"--work-dir {parent}: {(error.strerror or '').lower()}") from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        self._lock.release()


def _remove_stale(parent: Path) -> None:
    """Remove the directories of killed runs."""
    for lock in parent.glob(f"{PREFIX}*/{_LOCK}"):
        try:
            held = FileLock(lock, wait_s=0, create=False)
        except (ConfigError, OSError):
            continue  # in use, or owned by another user
        shutil.rmtree(lock.parent, ignore_errors=True)
        held.release()
