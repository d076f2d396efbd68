"""Atomic creation of a data directory: build it under a temporary name, then rename it.

    data directory is missing   <data-dir>.restoring-<pid>          renamed to <data-dir>
    exists and is empty         <data-dir>/member.restoring-<pid>   its `member` is moved up

An empty data directory may be a mount point, which a rename cannot replace. A separate `--wal-dir`
is built as `<wal-dir>.restoring-<pid>` and renamed first: a WAL without a data directory is
unusable, but stock etcd would take a data directory without a WAL for a new member. An existing WAL
directory may also be a symlink or a mount point, so the WAL is built inside it and its segments are
renamed.

A staging directory is flocked by its process, so the next restore can delete those left by a killed
one.
"""

import fcntl
import os
import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from kvorum.errors import ConfigError
from kvorum.files.durable import fsync_directory
from kvorum.files.presence import is_directory, is_regular_file, path_exists
from kvorum.wal.segments import DIRECTORY_MODE, exists, list_segments

MARK: Final = ".restoring-"
"""Marks the names of staging directories."""


class Staging:
    """A staged data directory. Without `commit`, leaving the context deletes it."""

    def __init__(self, data_dir: Path, wal_dir: Path | None) -> None:
        self._data_dir = data_dir
        self.wal_dir = wal_dir or data_dir / "member" / "wal"
        suffix = f"{MARK}{os.getpid()}"
        self._in_place = is_directory(data_dir)  # the second case in the module's docstring
        if self._in_place:
            self.staged = data_dir / f"member{suffix}"
            """A complete data directory until `commit`, apart from a separate WAL."""
            self._moves = [(self.staged / "member", data_dir / "member")]
        else:
            self.staged = data_dir.with_name(data_dir.name + suffix)
            self._moves = [(self.staged, data_dir)]
        # `_moves` has the renames of `commit`, as (staged, final). `_wal` is the staged WAL.
        self._wal_is_separate = wal_dir is not None and not _is_below(wal_dir, self._moves[0][1])
        self._wal_in_place = self._wal_is_separate and is_directory(self.wal_dir)
        if self._wal_in_place:
            self._wal = self.wal_dir / f"wal{suffix}"
        elif self._wal_is_separate:
            self._wal = self.wal_dir.with_name(self.wal_dir.name + suffix)
            self._moves.insert(0, (self._wal, self.wal_dir))
        else:
            inner = os.path.relpath(self.wal_dir, self._moves[0][1])
            self._wal = self._moves[0][0] / inner
        self._tops: list[Path] = []  # the staging directories
        self._locks: list[int] = []
        self._made: list[Path] = []  # parents that we created, outermost first
        self._moved: list[Path] = []
        self._committed = False

    def check(self) -> None:
        """Delete stale staging directories, and fail if the destination is not empty.

        Raises:
            ConfigError: With stock's text, followed by advice.
        """
        for place in (
            self._data_dir,
            self._data_dir / "member",
            self.wal_dir,
            self.wal_dir / "wal",
        ):
            _remove_stale(place)
        if os.path.lexists(self._data_dir) and not _is_empty(
            self._data_dir, self.wal_dir if self._wal_in_place else None
        ):
            raise ConfigError(
                f'data-dir "{self._data_dir}" not empty or could not be read'
                f"{_advice(self._data_dir)}"
            )
        if os.path.lexists(self.wal_dir) and (not self._wal_in_place or exists(self.wal_dir)):
            raise ConfigError(
                f'wal-dir "{self.wal_dir}" exists; choose another --wal-dir, or move it away'
            )
        if _is_below(self._data_dir, self.wal_dir):
            raise ConfigError(
                f'wal-dir "{self.wal_dir}" contains data-dir "{self._data_dir}"; choose a '
                "separate --wal-dir"
            )

    def data_place(self) -> Path:
        """Return an existing directory on the filesystem that will hold the data directory."""
        return _nearest(self.staged)

    def wal_place(self) -> Path:
        """Return an existing directory on the filesystem that will hold the WAL."""
        return _nearest(self._wal)

    def make(self) -> tuple[Path, Path]:
        """Create the staging directories, and return the paths for the database and the WAL."""
        self._tops = [self.staged]
        if self._wal_is_separate:
            self._tops.append(self._wal)
        for top in self._tops:
            self._make_parents(top)
            self._locks.append(_make_locked(top))
        snap = self.staged / "member" / "snap"
        # Path.mkdir(parents=True) would give parents the default mode.
        for path in (snap.parent, snap, *reversed(self._wal.parents)):
            if not path_exists(path):
                path.mkdir(mode=DIRECTORY_MODE)
        return snap, self._wal

    def _make_parents(self, path: Path) -> None:
        missing = []
        parent = path.parent
        while not path_exists(parent):
            missing.append(parent)
            parent = parent.parent
        for one in reversed(missing):
            one.mkdir(mode=DIRECTORY_MODE)
            self._made.append(one)

    def commit(self) -> None:
        """Durably rename everything to its final name."""
        for top in self._tops:
            _fsync_tree(top)
        segments = list_segments(self._wal) if self._wal_in_place else []
        moves = [(one.path, self.wal_dir / one.path.name) for one in segments]
        for built, final in (*moves, *self._moves):
            if is_regular_file(final):  # a rename would replace it
                raise ConfigError(f"{final} was created by another process during the restore")
            os.rename(built, final)
            self._moved.append(final)
            fsync_directory(final.parent)
        if self._wal_in_place:
            self._wal.rmdir()
        if self._in_place:
            self.staged.rmdir()
        for parent in self._made:
            fsync_directory(parent.parent)
        self._committed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._committed:
            self._remove()
        for fd in self._locks:
            os.close(fd)

    def _remove(self) -> None:
        for path in (*self._moved, *self._tops):
            shutil.rmtree(path, ignore_errors=True)
            with suppress(OSError):
                path.unlink()  # a segment
        for parent in reversed(self._made):
            try:
                parent.rmdir()
            except OSError:
                return  # it is no longer empty


