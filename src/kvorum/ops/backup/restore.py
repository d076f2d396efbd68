"""Point-in-time restore: a snapshot of a cluster at a revision or a time, from a backup store.

The result is exactly what was asked for, or an error that names the nearest points that exist.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.datadir.hashkv import compact_revision
from kvorum.datadir.incremental import LEASE_TTL_S, Continued, revision_at, unobserved_since
from kvorum.datadir.inputs import open_input
from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.backup.catalog import Backup, Catalog, Segment, iso, number_of
from kvorum.ops.backup.codec import Unpacker
from kvorum.ops.backup.errors import StoreError
from kvorum.ops.backup.fetch import fetch_full, fetch_segments, revisions_of
from kvorum.ops.backup.lineage import Lineage, lineages_of, spans_text
from kvorum.ops.backup.store import Store
from kvorum.ops.errors import OperationError, Say
from kvorum.storage.snapshot_stream import SnapshotStream

_MODE: Final = 0o600
NAMED_MAX: Final = 5
"""Other lineages in one error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Goal:
    """What to restore. With no revision and no time: the newest state."""

    revision: int | None = None
    time_ms: int | None = None
    backup: str = ""
    lineage: str = ""
    """With neither name, it is the lineage that was recorded last."""


def choose_backups(catalog: Catalog, goal: Goal) -> list[Backup]:
    """Return the backups that have the goal, best first.

    Raises:
        ConfigError: none has it.
        OperationError: the newest state was stored, and cannot be restored.
    """
    lineages = lineages_of(catalog.backups)
    lineage = _choose_lineage(catalog, lineages, goal)
    if goal.revision is not None:
        found = _having_revision(lineage, goal.revision)
    elif goal.time_ms is not None:
        # A cluster has one history at a time, so the time says which lineage is meant.
        is_named = goal.backup or goal.lineage
        same = [one for one in lineages if one.last.cluster_id == lineage.last.cluster_id]
        covering = (_having_time(one, goal.time_ms) for one in reversed(same))
        found = (
            _having_time(lineage, goal.time_ms) if is_named else next(filter(None, covering), [])
        )
    else:
        _check_newest(catalog, lineage, goal)
        found = _having_revision(lineage, lineage.newest)
    if not found:
        raise ConfigError(_not_there(catalog, lineages, lineage, goal))
    return found


def _choose_lineage(catalog: Catalog, lineages: Sequence[Lineage], goal: Goal) -> Lineage:
    for unusable in catalog.unusable:
        if goal.backup == unusable.folder or not lineages:
            raise OperationError(f"{unusable.folder} cannot be restored: {unusable.reason}")
    if not lineages:
        raise ConfigError("there is no whole backup in the store")
    if goal.backup:
        lineages = [Lineage([one]) for one in catalog.backups if one.folder == goal.backup]
    named = [one for one in lineages if goal.lineage in {"", one.id}]
    if not named:
        what = f"backup {goal.backup}" if goal.backup else f"lineage {goal.lineage}"
        advice = "`kvorum backup --list --store=STORE` shows what it has"
        raise ConfigError(f"the store has no {what}; {advice}")
    return named[-1]


def _having_revision(lineage: Lineage, revision: int) -> list[Backup]:
    """The newest backup before it first: a later one has later users, roles and leases."""
    having = [one for one in lineage.backups if one.oldest <= revision <= one.newest]
    before = [one for one in reversed(having) if one.revision <= revision]
    return before + [one for one in having if one.revision > revision]


def _having_time(lineage: Lineage, time_ms: int) -> list[Backup]:
    backups = lineage.backups
    # While a full backup is taken, the one before it sees the changes, and dates them.
    found = [one for one in backups if one.time_ms <= time_ms <= one.newest_ms]
    found.sort(key=lambda one: one.time_ms != time_ms)
    for backup in reversed(backups):  # or nothing changed between its end and a later backup
        later = (one for one in backups if one.time_ms >= time_ms > backup.newest_ms)
        if any(one.revision == backup.newest for one in later):
            found.append(backup)
    return found


def _check_newest(catalog: Catalog, lineage: Lineage, goal: Goal) -> None:
    """Refuse to pass an older state off as the newest."""
    instead = f"To restore up to there, give --to-revision={lineage.newest}"
    if lineage.newest_known > lineage.newest:
        raise OperationError(
            f"the newest state cannot be restored: there is a gap after revision {lineage.newest},"
            f" and segments up to revision {lineage.newest_known} lie behind it. {instead}"
        )
    newest_ms = lineage.newest_ms
    for one in () if goal.backup or goal.lineage else catalog.unusable:
        if number_of(one.folder) > number_of(lineage.last.folder) or one.newest_ms > newest_ms:
            raise OperationError(
                f"the newest backup, {one.folder}, cannot be restored: {one.reason}. The others"
                f" end at revision {lineage.newest} of {iso(newest_ms)}. {instead}"
            )


