"""What is made of files, and made anew when they have changed."""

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
"""Of each file what is another when it was changed: inode, size, time of the change."""

SETTLED_MS: Final = 2_000
"""A file that was changed less than this ago may change again and have the same time still."""
RETRY_S: Final = 10.0
"""Time between two looks at files that could not be used; one may only have to come of age."""


class Reloaded(Generic[T]):
    """A value that is made of files. Ask `now` each time that it is used, on any thread.

    Files are replaced one after the other: for a moment a certificate has the key of the one
    before. As long as the files cannot be used the value stays, and the log tells why.

    Args:
        paths: the files; empty ones are left out.
        make: makes the value. Its errors name the file.
        log: told of what was loaded.
        fallback: makes the first value if the files cannot be used.

    Raises:
        ConfigError: the first value cannot be made.
    """

    def __init__(
        self,
        paths: Iterable[str],
        make: Callable[[], T],
        log: Logger,
        fallback: Callable[[], T] | None = None,
    ) -> None:
        self._paths = tuple(filter(None, paths))
        self._make = make
        self._log = log
        try:
            self._contents = self._read()
            self._value = self._made()
        except ConfigError:
            if fallback is None:
                raise
            self._contents, self._value = {}, fallback()
        self._stamps: Stamps | None = None
        self._refused: Stamps = ()
        self._retry_s = 0.0
        self._told = ""
        self._renewing = Lock()

    def now(self) -> T:
        """The value of what the files hold at this moment."""
        stamps = self._look()
        if stamps != self._stamps:
            with self._renewing:
                self._renew(stamps)
        return self._value

    def contents(self) -> dict[str, bytes]:
        """What the files held when they were last usable, by path."""
        self.now()
        return self._contents

    def _renew(self, stamps: Stamps) -> None:
        if stamps == self._refused and monotonic_s() < self._retry_s:
            return
        try:
            contents = self._read()
            if contents != self._contents:
                self._value = self._made()
                self._log.info("loaded TLS files anew", files=list(self._paths))
        except ConfigError as error:
            self._refused, self._retry_s = stamps, monotonic_s() + RETRY_S
            if self._told != str(error):
                self._told = str(error)
                self._log.warn("cannot load TLS files anew; what was loaded stays", error=error)
            return
        self._contents, self._told = contents, ""
        newest_ms = max((stamp[2] for stamp in stamps if stamp), default=0) // 1_000_000
        if unix_ms() - newest_ms > SETTLED_MS:
            self._stamps = stamps

    def _made(self) -> T:
        try:
            return self._make()
        except ConfigError:
            raise
        except Exception as error:  # libraries have many for a damaged file
            files = " or ".join(self._paths)
            raise ConfigError(f"{files}: it cannot be used: {error!r}") from error

    def _look(self) -> Stamps:
        return tuple(map(_stamp, self._paths))

    def _read(self) -> dict[str, bytes]:
        return {path: read_file(path) for path in self._paths}


def _stamp(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns
