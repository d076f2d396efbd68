"""The lock that keeps a second process out of a database."""

import fcntl
import os
import time
from pathlib import Path

from kvorum.errors import ConfigError

POLL_S = 0.05


class FileLock:
    """A flock, by default exclusive, on the database file itself.

    Stock etcd locks the same path, so neither starts in a directory that the other has open. The
    kernel releases it when the process exits.

    The holder may rename another locked file over the path. So after waiting, the lock is checked
    to be on the file that has the name now.
    """

    __slots__ = ("_fd", "_mode", "path")

    def __init__(
        self, path: Path, *, wait_s: float, create: bool = True, shared: bool = False
    ) -> None:
        """Lock `path`, waiting for another holder, such as one that is shutting down.

        A `shared` lock needs no write access, so it also works on a read-only file system.

        Raises:
            ConfigError: another process still holds the lock after `wait_s` seconds.
            OSError: the file cannot be opened.
        """
        self.path = path
        deadline_s = time.monotonic() + wait_s
        self._mode = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        flags = (os.O_RDONLY if shared else os.O_RDWR) | (os.O_CREAT if create else 0)
        while True:
            self._fd = os.open(path, flags | os.O_CLOEXEC, 0o600)
            try:
                self._acquire(deadline_s, wait_s)
                if self.has_name():
                    return
            except BaseException:
                os.close(self._fd)
                raise
            os.close(self._fd)

    def _acquire(self, deadline_s: float, wait_s: float) -> None:
        while True:
            try:
                fcntl.flock(self._fd, self._mode | fcntl.LOCK_NB)
            except BlockingIOError:
                left_s = deadline_s - time.monotonic()
                if left_s <= 0:
                    raise ConfigError(
                        f"{self.path} is in use by another process (waited {wait_s:g} s); stop that"
                        " process, or give this member a data directory of its own"
                    ) from None
                time.sleep(min(POLL_S, left_s))
            else:
                return

    def has_name(self) -> bool:
        """Return whether the locked file is still the one at `path`."""
        try:
            return os.path.samestat(os.fstat(self._fd), self.path.stat())
        except FileNotFoundError:
            return False

    def fileno(self) -> int:
        return self._fd

    def release(self) -> None:
        os.close(self._fd)
