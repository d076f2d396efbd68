"""Hot reloading of values that are built from TLS files."""

import os
from collections.abc import Callable, Iterable
from threading import Lock
from typing import Final

from kvorum.errors import ConfigError
from kvorum.runtime.clock import monotonic_s, unix_ms
from kvorum.tls.blocks import read_file
lazy from kvorum.logs.logger import Logger

Stamps = tuple[tuple[int, int, int] | None, ...]
"""The inode, size and ctime of each file, for detecting changes."""

SETTLED_MS: Final = 2_000
"""A file modified more recently than this could change again with the same timestamp."""
RETRY_S: Final = 10.0
"""The retry interval for invalid files. A certificate may just not be valid yet."""


class Reloaded[T]:
    """A value that is rebuilt when its files change. Thread-safe; call `now` on every use.

    Files are replaced one at a time, so a certificate and its key may briefly mismatch. While the
    files are invalid, the reason is logged, and `now` returns the previous value. A value that
    grants trust must not outlive its files: get it from `valid` instead.

    Args:
        paths: The files. Empty paths are ignored.
        make: Builds the value. Its errors must name the file.
        consequence: What invalid files lead to, for the warning.

    Raises:
        ConfigError: The initial value cannot be built.
    """

    def __init__(
        self,
        paths: Iterable[str],
        make: Callable[[], T],
        log: Logger,
        consequence: str = "keeping the previous ones",
    ) -> None:
        self.paths = tuple(filter(None, paths))
        self._make = make
        self._log = log
        self._consequence = consequence
        self._contents: dict[str, bytes] | None = self._read()
        """Of the last attempt to build the value; None if they are not known."""
        self._value = self._made()
        self._stamps: Stamps | None = None
        """Of the files that the value was built from, once they have settled."""
        self._retry_s = 0.0
        self._error = ""
        self._renewing = Lock()

    def now(self) -> T:
        """Return the latest value that could be built, reloading it if the files have changed."""
        return self._current()[0]  # without the error

    def valid(self) -> T | None:
        """Return the value of the files as they are now, or None while they are invalid."""
        value, error = self._current()
        return None if error else value

    def _current(self) -> tuple[T, str]:
        with self._renewing:
            stamps = self._stat_files()
            if stamps != self._stamps:
                self._renew(stamps)
            return self._value, self._error  # the error is "" while the files are valid

    def _renew(self, stamps: Stamps) -> None:
        """Rebuild the value if the contents differ. Until `_stamps` is set, each use comes here."""
        previous, self._contents, self._stamps = self._contents, None, None
        try:
            self._contents = contents = self._read()
            if contents != previous or (self._error and monotonic_s() >= self._retry_s):
                self._retry_s = monotonic_s() + RETRY_S
                self._value, self._error = self._made(), ""
                self._log.info("reloaded TLS files", files=list(self.paths))
        except ConfigError as error:
            if self._error != str(error):
                self._error = str(error)
                self._log.warn(f"failed to reload TLS files; {self._consequence}", error=error)
        newest_ms = max((stamp[2] for stamp in stamps if stamp), default=0) // 1_000_000
        if self._stat_files() != stamps:  # `make` may have read other contents
            self._contents = None
        elif not self._error and unix_ms() - newest_ms > SETTLED_MS:
            self._stamps = stamps

    def _made(self) -> T:
        try:
            return self._make()
        except ConfigError:
            raise
        except Exception as error:  # libraries raise many types for a corrupt file
            files = " or ".join(self.paths)
            raise ConfigError(f"{files}: it cannot be used: {error!r}") from error

    def _stat_files(self) -> Stamps:
        return tuple(map(_stamp, self.paths))

    def _read(self) -> dict[str, bytes]:
        return {path: read_file(path) for path in self.paths}


def reload_metrics(reloads: Iterable[tuple[str, bool]]) -> dict[str, dict[tuple[str, ...], float]]:
    """Return the metric for files and whether they fail to load. A path may occur repeatedly."""
    return {"kvorum_tls_reload_failed": {(path,): int(fails) for path, fails in sorted(reloads)}}


def _stamp(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns
