"""Converts the data directory to stock etcd's format when the member stops.

This happens during a downgrade (the next binary is an older one), when `kvorum migrate` has
requested it, and always with `--format-on-stop=etcd`. `datadir.export_etcd` writes the new database
to a separate file and renames it last. A member that is killed meanwhile leaves an intact Kvorum
directory, and can be started and stopped again.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from kvorum.datadir.export_etcd import export_to_etcd
from kvorum.datadir.import_etcd import log_progress
from kvorum.embed import sd_notify
from kvorum.errors import KvorumError
from kvorum.logs.logger import Logger
from kvorum.pinned import name_files
from kvorum.proto.versions import Version
from kvorum.server.bootstrap import MemberDirectories

SLOWEST_BYTES_PER_S: Final = 10 * 1024 * 1024
"""Half the throughput measured on two CPUs at sixfold overload."""
OTHER_WORK_S: Final = 60


async def export_data_dir(
    directories: MemberDirectories, downgrade_target: Version | None, log: Logger
) -> None:
    """Export the data directory to etcd's format. The member must have closed its files.

    Args:
        directories: The member's directories, which are still open.
        downgrade_target: The target version if a downgrade is enabled.
        log: Receives progress, and a warning if the export fails.
    """
    try:
        _extend_stop_timeout((directories.snap / "db").stat().st_size)
        # Use a thread, so that an embedding program's event loop keeps running.
        await asyncio.to_thread(
            export_to_etcd,
            directories.snap.parent.parent,
            directories.wal,
            downgrade_target,
            snap_dir=directories.snap,
            force=False,
            log=log,
            progress=log_progress(log, "exporting the database to etcd's format"),
        )
    except (KvorumError, OSError) as error:
        name_files(error)
        log.warn(
            "failed to export the data directory; it stays in Kvorum's format, and stock etcd "
            "cannot start on it",
            error=error,
        )


def _extend_stop_timeout(size_bytes: int) -> None:
    """Ask systemd to extend `TimeoutStopSec` by the time that the export may take."""
    if sd_notify.is_listening():
        wanted_s = OTHER_WORK_S + size_bytes // SLOWEST_BYTES_PER_S
        with suppress(OSError):  # the configured timeout then applies
            sd_notify.notify(f"EXTEND_TIMEOUT_USEC={wanted_s * 1_000_000}")
