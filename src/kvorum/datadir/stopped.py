"""Locks and opens the data directory of a stopped member.

The lock is the database flock that both Kvorum and stock members take, so a member and an offline
tool exclude each other.
"""

from pathlib import Path
from typing import Self

from kvorum.errors import ConfigError
from kvorum.storage.dirlock import FileLock
from kvorum.storage.files import DatabaseFile, open_database


class StoppedMember:
    """A context manager that holds the lock of a data directory.

    Attributes:
        snap_dir: The directory of the database and the Raft snapshots.
        database: The path of the database.
    """

    def __init__(self, data_dir: Path, *, read_only: bool = False) -> None:
        """Acquire the lock without waiting. With `read_only`, the disk need not be writable.

        Raises:
            ConfigError: The database is missing, cannot be opened, or is in use.
        """
        self.snap_dir = data_dir / "member" / "snap"
        self.database = self.snap_dir / "db"
        try:
            self._lock = FileLock(self.database, wait_s=0, create=False, shared=read_only)
        except FileNotFoundError:
            raise ConfigError(
                f"open {self.database}: no such file or directory; is {data_dir} the data directory"
                " of a member?"
            ) from None
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise ConfigError(f"open {self.database}: {reason}") from error
        except ConfigError:
            raise ConfigError(
                f"{self.database} is in use by a running member; stop that member first"
            ) from None

    def open_database(self) -> DatabaseFile:
        """Open the database for reading.

        Raises:
            ConfigError: The file is not a database.
            CorruptionError: The file is corrupt.
        """
        return open_database(self.database, lock=False)  # we already hold the lock

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._lock.release()
