"""Stand-ins for the rows of a failed or closed backend.

`put` runs for every change and checks no flag (0.11 µs), so such a backend gets rows that raise.
"""

import shutil
from pathlib import Path

from kvorum.errors import CorruptionError, describe_error
from kvorum.files.durable import suggest_remedy
from kvorum.golang.text import format_size
from kvorum.storage.batch import Rows
from kvorum.storage.committer import CommitFailedError


class Refusal(list[Rows]):
    """The rows of a failed backend: every access raises."""

    def __init__(self, cause: BaseException, path: Path) -> None:
        super().__init__()
        self._cause, self._path = cause, path
        self._free_space = _describe_free_space(path)

    def __getitem__(self, index: object) -> Rows:  # type: ignore[override]
        raise self.error()

    def error(self) -> CommitFailedError:
        text = f"{self._path}: a batch could not be written"
        if isinstance(self._cause, CorruptionError):  # it has its own remedy
            text += f": {self._cause}"
        else:
            text += (
                f" ({describe_error(self._cause)}; {self._free_space});"
                f" {suggest_remedy(self._cause)}, then restart the member: it replays what is"
                " missing from the WAL"
            )
        error = CommitFailedError(text)
        error.__cause__ = self._cause
        return error


def _describe_free_space(path: Path) -> str:
    try:
        return f"the disk has {format_size(shutil.disk_usage(path.parent).free)} left"
    except OSError as error:
        return f"{path.parent}: {error.strerror}"


class Closed(list[Rows]):
    """The rows of a closed backend: every access raises."""

    def __getitem__(self, index: object) -> Rows:  # type: ignore[override]
        raise AssertionError("the backend is closed")
