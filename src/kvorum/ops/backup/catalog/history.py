"""Whether two lineages can be one history, by their manifests and the names of their segments.

One history has several lineages if its first backups coincided, a member was behind, a store could
not be read, or a release up to 0.8.0 found no witness left. See `lineage` for both terms.
`layout` defines segments and the fields of a `Backup`, and `position` the Raft offset.
"""

from kvorum.ops.backup.catalog.layout import FORMAT, Backup, sequence_number
from kvorum.ops.backup.catalog.lineage import Lineage


def may_be_one_history(one: Lineage, other: Lineage) -> bool:
    """Return whether they have one cluster ID, no differing witness, and no conflict in time."""
    if one.last.cluster_id != other.last.cluster_id:
        return False
    behind, ahead = sorted((one, other), key=lambda lineage: lineage.newest_known)
    ours, theirs = one.checksums, other.checksums
    return not (
        any(ours[row] != theirs[row] for row in ours.keys() & theirs.keys())
        or _went_back(one, other)
        or _went_back(other, one)
        or (behind.newest_known < ahead.newest_known and _was_recorded_beside(behind, ahead))
    )


def share_witness(one: Lineage, other: Lineage) -> bool:
    """Return whether the oldest row for which both have a witness has the same checksum in both.

    Related histories agree until they fork, so a match after a difference is chance.
    """
    ours, theirs = one.checksums, other.checksums
    oldest = min(ours.keys() & theirs.keys(), default=None)
    return oldest is not None and ours[oldest] == theirs[oldest]


def _went_back(one: Lineage, other: Lineage) -> bool:
    """Return whether a backup with a quorum is behind what `other` had stored before it."""
    for backup in (*one.with_quorum[:1], *one.with_quorum[-1:]):
        before = [earlier for earlier in other.backups if _precedes(earlier, backup)]
        revisions = [earlier.revision for earlier in before]
        if other.id in backup.supersedes:
            revisions.append(backup.supersedes[other.id])
        else:
            segments = (segment for earlier in before for segment in earlier.segments)
            revisions += [segment.last for segment in segments if segment.end_ms < backup.time_ms]
        offsets = [earlier.raft_offset for earlier in before if earlier.format == FORMAT]
        if backup.revision < max(revisions, default=0):
            return True
        if offsets and backup.raft_offset_max < max(offsets):
            return True
    return False


def _precedes(earlier: Backup, later: Backup) -> bool:
    """Return whether it was written first. Numbers repeat if a store was down; clocks differ."""
    has_seen = earlier.lineage in later.supersedes or later.format < FORMAT
    is_numbered_lower = sequence_number(earlier.directory) < sequence_number(later.directory)
    return is_numbered_lower and (has_seen or earlier.time_ms < later.time_ms)


def _was_recorded_beside(behind: Lineage, ahead: Lineage) -> bool:
    """Return whether `behind` went on storing segments after `ahead` had taken over.

    In one history, the lineage that is behind falls silent when the other begins.
    """
    last_segment = max(behind.last_segments, key=lambda segment: segment.last, default=None)
    if last_segment is None:
        return False
    earlier = [backup for backup in ahead.backups if backup.time_ms < last_segment.end_ms]
    had_later_revision = any(backup.revision > last_segment.last for backup in earlier)
    had_own_service = any(backup.segments for backup in earlier)
    return had_later_revision or had_own_service
