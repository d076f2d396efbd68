"""Backup retention, applied to each lineage separately. A backup stays if any rule keeps it.

A backup is removed together with its segments. A lineage always keeps its last backup, and the one
that reaches its latest revision.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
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


def expired_backups(
    directories: Sequence[str], keep: int, *, tiered: bool, now: datetime
) -> list[str]:
    """Return the backups of one lineage, given oldest first, that no rule keeps."""
    if not keep and not tiered:
        return []
    kept = set(directories[-keep:] if keep else ())
    if tiered:
        kept.update(directories[-ALWAYS_KEPT:])
        slots: set[tuple[timedelta, int]] = set()
        for directory in directories:
            slot = _slot(time_of(directory), now)
            if slot is not None and not (slot[0] and slot in slots):
                slots.add(slot)
                kept.add(directory)
    return [name for name in directories if name not in kept]


def _slot(moment: datetime, now: datetime) -> tuple[timedelta, int] | None:
    """Return the time slot of which one backup is kept (length 0: all), or None if too old."""
    for age, length in TIERS:
        if now - moment <= age:
            return length, int(moment.timestamp() // length.total_seconds()) if length else 0
    return None


def expired_in_lineage(lineage: Lineage, retention: Retention, now: datetime) -> list[str]:
    """Return the backups of a lineage that retention removes."""
    furthest = max(reversed(lineage.backups), key=lambda backup: backup.newest)
    directories = [backup.directory for backup in lineage.backups]
    # The rules apply again without the others, so that a burst of those cannot evict the history.
    regular = [backup.directory for backup in lineage.with_quorum if not backup.is_for_auth]
    expire = partial(expired_backups, keep=retention.keep, tiered=retention.tiered, now=now)
    kept = set(regular).difference(expire(regular)) | {furthest.directory}
    return [name for name in expire(directories) if name not in kept]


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
    for directory in await to_daemon_thread(remove_expired, store, retention, newest, in_use, now):
        report_progress(f"removed {directory} from {store.url}")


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
            removable = [
                name for name in expired_in_lineage(lineage, retention, now) if name not in in_use
            ]
            if removable and lineage.last.directory != newest.directory:
                check_files(store, lineage.last)  # it may be all that the lineage has left
            expired += removable
    # A directory from the last day may still be being written. One with segments and a snapshot has
    # lost only its manifest, which the secondary store may have.
    incomplete = [
        directory
        for directory, removable in files.items()
        if MANIFEST not in removable
        and len(parse_segments(removable)) in {0, len(removable)}
        and sequence_number(directory) < sequence_number(newest.directory)
        and now - time_of(directory) > _DAY
    ]
    for directory in (*expired, *incomplete):
        # Latest segment first, snapshot last: after an interruption the rest is still valid.
        segments = [segment.name for segment in reversed(parse_segments(files[directory]))]
        rest = sorted(set(files[directory]).difference(segments), key=lambda one: one != MANIFEST)
        for file in (*segments, *rest):
            store.remove(f"{directory}/{file}")
    return expired
