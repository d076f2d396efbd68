"""What a restore and an undo both ask of a backup: the revision at a time, and a file's checks."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from kvorum.datadir.incremental import Readable, revision_at, unobserved_since
from kvorum.datadir.inputs import HASH_BYTES, check_readable, has_hash, open_input
from kvorum.datadir.sha import ChecksumVerifier
from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.backup.catalog.layout import Backup, Segment, format_time
from kvorum.ops.backup.catalog.timeline import windows_at
from kvorum.ops.operation.checks import CHECKSUM_CHECK, Checks
from kvorum.ops.recovery.point_in_time import RestoreTarget


def revision_in(backup: Backup, target: RestoreTarget, fetch: Callable[[Segment], Readable]) -> int:
    """Return the target's revision. For a time, fetch the one segment that decides it.

    Raises:
        ConfigError: the backup service did not see the cluster at that time.
    """
    time_ms = target.time_ms
    if time_ms is None or not (windows := windows_at([backup], time_ms)):
        return target.revision or backup.newest
    (revision, highest), segment = windows[-1].bounds(time_ms), windows[-1].segment_at(time_ms)
    if segment is None or revision == highest:
        return revision
    changes = fetch(segment)
    revision = max(revision_at(changes, time_ms), revision)
    if (known_ms := unobserved_since(changes, revision, time_ms)) is not None:
        raise ConfigError(
            f"the backup service was disconnected from the cluster at {format_time(time_ms)},"
            f" so the times of the revisions after {revision} are unknown. Pass"
            f" {target.revision_option(revision)} for the state at {format_time(known_ms)}, or pass"
            " a later revision"
        )
    return revision


def verify_file(path: Path, checks: Checks, instead: str) -> bool:
    """Check a snapshot file's SHA-256, or without one its pages. Return whether it has one.

    Raises:
        RefusedError: it has none, and the operator has not skipped that check.
        ConfigError: it is not a database.
        CorruptionError: it is damaged.
    """
    check_readable(path)
    problems = []
    if is_hashed := has_hash(path):  # first: the error of a damaged row has advice for a member
        with ChecksumVerifier(path, skip_last=HASH_BYTES) as checksum:
            try:
                checksum.check()
            except ConfigError:
                # `has_hash` goes by the size alone, so the file may be of another format.
                with suppress(CorruptionError):
                    open_input(path).close()
                problems = ["the file is damaged (SHA-256 mismatch)"]
    else:
        with open_input(path) as database:
            reason = f"{path} has no checksum, so it is a copy of member/snap/db, or was cut short"
            checks.refuse(CHECKSUM_CHECK, reason, instead, "If it was copied from a stopped member")
            problems = list(database.check())
    if problems:
        raise CorruptionError(
            path, None, "; ".join(problems), "copy it again, or use another backup"
        )
    return is_hashed
