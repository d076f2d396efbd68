"""Which backups may go: those beyond a number, or thinned out the older they are.

A backup goes with its changes. The newest `ALWAYS_KEPT` stay whatever the clock says.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from kvorum.ops.backup.catalog import MANIFEST, folders_of, new_folder, number_of, time_of
from kvorum.ops.backup.store import Store

ALWAYS_KEPT: Final = 3
"""So many of the newest outlive a clock that leaps ahead."""

_HOUR, _DAY = timedelta(hours=1), timedelta(days=1)
STEPS: Final = ((_HOUR, timedelta(0)), (_DAY, _HOUR), (7 * _DAY, _DAY), (28 * _DAY, 7 * _DAY))
"""Up to this age, one in so much time is kept: all of an hour, then one an hour for a day, one a
day for a week, one a week for four weeks."""


def surplus(folders: Sequence[str], keep: int, *, thin: bool, now: datetime) -> list[str]:
    """The backups that may go.

    Args:
        folders: whole backups, oldest first.
        keep: how many of the newest to keep; 0: all.
        thin: thin them out by age as well.
        now: the time.
    """
    going = set(folders[:-keep]) if keep else set()
    if thin:
        kept: set[tuple[timedelta, int]] = set()
        for folder in folders[:-ALWAYS_KEPT]:
            slot = _slot(time_of(folder), now)
            if slot is None or slot in kept:
                going.add(folder)
            elif slot[0]:
                kept.add(slot)
    return [one for one in folders if one in going]


def surplus_after_next(names: Sequence[str], keep: int, *, thin: bool, now: datetime) -> list[str]:
    """The backups that may go when a store with these files gets one more."""
    whole = [folder for folder, files in folders_of(names).items() if MANIFEST in files]
    coming = new_folder(names, int(now.timestamp() * 1000))
    return surplus([*whole, coming], keep, thin=thin, now=now)


def _slot(moment: datetime, now: datetime) -> tuple[timedelta, int] | None:
    """The stretch of time of which one backup is kept; its length 0: all are. None: too old."""
    for age, length in STEPS:
        if now - moment <= age:
            return length, int(moment.timestamp() // length.total_seconds()) if length else 0
    return None


def remove_surplus(store: Store, keep: int, *, thin: bool, now: datetime) -> list[str]:
    """Remove what may go, and what was left half-written; the names of the backups that went.

    Raises:
        StoreError
    """
    found = folders_of(store.names())
    whole = [folder for folder, files in found.items() if MANIFEST in files]
    going = surplus(whole, keep, thin=thin, now=now)
    # Something younger than the last whole one, or of today, may be being written just now.
    half = [
        folder
        for folder, files in found.items()
        if MANIFEST not in files
        and whole
        and number_of(folder) < number_of(whole[-1])
        and now - time_of(folder) > _DAY
    ]
    for folder in (*going, *half):
        # Without its manifest it is no backup any more, however far this comes.
        for file in sorted(found[folder], key=lambda one: one != MANIFEST):
            store.remove(f"{folder}/{file}")
    return going
