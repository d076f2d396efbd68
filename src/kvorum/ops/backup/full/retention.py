"""Backup retention, applied to each lineage separately. A backup stays if any rule keeps it.

A backup is removed together with its segments. A lineage always keeps its last backup, and the one
that reaches its latest revision. A marker keeps the other store from copying a removed one back.
See `lineage` and `layout` in `catalog` for these terms.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from kvorum.ops.backup.catalog.fetch import download
from kvorum.ops.backup.catalog.layout import (
    FULL,
    REMOVED,
    Backup,
    Catalog,
    Owner,
    parse_segments,
    sequence_number,
    time_of,
)
from kvorum.ops.backup.catalog.lineage import Lineage, group_lineages
from kvorum.ops.backup.catalog.recent import files_of, read_recent
from kvorum.ops.backup.stores.errors import MANIFEST, StoreError, Upload
from kvorum.ops.backup.stores.store import Store, put_bytes

ALWAYS_KEPT: Final = 3
"""Tiered retention always keeps this many recent backups, even if the clock jumps ahead."""

_HOUR, _DAY = timedelta(hours=1), timedelta(days=1)
TIERS: Final = ((_HOUR, timedelta(0)), (_DAY, _HOUR), (7 * _DAY, _DAY), (28 * _DAY, 7 * _DAY))
"""The tiers, as (maximum age, interval between kept backups).

All backups for an hour, hourly for a day, daily for a week, weekly for four weeks.
"""
IDLE_S_MAX: Final = 3600.0
"""An upload that has not grown for this long is abandoned. Every transport times out sooner."""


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
            if (slot := _slot(time_of(directory), now)) is None:
                continue
            keeps_all = not slot[0]
            if keeps_all or slot not in slots:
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
    # A burst of backups for auth or without a quorum must not evict the regular ones.
    regular = [backup.directory for backup in lineage.with_quorum if not backup.is_for_auth]
    expire = partial(expired_backups, keep=retention.keep, tiered=retention.tiered, now=now)
    kept = set(regular).difference(expire(regular)) | {furthest.directory}
    return [name for name in expire(directories) if name not in kept]


def retention_time(backups: Iterable[Backup], now: datetime) -> datetime:
    """Return the time from which ages count. A clock that jumps ahead costs one day of backups."""
    times = sorted(time_of(backup.directory) for backup in backups)
    return min(now, times[-ALWAYS_KEPT] + _DAY) if len(times) >= ALWAYS_KEPT else now


def is_abandoned(upload: Upload, now: datetime, *, needs_room: bool) -> bool:
    """Return whether an upload of a backup's file will never be finished."""
    directory, _, file = upload.name.partition("/")
    if upload.is_alive or not sequence_number(directory) or "/" in file:
        return False
    return (
        now.timestamp() - upload.active_s > IDLE_S_MAX
        or (file.startswith(FULL) and now - time_of(directory) > _DAY)
        # Not always, because a writer that reaches the directory over SFTP takes no lock.
        or (needs_room and upload.is_alive is False)
    )


def remove_expired(
    store: Store,
    retention: Retention,
    newest: Backup,
    in_use: Collection[str],
    now: datetime,
    owners: Collection[Owner] | None = None,
    catalog: Catalog | None = None,
) -> list[str]:
    """Remove expired and abandoned partial backups. Return the expired ones.

    It covers the lineages of `newest`'s cluster ID; with `owners`, only those among them.

    Raises:
        StoreError: a request failed. Nothing is removed from a store that was not read whole.
    """
    catalog = catalog or read_recent(store)
    if catalog.read_error:
        raise StoreError(f"{catalog.read_error}, so retention has removed nothing")
    own = [
        backup
        for backup in catalog.backups
        if backup.cluster_id == newest.cluster_id and (owners is None or backup.owner in owners)
    ]
    expired: list[str] = []
    markers, as_of = [], retention_time(own, now)
    for lineage in group_lineages(own):
        directories = set(expired_in_lineage(lineage, retention, as_of)) - {*in_use}
        removable = [one for one in lineage.backups if one.directory in directories]
        if removable:
            # The last backup may be all that the lineage keeps, so raise first if it is damaged.
            if lineage.last.directory != newest.directory:
                for name, sha256 in lineage.last.checksums.items():
                    download(store, name, sha256, target=None)
            expired += [backup.directory for backup in removable]
            # Markers do not pile up: each goes with its directory, once a later one replaces it.
            revision, number = max(backup.order for backup in removable)
            markers.append(f"{lineage.last.directory}/{REMOVED}{revision}-{number}")
    # A directory from the last day may still be being written. One with segments and a snapshot has
    # lost only its manifest, which the secondary store may have.
    incomplete = [
        directory
        for directory, left in catalog.files.items()
        if MANIFEST not in left
        and not (parse_segments(left) and any(file.startswith(FULL) for file in left))
        and sequence_number(directory) < sequence_number(newest.directory)
        and now - time_of(directory) > _DAY
    ]
    with suppress(StoreError):  # a full store gets the remaining markers after the removals
        while markers:
            put_bytes(store, markers[-1])
            markers.pop()
    for directory in expired:
        _remove_backup(store, directory, files_of(store, catalog, directory))
    with suppress(StoreError):  # a store without deletes is no reason to fail
        for directory in incomplete:
            _remove_backup(store, directory, files_of(store, catalog, directory))
    for marker in markers:
        put_bytes(store, marker)
    return expired


def _remove_backup(store: Store, directory: str, files: Sequence[str]) -> None:
    """Remove the latest segment first, the snapshot last: what an interruption leaves is valid."""
    segments = [segment.name for segment in reversed(parse_segments(files))]
    rest = sorted(set(files).difference(segments), key=lambda one: one != MANIFEST)
    for file in (*segments, *rest):
        store.remove(f"{directory}/{file}")
