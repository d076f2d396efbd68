"""Backup retention, applied to each lineage separately. A backup stays if any rule keeps it.

A backup is removed together with its segments. A lineage always keeps its last backup, and the one
that reaches its latest revision.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from kvorum.client import Client
from kvorum.clock import unix_ms
from kvorum.ops.backup.catalog import (
    Backup,
    group_by_backup,
    parse_segments,
    read_catalog,
    sequence_number,
    time_of,
)
from kvorum.ops.backup.errors import MANIFEST
from kvorum.ops.backup.fetch import check_files
from kvorum.ops.backup.lineage import Lineage, group_lineages
from kvorum.ops.backup.sources import is_corrupt
from kvorum.ops.backup.store import Store
from kvorum.ops.backup.threads import to_daemon_thread
from kvorum.ops.cluster_status import fetch_cluster_status
from kvorum.ops.errors import ProgressCallback

ALWAYS_KEPT: Final = 3
"""Tiered retention always keeps this many recent backups, even if the clock jumps ahead."""

_HOUR, _DAY = timedelta(hours=1), timedelta(days=1)
TIERS: Final = ((_HOUR, timedelta(0)), (_DAY, _HOUR), (7 * _DAY, _DAY), (28 * _DAY, 7 * _DAY))
"""The tiers, as (maximum age, interval between kept backups).

All backups for an hour, hourly for a day, daily for a week, weekly for four weeks.
"""


@dataclass(frozen=True, slots=True)
class Retention:
    """The retention rules. If neither is set, everything is kept."""

    keep: int = 0
    """The number of most recent backups to keep."""
    tiered: bool = False
    """Whether to apply the tiers in `TIERS`."""


def expired_backups(folders: Sequence[str], keep: int, *, tiered: bool, now: datetime) -> list[str]:
    """Return the backups of one lineage, given oldest first, that no rule keeps."""
    if not keep and not tiered:
        return []
    kept = set(folders[-keep:] if keep else ())
    if tiered:
        kept.update(folders[-ALWAYS_KEPT:])
        slots: set[tuple[timedelta, int]] = set()
        for folder in folders:
            slot = _slot(time_of(folder), now)
            if slot is not None and not (slot[0] and slot in slots):
                slots.add(slot)
                kept.add(folder)
    return [name for name in folders if name not in kept]


def _slot(moment: datetime, now: datetime) -> tuple[timedelta, int] | None:
    """Return the time slot of which one backup is kept (length 0: all), or None if too old."""
    for age, length in TIERS:
        if now - moment <= age:
            return length, int(moment.timestamp() // length.total_seconds()) if length else 0
    return None


def expired_in_lineage(lineage: Lineage, retention: Retention, now: datetime) -> list[str]:
    """Return the backups of a lineage that retention removes."""
    furthest = max(reversed(lineage.backups), key=lambda backup: backup.newest)
    folders = [backup.folder for backup in lineage.backups]
    expired = expired_backups(folders, retention.keep, tiered=retention.tiered, now=now)
    return [name for name in expired if name != furthest.folder]


async def apply_retention(
    client: Client,
    store: Store,
    retention: Retention,
    newest: Backup,
    in_use: Collection[str],
    report_progress: ProgressCallback,
) -> None:
    """Apply retention after `newest` was stored. The caller holds the store's lock.

    Raises:
        WireError, StoreError, CorruptionError: not everything was removed.
    """
    if is_corrupt(await fetch_cluster_status(client)):
        report_progress(f"retention skipped for {store.url}: the CORRUPT alarm is active")
        return
    now = datetime.fromtimestamp(unix_ms() / 1000, UTC)
    for folder in await to_daemon_thread(remove_expired, store, retention, newest, in_use, now):
        report_progress(f"removed {folder} from {store.url}")


def remove_expired(
    store: Store, retention: Retention, newest: Backup, in_use: Collection[str], now: datetime
) -> list[str]:
    """Remove expired and abandoned partial backups. Return the expired ones."""
    names = store.names()
    files = group_by_backup(names)
    expired: list[str] = []
    for lineage in group_lineages(
        read_catalog(store, names).backups if retention != Retention() else ()
    ):
        if lineage.last.cluster_id == newest.cluster_id:
            found = [
                one for one in expired_in_lineage(lineage, retention, now) if one not in in_use
            ]
            if found and lineage.last.folder != newest.folder:
                check_files(store, lineage.last)  # it may be all that the lineage has left
            expired += found
    # A directory from the last day may still be being written. One with segments and a snapshot has
    # lost only its manifest, which the secondary store may have.
    partial = [
        folder
        for folder, found in files.items()
        if MANIFEST not in found
        and len(parse_segments(found)) in {0, len(found)}
        and sequence_number(folder) < sequence_number(newest.folder)
        and now - time_of(folder) > _DAY
    ]
    for folder in (*expired, *partial):
        # Latest segment first, snapshot last: after an interruption the rest is still valid.
        segments = [one.name for one in reversed(parse_segments(files[folder]))]
        rest = sorted(set(files[folder]).difference(segments), key=lambda one: one != MANIFEST)
        for file in (*segments, *rest):
            store.remove(f"{folder}/{file}")
    return expired
