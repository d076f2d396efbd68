"""Retention, applied to each lineage of the cluster by itself. What any rule keeps, stays.

A backup goes with its segments. A lineage always keeps its last backup, and the one that reaches
its newest revision.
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
    folders_of,
    number_of,
    read_catalog,
    segments_of,
    time_of,
)
from kvorum.ops.backup.errors import MANIFEST
from kvorum.ops.backup.fetch import check_files
from kvorum.ops.backup.lineage import Lineage, lineages_of
from kvorum.ops.backup.sources import is_corrupt
from kvorum.ops.backup.store import Store
from kvorum.ops.backup.threads import apart
from kvorum.ops.cluster_status import look
from kvorum.ops.errors import Say

ALWAYS_KEPT: Final = 3
"""`thin` keeps so many of the newest, even if the clock leaps ahead."""

_HOUR, _DAY = timedelta(hours=1), timedelta(days=1)
STEPS: Final = ((_HOUR, timedelta(0)), (_DAY, _HOUR), (7 * _DAY, _DAY), (28 * _DAY, 7 * _DAY))
"""Up to this age, one in so much time is kept: all of an hour, then one an hour for a day, one a
day for a week, one a week for four weeks."""


@dataclass(frozen=True, slots=True)
class Retention:
    """The rules. With neither, everything stays."""

    keep: int = 0
    """So many of the newest backups."""
    thin: bool = False
    """Fewer and fewer with age: `STEPS`."""


def surplus(folders: Sequence[str], keep: int, *, thin: bool, now: datetime) -> list[str]:
    """Return the backups of one lineage, given oldest first, that no rule keeps."""
    if not keep and not thin:
        return []
    kept = set(folders[-keep:] if keep else ())
    if thin:
        kept.update(folders[-ALWAYS_KEPT:])
        slots: set[tuple[timedelta, int]] = set()
        for folder in folders:
            slot = _slot(time_of(folder), now)
            if slot is not None and not (slot[0] and slot in slots):
                slots.add(slot)
                kept.add(folder)
    return [one for one in folders if one not in kept]


def _slot(moment: datetime, now: datetime) -> tuple[timedelta, int] | None:
    """The stretch of time of which one backup is kept; its length 0: all are. None: too old."""
    for age, length in STEPS:
        if now - moment <= age:
            return length, int(moment.timestamp() // length.total_seconds()) if length else 0
    return None


def surplus_of(lineage: Lineage, retention: Retention, now: datetime) -> list[str]:
    """Return the backups of a lineage that may go."""
    furthest = max(reversed(lineage.backups), key=lambda one: one.newest)
    folders = [one.folder for one in lineage.backups]
    going = surplus(folders, retention.keep, thin=retention.thin, now=now)
    return [one for one in going if one != furthest.folder]


async def prune(
    client: Client,
    store: Store,
    retention: Retention,
    newest: Backup,
    in_use: Collection[str],
    say: Say,
) -> None:
    """Apply retention after `newest` was stored. The caller holds the store's lock.

    Raises:
        WireError, StoreError, CorruptionError: not everything was removed.
    """
    if is_corrupt(await look(client)):
        say(f"nothing is removed from {store.url} while CORRUPT is raised")
        return
    now = datetime.fromtimestamp(unix_ms() / 1000, UTC)
    for folder in await apart(remove_surplus, store, retention, newest, in_use, now):
        say(f"removed {folder} from {store.url}")


def remove_surplus(
    store: Store, retention: Retention, newest: Backup, in_use: Collection[str], now: datetime
) -> list[str]:
    """Remove what may go and what was left half-written. Return the backups that went."""
    names = store.names()
    files = folders_of(names)
    going: list[str] = []
    for lineage in lineages_of(
        read_catalog(store, names).backups if retention != Retention() else ()
    ):
        if lineage.last.cluster_id == newest.cluster_id:
            found = [one for one in surplus_of(lineage, retention, now) if one not in in_use]
            if found and lineage.last.folder != newest.folder:
                check_files(store, lineage.last)  # it may be all that the lineage has left
            going += found
    # A folder of the last day may be being written. One with segments and a snapshot has lost
    # only its manifest, which the second store may have.
    half = [
        folder
        for folder, found in files.items()
        if MANIFEST not in found
        and len(segments_of(found)) in {0, len(found)}
        and number_of(folder) < number_of(newest.folder)
        and now - time_of(folder) > _DAY
    ]
    for folder in (*going, *half):
        # Newest segment first, snapshot last: wherever this is interrupted, the rest is valid.
        segments = [one.name for one in reversed(segments_of(files[folder]))]
        rest = sorted(set(files[folder]).difference(segments), key=lambda one: one != MANIFEST)
        for file in (*segments, *rest):
            store.remove(f"{folder}/{file}")
    return going
