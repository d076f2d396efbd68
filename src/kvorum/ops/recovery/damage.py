"""Finds damage in the databases of stopped members, and rescues one if the operator asks."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.datadir.dump import find_wal_directory
from kvorum.datadir.rescue import rescue_database
from kvorum.datadir.stopped import StoppedMember
from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.storage.bbolt import is_bolt
from kvorum.storage.files import check_rows
from kvorum.wal import valid_snapshot_entries
from kvorum.wal.reader import read_to_end

DAMAGE_CHECK: Final = "damage"


class Rescued(NamedTuple):
    """A sound database that stands in for a damaged one."""

    database: Path
    losses: list[str]


def rescue_if_damaged(
    data_dirs: Sequence[Path], wal_dirs: Sequence[Path], work_dir: Path, checks: Checks
) -> Rescued | None:
    """Read every row of each directory. Return None if all are sound.

    Raises:
        RefusedError: one is damaged, and is not the only one, or the check is not skipped.
    """
    for data_dir in data_dirs:
        with StoppedMember(data_dir, read_only=True) as stopped:
            if not (reason := _find_damage(stopped)):
                continue
            if len(data_dirs) > 1:
                raise RefusedError(reason, f"leave {data_dir} out, and use the other directories")
            checks.refuse(
                DAMAGE_CHECK,
                reason,
                "restore a backup, or the data directory of another member",
                "To rescue the sound rows, without the history",
            )
            last_index = _last_index(wal_dirs[0] if wal_dirs else data_dir / "member" / "wal")
            (rescued := work_dir / "rescued.db").unlink(missing_ok=True)
            losses = rescue_database(stopped.database, rescued, last_index)
        for loss in losses:
            checks.report_progress(f"lost: {loss}")
        return Rescued(rescued, losses)
    return None


def _find_damage(stopped: StoppedMember) -> str:
    """Return what is damaged in the member's database, or ""."""
    if not is_bolt(stopped.database):
        return ""  # its reader names the problem
    try:
        with stopped.open_database() as database:
            for _ in check_rows(database):
                pass
    except CorruptionError as error:
        return f"{error.path} is damaged: {error.reason}"
    return ""


def _last_index(wal_dir: Path) -> int:
    """Return the Raft index of the WAL's last entry; 0 if the WAL is unreadable."""
    with suppress(ConfigError, CorruptionError, OSError):  # the check of the WAL reports that
        wal_dir = find_wal_directory(wal_dir)
        return read_to_end(wal_dir, valid_snapshot_entries(wal_dir)[-1])[0].contents.last_index
    return 0
