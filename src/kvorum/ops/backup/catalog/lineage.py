"""Lineages: the backups of one history of one cluster, like a PostgreSQL timeline.

A revision number is meaningful only within a lineage. A full backup joins one if continuity can be
verified: the cluster ID is the same, none of the revision, the Raft offset (`position`) and the
compaction revision went back, no witness differs, and at least one is still there. Witnesses are
checksums of a snapshot's newest rows, which a restore undoes, and of its oldest live rows, which
tend to survive compactions. If segments go beyond the last snapshot, the witness of their last
revision must be there: the history may have forked among them.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Final

from kvorum.datadir.hashkv import live_rows
from kvorum.mvcc.keyvalue import key_of, without_value
from kvorum.mvcc.revision import TOMBSTONE_MARK, first_row, is_tombstone, main_of, row_key
from kvorum.ops.backup.catalog.codec import ENCRYPTED
from kvorum.ops.backup.catalog.layout import Backup
from kvorum.ops.backup.catalog.position import Position
from kvorum.ops.verify.verdict import SAME, Verdict
from kvorum.storage.buckets import KEY
from kvorum.storage.files import DatabaseFile

WITNESSES_MAX: Final = 32
"""The limit for each of the two kinds of witness."""
CANDIDATES_MAX: Final = 10_000
SUPERSEDED_MAX: Final = 1000
"""Keeps a manifest within its size limit."""

Span = tuple[int, int]
"""First and last revision."""


@dataclass(frozen=True, slots=True)
class Lineage:
    """The backups of one history, oldest first; never empty."""

    backups: Sequence[Backup]

    @property
    def id(self) -> str:
        return self.last.lineage

    @property
    def last(self) -> Backup:
        return self.backups[-1]

    @property
    def with_quorum(self) -> list[Backup]:
        """The backups that are known to have been the cluster's current state."""
        return [backup for backup in self.backups if not backup.without_quorum]

    @property
    def newest(self) -> int:
        """The latest restorable revision."""
        return max(backup.newest for backup in self.backups)

    @property
    def newest_ms(self) -> int:
        return max(backup.newest_ms for backup in self.backups)

    @property
    def newest_known(self) -> int:
        """The latest revision in any file, restorable or not."""
        stranded = (segment.last for backup in self.backups for segment in backup.stranded)
        return max(self.newest, *stranded, 0)

    @property
    def witnesses(self) -> dict[bytes, tuple[int, str]]:
        """The checksum and file of each witness of its last snapshot and later segment, by row."""
        last = self.last
        witnesses = {bytes.fromhex(row): (crc, last.file) for row, crc in last.witnesses.items()}
        segments = (one for backup in self.backups for one in (*backup.segments, *backup.stranded))
        tail = max(segments, key=lambda segment: segment.last, default=None)
        if tail and tail.predecessor and tail.last > last.revision:  # format 1 has neither
            witnesses[row_key(tail.last)] = tail.witness, tail.name
        return witnesses

    @property
    def ranges(self) -> list[Span]:
        """The revisions that can be restored."""
        merged: list[Span] = []
        for first, last in sorted((backup.oldest, backup.newest) for backup in self.backups):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
            else:
                merged.append((first, last))
        return merged

    @property
    def gaps(self) -> list[Span]:
        """The revisions between and after the ranges that existed and cannot be restored."""
        ranges = self.ranges
        starts = [*(first for first, _ in ranges[1:]), self.newest_known + 1]
        between = ((end + 1, start - 1) for (_, end), start in zip(ranges, starts, strict=True))
        return [(first, last) for first, last in between if first <= last]


def group_lineages(backups: Iterable[Backup]) -> list[Lineage]:
    """Group backups, given in the order of writing. The most recent history comes last."""
    grouped: dict[str, list[Backup]] = {}
    for backup in backups:
        if not backup.without_quorum:  # only a quorum shows that a history is still the cluster's
            grouped[backup.lineage] = grouped.pop(backup.lineage, [])
        grouped.setdefault(backup.lineage, []).append(backup)
    lineages = [Lineage(sorted(found, key=lambda one: one.revision)) for found in grouped.values()]
    lineages.sort(key=lambda lineage: (1, 0) if lineage.with_quorum else (0, lineage.newest))
    for lineage in sorted(lineages[:-1], key=lambda lineage: not lineage.with_quorum):
        if _is_ahead(lineage, lineages):
            lineages.remove(lineage)
            lineages.append(lineage)
    return lineages


