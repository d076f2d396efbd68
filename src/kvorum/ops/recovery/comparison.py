"""Compares survivors, the data directories of stopped members, once their WALs are applied.

Members stop at different points of the Raft log, so their databases differ even in a healthy
cluster. A copy of each is therefore brought to the same point: it gets its own committed entries,
and then the rest of the chosen survivor's log, as it would from a leader. If they have one history,
the results have the same keys, leases, users and roles.

If the chosen WAL does not reach back far enough, only keys can be compared, as they have revisions.
"""

import shutil
from collections.abc import Iterator, Sequence
from itertools import chain, takewhile
from pathlib import Path

from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.inputs import open_input
from kvorum.datadir.key_index import live_rows
from kvorum.mvcc.keyvalue import key_of
from kvorum.mvcc.revision import first_row, main_of
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.recovery.replay import replay_copy
from kvorum.ops.recovery.survivor import Survivor
from kvorum.ops.verify.verdict import SAME, Item, Verdict, first_difference
from kvorum.proto.auth_pb2 import Role, User
from kvorum.proto.raftpb import Entry
from kvorum.storage import buckets
from kvorum.storage.files import DatabaseFile, Row


def replay_survivors(survivors: Sequence[Survivor], work_dir: Path, checks: Checks) -> Path:
    """Return a database with the latest state of the first survivor, which has the others' data.

    Raises:
        RefusedError: they have diverged.
        OperationError: a replay failed.
    """
    chosen, *peers = survivors
    result = replay_copy(chosen, chosen.log.entries, work_dir / "chosen")
    for peer in peers:
        if not peer.commit_index:  # it has joined, and received nothing
            continue
        entries, is_caught_up = _catch_up(peer, chosen)
        labels = str(chosen.data_dir), str(peer.data_dir)
        replayed = replay_copy(peer, entries, work_dir / "peer")
        with open_input(result) as first, open_input(replayed) as second:
            verdict = compare(first, second, labels, is_caught_up=is_caught_up)
            if verdict.is_same and compact_revision(first) > 0:  # compactions hide split brains
                verdict = _compare_logs(peer, chosen)
        shutil.rmtree(work_dir / "peer")
        if verdict.is_diverged:
            raise RefusedError(
                f"the members have diverged: {verdict.reason}",
                "pass only the data directory whose data you trust",
            )
        if not verdict.is_same:
            checks.report_progress(f"not checked: {verdict.reason}")
    return result


def _catch_up(peer: Survivor, chosen: Survivor) -> tuple[list[Entry], bool]:
    """Return the log that the peer would have with `chosen` as its leader, and True.

    If the WAL of `chosen` does not reach back to the peer's commit index, the peer cannot catch up.
    The result is then its own committed entries, and False.
    """
    commit = peer.commit_index
    committed = [entry for entry in peer.log.entries if entry.index <= commit]
    rest = chosen.entries_after(commit)
    if rest is None:
        return committed, False
    # A leader replaces an uncommitted entry only if its own has another term. With the same term
    # the two are equal, except after a split brain, which the results then show.
    own = {(entry.index, entry.term): entry for entry in peer.log.entries}
    return committed + [own.get((entry.index, entry.term), entry) for entry in rest], True


def _compare_logs(peer: Survivor, chosen: Survivor) -> Verdict:
    """Look in the WALs for a split brain that the databases no longer show.

    Two members that ran as separate clusters can end with equal databases, if their differing
    writes were overwritten and then compacted. Their logs still have different entries at one
    index.
    """
    theirs, commit = {entry.index: entry.data for entry in chosen.log.entries}, peer.commit_index
    for entry in peer.log.entries:
        if entry.index <= commit and theirs.get(entry.index, entry.data) != entry.data:
            return Verdict.unknown(
                f"the writes of {peer.data_dir} that {chosen.data_dir} has overwritten and "
                f"compacted. They ran as separate clusters from Raft index {entry.index}"
            )
    return SAME


