"""What stands in the place of a backend's rows when it must not be used any more.

`put` runs for every change and asks nothing (0.11 µs); so a backend that failed, or was closed, is
given rows that raise.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from kvorum.golang.text import format_size
from kvorum.storage.batch import Rows
from kvorum.storage.committer import CommitFailedError


class Refusal(list[Rows]):
    """Takes the place of the rows of a backend that failed, so that `put` need not ask."""

    def __init__(self, cause: BaseException, path: Path) -> None:
        super().__init__()
        self._cause, self._path = cause, path
        self._room = _room_beside(path)

    def __getitem__(self, index: object) -> Rows:  # type: ignore[override]
        raise self.error()

    def error(self) -> CommitFailedError:
        error = CommitFailedError(
            f"{self._path}: a batch could not be written ({self._cause}; {self._room});"
            " make room or repair the disk, then start the member again: it applies from its log"
            " what is missing"
        )
        error.__cause__ = self._cause
        return error


def _room_beside(path: Path) -> str:
    """LMDB calls a disk that took half of a page an "Input/output error", also when it is full."""
    try:
        return f"the disk has {format_size(shutil.disk_usage(path.parent).free)} left"
    except OSError as error:
        return f"{path.parent}: {error.strerror}"


class Closed(list[Rows]):
    """Takes the place of the rows of a backend that was closed."""

    def __getitem__(self, index: object) -> Rows:  # type: ignore[override]
        raise AssertionError("the backend is closed")