def _is_ahead(lineage: Lineage, lineages: Sequence[Lineage]) -> bool:
    """Return whether a lineage is more recent than the last one, which was written after it."""
    last = lineages[-1]
    if last.last.cluster_id != lineage.last.cluster_id or not last.with_quorum:
        return False
    superseded = last.with_quorum[-1].supersedes.get(lineage.id)
    if not lineage.with_quorum:  # its member may hold any of the cluster's earlier histories
        own = (other for other in lineages if other.last.cluster_id == lineage.last.cluster_id)
        others = (other.newest_known for other in own if other is not lineage)
        return superseded is None and lineage.newest > max(others)
    # A single backup that could not verify continuity must not hide a service's ongoing lineage.
    current = Lineage(lineage.with_quorum)
    if superseded is None:  # written concurrently, or by an earlier release
        return current.newest > last.newest and current.newest_ms > last.newest_ms
    return current.newest > superseded and current.newest >= last.newest


def superseded_by(backup: Backup, lineages: Iterable[Lineage]) -> dict[str, int]:
    """Return `Backup.supersedes` for a new backup."""
    reached = [
        (lineage.id, lineage.newest_known)
        for lineage in lineages
        if lineage.id != backup.lineage
        and (lineage.with_quorum or lineage.newest_known > backup.revision)
    ]
    return {} if backup.without_quorum else dict(reached[-SUPERSEDED_MAX:])


def format_ranges(spans: Iterable[Span]) -> str:
    return ", ".join(f"{first}-{last}" if first < last else str(first) for first, last in spans)


def witnesses_of(snapshot: DatabaseFile, backup: Backup) -> dict[str, int]:
    """Return the snapshot's witnesses, by row key in hex; none if no key is alive."""
    rows = _oldest_live_rows(snapshot, backup)
    if rows:
        first = max(backup.revision - WITNESSES_MAX, backup.compact_revision, 0) + 1
        rows += map(row_key, range(first, backup.revision + 1))
    stored = ((row, snapshot.get(KEY.name, row)) for row in rows)
    return {row.hex(): witness_of(value, backup.file) for row, value in stored if value is not None}


def _oldest_live_rows(snapshot: DatabaseFile, backup: Backup) -> list[bytes]:
    """Follow only the oldest keys. An index of all is needed only if too few of them are left."""
    oldest: dict[bytes, bytes] = {}
    start = b""
    for row, stored in islice(chain.from_iterable(snapshot.rows(KEY.name)), CANDIDATES_MAX):
        oldest[key_of(stored)], start = row, row + b"\0"
    # Below the compaction revision each key has only one row.
    for rows in snapshot.rows(KEY.name, max(start, first_row(max(backup.compact_revision, 0)))):
        for _, stored in rows:
            oldest.pop(key_of(stored), None)
    alive = sorted(row for row in oldest.values() if not is_tombstone(row))
    if len(alive) >= WITNESSES_MAX:
        return alive[:WITNESSES_MAX]
    return list(islice(live_rows(snapshot, backup.revision), WITNESSES_MAX))


def stored_row(snapshot: DatabaseFile, row: bytes) -> bytes | None:
    """Return the row that a witness names, which may be a deletion."""
    return snapshot.get(KEY.name, row) or snapshot.get(KEY.name, row + TOMBSTONE_MARK)


def witness_of(stored: bytes, file: str) -> int:
    """Return a short checksum of a row. For an encrypted file it must not reveal the value."""
    return zlib.crc32(without_value(stored) if file.endswith(ENCRYPTED) else stored) & 0xFFFF


def check_continuity(
    lineage: Lineage, position: Position, read_row: Callable[[bytes], bytes | None], compacted: int
) -> Verdict:
    """Return whether a cluster's history continues a lineage.

    `read_row` returns the cluster's stored row. One that it lacks counts as a difference only after
    the revision `compacted`.
    """
    last = lineage.last
    offset = last.raft_offset if last.format > 1 else None
    if (verdict := position.follows(last.cluster_id, lineage.newest_known, offset)).is_diverged:
        return verdict
    witnesses, matched = lineage.witnesses, []
    for row, (checksum, file) in witnesses.items():
        stored = read_row(row)
        if stored is None and main_of(row) <= compacted:
            continue
        if stored is None or witness_of(stored, file) != checksum:
            return Verdict.diverged(f"revision {main_of(row)} is not the one that was backed up")
        matched.append(row)
    # The history may have forked among the segments, after every witness of the snapshot.
    if matched and (max(witnesses) in matched or main_of(max(witnesses)) <= last.revision):
        return SAME
    return Verdict.unknown("the keys that could verify continuity have all been compacted")