def compare(
    chosen: DatabaseFile, peer: DatabaseFile, labels: tuple[str, str], *, is_caught_up: bool
) -> Verdict:
    """Compare two replayed databases. Unless it has caught up, the peer's is an earlier state."""
    revision = newest_revision(chosen, compact_revision(chosen))
    peer_revision = newest_revision(peer, compact_revision(peer))
    compacted = max(compact_revision(chosen), compact_revision(peer), 0)
    # Each must have the other's key versions, apart from those that a compaction may have removed.
    missing = _missing_row(chosen, peer, compacted, revision if is_caught_up else peer_revision)
    # Now the other direction, unless the peer is behind and already known to lack a row. A skipped
    # write shifts all its later writes to other revisions, so this would blame a key that is not
    # the cause.
    if compacted <= peer_revision and not (missing and peer_revision < revision):
        missing = _missing_row(peer, chosen, compacted, peer_revision) or missing
    both = " and ".join(labels)
    if missing:
        key = key_of(missing[1]).decode(errors="backslashreplace")  # a row is (revision, KeyValue)
        return Verdict.diverged(
            f"the key {key!r} differs between {both} at revision {main_of(missing[0])}"
        )
    if peer_revision > revision or (is_caught_up and peer_revision != revision):
        return Verdict.diverged(
            f"{both} end at different revisions, {revision} and {peer_revision}"
        )
    if not is_caught_up:
        keys = "compacted keys, " if compacted > peer_revision else ""
        return Verdict.unknown(
            f"the {keys}leases, users and roles of {labels[1]}, which lags behind the WAL of "
            f"{labels[0]}"
        )
    for kind, items in (("lease", _leases), ("user", _users), ("role", _roles)):
        if (verdict := first_difference(kind, items(chosen), items(peer), labels)).is_diverged:
            return verdict
    return _compare_logins(chosen, peer, labels)


def _missing_row(
    source: DatabaseFile, other: DatabaseFile, compacted: int, until: int
) -> Row | None:
    """Return the first row up to a revision that a compaction keeps, and that `other` lacks."""
    bucket = buckets.KEY.name
    kept = ((row, source.get(bucket, row) or b"") for row in live_rows(source, compacted))
    later = chain.from_iterable(source.rows(bucket, first_row(compacted + 1)))
    rows = takewhile(lambda row: main_of(row[0]) <= until, chain(kept, later))
    # The row of a revision bump has no value, and is no key.
    return next((row for row in rows if row[1] and other.get(bucket, row[0]) != row[1]), None)


def _compare_logins(chosen: DatabaseFile, peer: DatabaseFile, labels: tuple[str, str]) -> Verdict:
    """Compare whether auth is enabled, and the passwords."""

    def differs(setting: bytes, default: bytes) -> bool:
        return len({one.get(buckets.AUTH.name, setting) or default for one in (chosen, peer)}) > 1

    if differs(buckets.AUTH_ENABLED, b"\0"):
        return Verdict.diverged(f"auth is enabled in only one of {' and '.join(labels)}")
    verdict = first_difference("password of", _passwords(chosen), _passwords(peer), labels)
    if verdict.is_same or differs(buckets.AUTH_REVISION, b""):
        return verdict
    return Verdict.unknown(
        f"{verdict.reason}, but that is normal for a password that was set on etcd 3.4 or older"
    )


def _rows(database: DatabaseFile, bucket: buckets.Bucket) -> Iterator[Row]:
    return chain.from_iterable(database.rows(bucket.name))


def _leases(database: DatabaseFile) -> Iterator[Item]:
    """Yield only the IDs: the stored TTLs depend on each member's flags."""
    return ((key.hex().encode(), None) for key, _ in _rows(database, buckets.LEASE))


def _users(database: DatabaseFile) -> Iterator[Item]:
    for name, stored in _rows(database, buckets.AUTH_USERS):
        user = User.FromString(stored)
        yield name, (set(user.roles), user.options.no_password)


def _passwords(database: DatabaseFile) -> Iterator[Item]:
    """Yield the hashes. Before 3.5, each member hashed a password with a salt of its own."""
    for name, stored in _rows(database, buckets.AUTH_USERS):
        yield name, User.FromString(stored).password


def _roles(database: DatabaseFile) -> Iterator[Item]:
    for name, stored in _rows(database, buckets.AUTH_ROLES):
        yield name, {one.SerializeToString() for one in Role.FromString(stored).keyPermission}
