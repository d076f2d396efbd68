"""The export that a local member has not made, because it was killed or is being rolled back.

Its supervisor may be starting stock etcd already, and need not be stopped. Stock waits for the lock
that the export holds on the database. It then fails once more, on the file that was replaced.

Before it waits, stock deletes `member/snap/tmp*`. That can hit the export's Raft snapshot in the
moment before its rename, but not the partial database.

Source: checked with stock 3.4.23, 3.5.1, 3.5.36, 3.6 and 3.7.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.datadir.migrate import migrate
from kvorum.datadir.stopped import StoppedMember
from kvorum.errors import ConfigError, KvorumError
from kvorum.logs.logger import NO_LOG
from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.process_lookup import Directories, is_alive
from kvorum.proto.versions import Version, parse_version
from kvorum.storage.bbolt import is_bolt
from kvorum.storage.buckets import CLUSTER, CLUSTER_VERSION
from kvorum.storage.dirlock import FileLock

ATTEMPTS_MAX: Final = 10
LOCK_WAIT_S: Final = 2.0
"""Outlasts a start of stock etcd that fails on Kvorum's database."""
S_PER_GIB_MAX: Final = 100
"""On an overloaded machine."""


@dataclass(frozen=True, slots=True)
class Export:
    """The export of one member's directories. Its methods block."""

    directories: Directories
    process: str
    """The identity of the process that is being replaced. While that lives, it may still export."""

    @property
    def _database(self) -> Path:
        return self.directories.data_dir / "member" / "snap" / "db"

    def duration_s_max(self) -> int:
        """Return how long the member's own export may take."""
        try:
            return self._database.stat().st_size * S_PER_GIB_MAX // 1024**3
        except OSError:
            return 0

    def is_due(self) -> bool:
        """Return whether the member has stopped, and left the database in Kvorum's format."""
        if is_alive(self.process) or is_bolt(self._database):
            return False
        try:
            FileLock(self._database, wait_s=LOCK_WAIT_S, create=False).release()
        except ConfigError:
            return False
        except OSError as error:
            raise self._failure(error) from None
        return not is_bolt(self._database)

    def run(self, version: Version) -> None:
        """Export the directories for stock etcd `version`. Raises OperationError.

        The stored cluster version is no substitute. It is 3.0 in a new cluster, and lags for some
        seconds after an upgrade, while the WAL of a killed member can end with newer entries.
        """
        data_dir, wal_dir = self.directories.data_dir, self.directories.wal_dir
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                if self.is_due():
                    self._check_no_downgrade(version)
                    migrate(
                        data_dir,
                        log=NO_LOG,
                        target_version=version,
                        format="etcd",
                        wal_dir=wal_dir,
                    )
                return
            except (KvorumError, OSError) as error:
                if attempt == ATTEMPTS_MAX or not _is_caused_by_a_start(error):
                    raise self._failure(error) from None

    def _check_no_downgrade(self, version: Version) -> None:
        """`migrate` would downgrade an only member that was upgraded after an interrupted run."""
        with StoppedMember(self.directories.data_dir) as member, member.open_database() as file:
            stored = file.get(CLUSTER.name, CLUSTER_VERSION)
        if stored and (found := parse_version(stored.decode(errors="replace")).cluster) > version:
            raise ConfigError(
                f"its cluster version is {found.short}, so etcd {version.short} would not start;"
                f" start Kvorum on it with --emulated-version={found.short}"
            )

    def _failure(self, error: Exception) -> OperationError:
        return OperationError(
            f"{self.directories.data_dir} could not be exported to stock etcd's format: {error}"
        )


def _is_caused_by_a_start(error: Exception) -> bool:
    if isinstance(error, FileNotFoundError):
        return Path(str(error.filename)).name.startswith(("tmp", "db.tmp"))
    return isinstance(error, ConfigError) and "in use" in str(error)
