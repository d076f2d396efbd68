"""Whose directory a member leaves behind when it is stopped: Kvorum's, or stock etcd's.

Stock's while a downgrade is under way, for the program that comes next is an older one, when
`kvorum migrate` has asked for it, and at every stop with `--format-on-stop=etcd`.
 `datadir.export_etcd` does it: the database is written beside
ours and takes its name at the very end. So whoever loses patience and kills the member finds
Kvorum's directory, whole, and may stop a member on it once more.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvorum.datadir.export_etcd import give_back
from kvorum.datadir.import_etcd import logged
from kvorum.embed import sd_notify
from kvorum.errors import KvorumError
from kvorum.logs.logger import Logger
from kvorum.proto.versions import Version

if TYPE_CHECKING:
    from kvorum.config.config import Config

SLOWEST_BYTES_PER_S: Final = 10 * 1024 * 1024
"""Half of what was done where two cores had six times as much to do."""
OTHER_WORK_S: Final = 60


async def leave_directory(config: Config, downgrade_target: Version | None, log: Logger) -> None:
    """Give the directory to stock etcd. The member has let go of its files.

    Args:
        config: the member's.
        downgrade_target: the version that its cluster may go down to; None: there is none.
        log: told what is done, and why a directory stays Kvorum's where it cannot be done.
    """
    _ask_for_time((config.snap_path / "db").stat().st_size)
    try:
        # In a thread: a program around this member may have other things to do.
        await asyncio.to_thread(
            give_back,
            config.data_path,
            config.wal_path,
            downgrade_target,
            force=False,
            log=log,
            progress=logged(log, "writing the database for stock etcd"),
        )
    except (KvorumError, OSError) as error:
        log.warn("the data directory stays Kvorum's: stock etcd cannot start on it", error=error)


def _ask_for_time(size_bytes: int) -> None:
    """Have systemd wait longer than `TimeoutStopSec` before it kills the process."""
    if sd_notify.is_listening():
        wanted_s = OTHER_WORK_S + size_bytes // SLOWEST_BYTES_PER_S
        with suppress(OSError):  # then it waits as long as it was told to
            sd_notify.notify(f"EXTEND_TIMEOUT_USEC={wanted_s * 1_000_000}")
