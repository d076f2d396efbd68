"""Hot reloading of values that are built from TLS files."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from threading import Lock
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from kvorum.clock import monotonic_s, unix_ms
from kvorum.errors import ConfigError
from kvorum.tls.blocks import read_file

if TYPE_CHECKING:
    from kvorum.logs.logger import Logger

T = TypeVar("T")

Stamps = tuple[tuple[int, int, int] | None, ...]
"""The inode, size and ctime of each file, for detecting changes."""

SETTLED_MS: Final = 2_000
"""A file modified more recently than this could change again with the same timestamp."""
RETRY_S: Final = 10.0
"""The retry interval for invalid files. A certificate may just not be valid yet."""


class Reloaded(Generic[T]):
    """A value that is rebuilt when its files change. Thread-safe; call `now` on every use.

    Files are replaced one at a time, so a certificate and its key may briefly mismatch. While the
    files are invalid, the previous value is kept and the reason is logged.

    Args:
        paths: The files. Empty paths are ignored.
        make: Builds the value. Its errors must name the file.
        log: Receives reload messages.

    Raises:
        ConfigError: The initial value cannot be built.
    """

    def __init__(self, paths: Iterable[str], make: Callable[[], T], log: Logger) -> None:
        self._paths = tuple(filter(None, paths))
        self._make = make
        self._log = log
        self._contents = self._read()
        self._value = self._made()
        self._stamps: Stamps | None = None
        self._invalid: Stamps = ()
        self._retry_s = 0.0
        self._last_error = ""
        self._renewing = Lock()

    def now(self) -> T:
        """Return the current value, reloading it if the files have changed."""
        stamps = self._stat_files()
        if stamps != self._stamps:
            with self._renewing:
                self._renew(stamps)
        return self._value

    def _renew(self, stamps: Stamps) -> None:
        if stamps == self._invalid and monotonic_s() < self._retry_s:
            return
        try:
            contents = self._read()
            if contents != self._contents:
                self._value = self._made()
                self._log.info("reloaded TLS files", files=list(self._paths))
        except ConfigError as error:
            self._invalid, self._retry_s = stamps, monotonic_s() + RETRY_S
            if self._last_error != str(error):
                self._last_error = str(error)
                self._log.warn("failed to reload TLS files; keeping the previous ones", error=error)
            return
        self._contents, self._last_error = contents, ""
        newest_ms = max((stamp[2] for stamp in stamps if stamp), default=0) // 1_000_000
        if unix_ms() - newest_ms > SETTLED_MS:
            self._stamps = stamps

    def _made(self) -> T:
        try:
            return self._make()
        except ConfigError:
            raise
        except Exception as error:  # libraries raise many types for a corrupt file
            files = " or ".join(self._paths)
            raise ConfigError(f"{files}: it cannot be used: {error!r}") from error

    def _stat_files(self) -> Stamps:
        return tuple(map(_stamp, self._paths))

    def _read(self) -> dict[str, bytes]:
        return {path: read_file(path) for path in self._paths}


def _stamp(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns
