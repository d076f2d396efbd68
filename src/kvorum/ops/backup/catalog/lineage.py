"""Lineages: the backups of one history of one cluster, like a PostgreSQL timeline.

A revision number is meaningful only within a lineage. A full backup contradicts one if it has
another cluster ID, if the revision, the Raft offset (`position`) or the compaction revision went
back, or if a witness differs. Witnesses are checksums of a snapshot's newest rows, which a restore
undoes, and of its oldest live rows, which tend to survive compactions. A witness that is still
there verifies continuity. If segments go beyond the last snapshot, only that of their last revision
does: the history may have forked among them. `layout` defines segments and chains.
"""

import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, islice
from typing import Final

from kvorum.datadir.key_index import live_rows
from kvorum.mvcc.keyvalue import key_of, without_value
from kvorum.mvcc.revision import TOMBSTONE_MARK, first_row, is_tombstone, main_of, row_key
from kvorum.ops.backup.catalog.codec import ENCRYPTED
from kvorum.ops.backup.catalog.layout import Backup, Segment
from kvorum.ops.backup.catalog.position import Position
from kvorum.ops.verify.verdict import SAME, Verdict
from kvorum.storage.buckets import KEY
from kvorum.storage.files import DatabaseFile

WITNESSES_MAX: Final = 32
"""The limit for each of the two kinds of witness."""
CANDIDATES_MAX: Final = 10_000
OTHERS_MAX: Final = 500
"""The most other lineages that a manifest names. This keeps it within its size limit."""

Span = tuple[int, int]
"""First and last revision."""


@dataclass(frozen=True)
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

    @cached_property
    def newest_known(self) -> int:
        """The latest revision in any file, restorable or not."""
        return max([self.newest, *(segment.last for segment in self.last_segments)])

    @cached_property
    def last_segments(self) -> list[Segment]:
        """The end of each chain, and the segments that it does not reach."""
        return [one for backup in self.backups for one in (*backup.segments[-1:], *backup.stranded)]

    @property
    def witnesses(self) -> dict[bytes, tuple[int, str]]:
        """By row: the checksum and file of each witness of its last snapshot and newest segment."""
        last = self.last
        witnesses = {bytes.fromhex(row): (crc, last.file) for row, crc in last.witnesses.items()}
        tail = max(self.last_segments, key=lambda segment: segment.last, default=None)
        if tail and tail.predecessor and tail.last > last.revision:  # format 1 has neither
            witnesses[row_key(tail.last)] = tail.witness, tail.name
        return witnesses

    @cached_property
    def checksums(self) -> dict[tuple[bytes, bool], int]:
        """All its witnesses, by row and by whether the file is encrypted, which changes them."""
        found = [(row, file, checksum) for row, (checksum, file) in self.witnesses.items()]
        for one in self.backups:
            found += [(bytes.fromhex(row), one.file, crc) for row, crc in one.witnesses.items()]
        return {(row, file.endswith(ENCRYPTED)): checksum for row, file, checksum in found}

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
    """Group backups, given in the order of writing, and sort by the last one with a quorum."""
    grouped: dict[str, list[Backup]] = {}
    for backup in backups:
        if not backup.without_quorum:  # only a quorum shows that a history is still the cluster's
            grouped[backup.lineage] = grouped.pop(backup.lineage, [])  # moves it to the end
        grouped.setdefault(backup.lineage, []).append(backup)
    lineages = [Lineage(sorted(found, key=lambda one: one.revision)) for found in grouped.values()]
    return sorted(lineages, key=lambda lineage: bool(lineage.with_quorum))


def superseded_by(backup: Backup, lineages: Iterable[Lineage]) -> dict[str, int]:
    """Return the revision that each other lineage has reached, for `Backup.supersedes`."""
    reached = [(one.id, one.newest_known) for one in lineages if one.id != backup.lineage]
    return dict(reached[-OTHERS_MAX:])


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
    """Return the oldest live rows. It indexes all keys only if too few of the first are alive."""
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
    return live_rows(snapshot, backup.revision)[:WITNESSES_MAX]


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