def _not_there(catalog: Catalog, lineages: Sequence[Lineage], lineage: Lineage, goal: Goal) -> str:
    where = f"backup {goal.backup}" if goal.backup else f"lineage {lineage.id}"
    if goal.revision is not None:
        wanted, points = goal.revision, [end for span in lineage.ranges for end in span]
        text = f"{where} does not have revision {wanted}, but {spans_text(lineage.ranges)}"
    else:
        assert goal.time_ms is not None
        wanted = goal.time_ms
        points = [end for one in lineage.backups for end in (one.time_ms, one.newest_ms)]
        text = f"{where} does not record the state at {iso(wanted)}"
    nearest = sorted(one for one in points if one < wanted)[-1:]
    nearest += sorted(one for one in points if one > wanted)[:1]
    flags = [
        f"--to-revision={one}" if goal.revision else f"--to-time={iso(one)}" for one in nearest
    ]
    lines = [f"{text}. Nearest: {' or '.join(flags)}"]
    others = [one for one in lineages if goal.backup or one.id != lineage.id]
    lines += [
        f"--lineage={one.id} (cluster {one.last.cluster_id}) has revisions"
        f" {spans_text(one.ranges)}, from {iso(one.backups[0].time_ms)} to"
        f" {iso(one.newest_ms)}"
        for one in others[-NAMED_MAX:]
    ]
    lines += [f"{one.folder} cannot be used: {one.reason}" for one in catalog.unusable[-NAMED_MAX:]]
    return "\n".join(lines)


def assemble(
    store: Store, backups: Sequence[Backup], goal: Goal, unpacker: Unpacker, folder: Path, say: Say
) -> tuple[Path, int, Backup]:
    """Make a snapshot file of the goal in `folder`, from the first of `backups` that is intact.

    Returns:
        The file, its revision, and the backup that it is from.

    Raises:
        StoreError: the store does not give a file.
        CorruptionError: a file is not what was stored.
        ConfigError: it is encrypted for another key.
    """
    for backup in backups[:-1]:
        try:
            return *_assemble(store, backup, goal, unpacker, folder, say), backup
        except (StoreError, CorruptionError) as error:
            say(f"{error}\ntrying another backup that has the same state")
    return *_assemble(store, backups[-1], goal, unpacker, folder, say), backups[-1]


def _assemble(
    store: Store, backup: Backup, goal: Goal, unpacker: Unpacker, folder: Path, say: Say
) -> tuple[Path, int]:
    segments = [one for one in backup.segments if _is_needed(backup, one, goal)]
    say(f"fetching {backup.folder} of {iso(backup.time_ms)}, and {len(segments)} segments")
    full, changes = folder / "full.db", folder / "changes"
    fetch_full(store, backup, unpacker, full)
    fetch_segments(store, backup, segments, unpacker, changes, until=goal.revision)
    revision = goal.revision or backup.newest
    if goal.time_ms is not None:
        revision = max(revision_at(changes, goal.time_ms), backup.revision)
        known_ms = unobserved_since(changes, revision, goal.time_ms)
        if known_ms is not None:
            raise ConfigError(
                f"the service was cut off from the cluster at {iso(goal.time_ms)}, so the times of"
                f" the revisions after {revision} are unknown. Nearest: --to-revision={revision},"
                f" the state at {iso(known_ms)}, or a later revision"
            )
    if revision == backup.revision:
        return full, revision
    if revision < backup.revision:
        say(f"users, roles and alarms are those of the later revision {backup.revision}")
    return cut(full, changes, revision, say), revision


def _is_needed(backup: Backup, segment: Segment, goal: Goal) -> bool:
    if goal.revision is not None:
        return max(segment.first, backup.revision + 1) <= goal.revision
    return goal.time_ms is None or segment.begin_ms <= goal.time_ms


def cut(full: Path, changes: Path | None, revision: int, say: Say) -> Path:
    """Replace `full` by a snapshot file at an earlier revision, or a later one in `changes`.

    Raises:
        ConfigError: the revision is not there.
    """
    snapshot = full.with_name("snapshot.db")
    snapshot.unlink(missing_ok=True)
    with open_input(full) as source:
        compacted = compact_revision(source)
        if revision < compacted:
            raise ConfigError(f"revision {revision} was compacted; the oldest is {compacted}")
        continued = Continued(source, changes, revision)
        if unknown := continued.add_missing_leases():
            say(f"{unknown} leases ended before their TTL was recorded; they get {LEASE_TTL_S} s")
        with open(snapshot, "xb", opener=private) as file:
            file.writelines(SnapshotStream(continued).pieces())
    if (reached := revisions_of(snapshot)[1]) != revision:
        advice = "choose another revision, or another backup with --backup"
        raise CorruptionError(full, None, f"it gives revision {reached} for {revision}", advice)
    full.unlink()
    return snapshot


def private(path: str, flags: int) -> int:
    """An `opener` for files with a cluster's data."""
    return os.open(path, flags | os.O_CLOEXEC, _MODE)