def _make_locked(path: Path) -> int:
    """Create a directory and return a file descriptor that holds its flock."""
    while True:
        path.mkdir(mode=DIRECTORY_MODE)
        with suppress(FileNotFoundError):
            fd = _open_directory(path)
            with suppress(OSError):  # without flock support, stale directories are never deleted
                fcntl.flock(fd, fcntl.LOCK_EX)
            if path_exists(path):
                return fd
            os.close(fd)  # a concurrent restore deleted it as stale


def _remove_stale(place: Path) -> None:
    """Delete the staging directories of `place` that no process has locked."""
    try:
        names = os.listdir(place.parent)
    except OSError:
        return  # the error is reported when the directory is used
    for name in filter(re.compile(re.escape(place.name + MARK) + r"\d+").fullmatch, names):
        with suppress(OSError):  # it is locked
            fd = _open_directory(place.with_name(name))
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(place.with_name(name))
            finally:
                os.close(fd)


def _open_directory(path: Path) -> int:
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)


def _is_below(path: Path, directory: Path) -> bool:
    """Return whether `path` is `directory` or inside it."""
    return Path(os.path.abspath(path)).is_relative_to(os.path.abspath(directory))


def _is_empty(path: Path, wal_dir: Path | None) -> bool:
    """Return whether `path` contains at most `lost+found` and the existing `wal_dir`."""
    try:
        return all(
            one.name == "lost+found" or (wal_dir and one.samefile(wal_dir))
            for one in path.iterdir()
        )
    except OSError:
        return False


def _advice(path: Path) -> str:
    """Return the advice for a data directory that is not empty."""
    try:
        left = [one.name for one in path.iterdir() if MARK in one.name]
    except OSError:
        left = []
    if left:
        return (
            f"; another restore is in progress in {path / left[0]}: let it finish, or stop it first"
        )
    return "; choose another --data-dir, or move what is there away"


def _nearest(path: Path) -> Path:
    """Return the nearest existing ancestor of `path`."""
    path = Path(os.path.abspath(path)).parent
    while not is_directory(path):
        path = path.parent
    return path


def _fsync_tree(path: Path) -> None:
    """Fsync every directory under `path`. The files have already been fsynced."""
    for directory, _, _ in os.walk(path, topdown=False):
        fsync_directory(Path(directory))
