"""Whether a path is there.

`Path.exists`, `is_dir` and `is_file` return False for any error. A directory that the user may not
enter, or a failing disk, would then be reported as missing data. These raise the OSError instead.
"""

import stat
from pathlib import Path


def path_exists(path: Path) -> bool:
    return _mode(path) != 0


def is_directory(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path))


def is_regular_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path))


def _mode(path: Path) -> int:
    """Return 0 if the path is missing, or is a dangling link."""
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0
