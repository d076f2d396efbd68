"""Paths that keep leading to a member's own files, whatever comes to have their names.

An operator may move, delete or replace a data directory while its member runs. So a member derives
every path from a `PinnedDirectory`. Such a path prints as its name, but differs in system calls:

- It goes through a descriptor of the directory, as `/proc/self/fd/N/name`. No rename, link, mount
  or `chdir` can redirect that. Unlike `dir_fd`, it works with any function that takes a path.
- It raises once the directory has lost its *anchor*, a file that the member holds open: the
  database, or the current WAL segment. The directory was then emptied, or has another's files.

Without `/proc`, the path is the absolute name, and only the second rule protects it.
"""

import errno
import os
import re
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path, PosixPath
from typing import NamedTuple, Self

from kvorum.errors import KvorumError

DESCRIPTORS = "/proc/self/fd"
RENAME_REFUSED = (
    "the file system may not allow a rename over an open file, like SMB (CIFS), which Kvorum does"
    " not support"
)


class FilesLostError(KvorumError, FileNotFoundError):
    """A path no longer leads to what the member has open."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"{path} was deleted, moved or replaced while the member was running. If a supervisor"
            " restarts a cluster's only member without its files, it starts empty: stop the"
            " supervisor before you put the files back or restore a backup"
        )
        self.errno = errno.ENOENT


class _Anchor(NamedTuple):
    name: str
    fds: tuple[int, ...]
    """The file and, while the member itself replaces it, also its successor."""


class PinnedDirectory:
    """A directory whose paths act as ordinary ones until `pin` is called on a file in it.

    Any thread may use the paths and `check`. One thread at a time may change the anchor.
    """

    def __init__(self, name: Path) -> None:
        self.name = name
        self.fd: int | None = None
        self._absolute = _make_absolute(name)
        self._route = os.fspath(name)
        self._anchor: _Anchor | None = None
        self._is_closed = False

    @property
    def path(self) -> PinnedPath:
        return PinnedPath.inside(self, entry="")

    def route(self, entry: str) -> str:
        """Return the path of an entry for system calls, without any I/O."""
        if self._is_closed:  # the descriptor's number may be another directory's by now
            raise FileNotFoundError(errno.ENOENT, "the member has stopped", str(self.name / entry))
        return f"{self._route}/{entry}" if entry else self._route

    def check(self) -> None:
        """Raise FilesLostError if a restart would not find the open files. It may block."""
        self.check_anchor()
        if self.fd is not None and _is_lost(self._absolute, self.fd):
            raise FilesLostError(self._absolute)

    def check_anchor(self) -> None:
        """Raise FilesLostError if the directory no longer has its anchor. It may block."""
        while (anchor := self._anchor) and _is_lost(self.route(anchor.name), *anchor.fds):
            if anchor is self._anchor:  # else the member has changed it meanwhile
                raise FilesLostError(self._absolute / anchor.name)

    def pin(self, entry: str, fd: int) -> None:
        """Make `entry`, which the caller has open as `fd`, the anchor."""
        if self.fd is None:
            self.fd = _hold(self.route(entry=""))
            route = f"{DESCRIPTORS}/{self.fd}"
            self._route = route if os.path.isdir(route) else os.fspath(self._absolute)
        held = _hold(self.route(entry))  # a duplicate of `fd` would keep its flock
        if not os.path.sameopenfile(held, fd):
            os.close(held)
            raise FilesLostError(self._absolute / entry)
        self._set_anchor(_Anchor(entry, (held,)))

    def replace(self, source: Path, entry: str) -> None:
        """Rename `source` to `entry`. If that is the anchor, no thread sees it as lost."""
        anchor, target = self._anchor, self.path / entry
        if anchor is None or entry != anchor.name:
            _rename_over(source, target)
            return
        successor = _hold(source)
        self._set_anchor(_Anchor(entry, (*anchor.fds, successor)))
        try:
            _rename_over(source, target)
            anchor = _Anchor(entry, (successor,))
        finally:
            self._set_anchor(anchor)

    def close(self) -> None:
        """Close the descriptors. Any later use of a path fails. Idempotent."""
        self._is_closed = True
        self._set_anchor(None)
        fd, self.fd = self.fd, None
        if fd is not None:
            os.close(fd)

    def _set_anchor(self, anchor: _Anchor | None) -> None:
        previous, self._anchor = self._anchor, anchor
        for fd in previous.fds if previous else ():
            if anchor is None or fd not in anchor.fds:
                os.close(fd)


class PinnedPath(PosixPath):
    """A `PinnedDirectory`, or an entry of it.

    Derive paths only with the methods below: others return one that fails when it is used.
    `str(path)` and `Path(path)` give the mere name, which is for messages.
    """

    directory: PinnedDirectory
    entry: str
    """Empty for the directory itself."""

    @classmethod
    def inside(cls, directory: PinnedDirectory, entry: str) -> Self:
        path = cls(directory.name, entry)
        path.directory, path.entry = directory, entry
        return path

    def __fspath__(self) -> str:
        self.directory.check_anchor()
        return self.directory.route(self.entry)

    def __truediv__(self, name: str | os.PathLike[str]) -> Self:
        return self.inside(self.directory, os.path.join(self.entry, name))

    def with_name(self, name: str) -> Self:
        assert self.entry, "a sibling of the directory is not pinned"
        return self.inside(self.directory, os.path.join(os.path.dirname(self.entry), name))

    @property
    def parent(self) -> Path:  # type: ignore[override]
        if not self.entry:
            return self.directory.name.parent
        return self.inside(self.directory, os.path.dirname(self.entry))

    def iterdir(self) -> Generator[Self]:
        return (self / name for name in os.listdir(self))

    def glob(self, pattern: str, **_options: object) -> Generator[Self]:
        return (path for path in self.iterdir() if Path(path.name).match(pattern))


def pin(path: Path, fd: int) -> None:
    """Make the file `path`, open as `fd`, the anchor of its directory, if that can be pinned.

    Raises:
        OSError: it cannot be opened, or is no longer that file.
    """
    if isinstance(path, PinnedPath):
        path.directory.pin(path.entry, fd)


def replace_own(source: Path, target: Path) -> None:
    """Rename `source` over `target`, which may be open, and an anchor."""
    if isinstance(target, PinnedPath):
        target.directory.replace(source, target.entry)
    else:
        _rename_over(source, target)


def name_directories(text: str) -> str:
    """Return the text of a system's error, with names in place of open directories' descriptors."""

    def name(match: re.Match[str]) -> str:
        with suppress(OSError):
            return os.readlink(match[0])
        return match[0]

    return re.sub(rf"{DESCRIPTORS}/\d+", name, text)


def name_files(error: BaseException) -> None:
    """Apply `name_directories` to the file names of an OSError."""
    for field in ("filename", "filename2"):
        if isinstance(name := getattr(error, field, None), str):
            setattr(error, field, name_directories(name))


def _rename_over(source: Path, target: Path) -> None:
    try:
        os.replace(source, target)
    except OSError as error:
        # The caller has just created `source` in that directory, so it has the permission.
        if error.errno == errno.EACCES:
            error.strerror = f"{error.strerror}: {RENAME_REFUSED}"
        raise


def _make_absolute(path: Path) -> Path:
    """Return an absolute path that keeps its links, which may be redirected later.

    A leading `..` is resolved, because `../data` is not lost with the working directory.
    """
    if path.is_absolute():
        return path
    start = Path.cwd()
    while path.parts[:1] == ("..",):
        start, path = start.parent, Path(*path.parts[1:])
    return start / path


def _hold(path: str | Path) -> int:
    """Open a file only to identify it. Its inode number is not reused meanwhile."""
    return os.open(path, os.O_PATH | os.O_CLOEXEC)


def _is_lost(path: str | Path, *fds: int) -> bool:
    """Return whether `path` certainly leads to none of the open files."""
    try:
        status = os.stat(path)
        return not any(os.path.samestat(status, os.fstat(fd)) for fd in fds)
    except OSError as error:
        return error.errno in {errno.ENOENT, errno.ENOTDIR}
