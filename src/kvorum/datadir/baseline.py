"""Verifies the result of an offline operation against the state before it.

A baseline is read from the source first. Each data directory that the operation writes is then
read back, and must have that baseline apart from the intended change.

The hashes cover rows as they are stored. Unlike HashKV they need no key index, but they change
when a compaction deletes rows. No offline operation does that.
"""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from hashlib import sha256
from pathlib import Path

from kvorum.cluster.member import Member
from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.inputs import open_input
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import index_of
from kvorum.datadir.verify import summarize_wal, verify_data_dir
from kvorum.mvcc.revision import first_row
from kvorum.storage.buckets import (
    ALARM,
    AUTH,
    AUTH_ENABLED,
    AUTH_REVISION,
    AUTH_ROLES,
    AUTH_USERS,
    KEY,
    LEASE,
    MEMBERS,
    Bucket,
)
from kvorum.storage.files import DatabaseFile, Row


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseBaseline:
    """What clients can observe of a database, apart from the membership."""

    revision: int
    compact_revision: int
    key_hash: str
    auth_revision: int
    auth_enabled: bool
    user_and_role_hash: str
    lease_hash: str
    alarm_hash: str

    @classmethod
    def read(cls, database: DatabaseFile, hash_until: int | None = None) -> DatabaseBaseline:
        """Read a database in one pass. `key_hash` ends at the revision `hash_until`, if given.

        Raises:
            CorruptionError: The database is corrupt.
        """
        compacted = compact_revision(database)
        revision = newest_revision(database, compacted)
        end = first_row((hash_until or revision) + 1)
        # The row of a revision bump has no value, and is no key.
        keys = (
            [row for row in rows if row[1] and row[0] < end] for rows in database.rows(KEY.name)
        )

        def hash_of(*buckets: Bucket) -> str:
            return _hash(rows for bucket in buckets for rows in database.rows(bucket.name))

        return cls(
            revision=revision,
            compact_revision=compacted,
            key_hash=_hash(keys),
            # A member that finds none stores 1.
            auth_revision=index_of(database.get(AUTH.name, AUTH_REVISION), database.path) or 1,
            auth_enabled=database.get(AUTH.name, AUTH_ENABLED) == b"\1",
            user_and_role_hash=hash_of(AUTH_USERS, AUTH_ROLES),
            lease_hash=hash_of(LEASE),
            alarm_hash=hash_of(ALARM),
        )

    def bumped_to(self, revision: int) -> DatabaseBaseline:
        """Return the baseline after `--bump-revision` and `--mark-compacted`."""
        return replace(self, revision=revision, compact_revision=revision)

    def without_alarms(self) -> DatabaseBaseline:
        return replace(self, alarm_hash=_hash([]))

    def advanced_to(self, later: DatabaseBaseline) -> DatabaseBaseline:
        """Return what `later` must equal if only further Raft entries separate it from this one.

        Entries lower no revision, and alter no existing one. So `later` must have been read with
        `hash_until` at this revision.
        """
        has_auth_changed = later.auth_revision > self.auth_revision
        return replace(
            later,
            revision=max(self.revision, later.revision),
            compact_revision=max(self.compact_revision, later.compact_revision),
            key_hash=self.key_hash,
            auth_revision=max(self.auth_revision, later.auth_revision),
            user_and_role_hash=(later if has_auth_changed else self).user_and_role_hash,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """Whose data directory it is."""

    cluster_id: str
    member_id: str
    members: Mapping[str, list[str]]
    """Member ID → peer URLs."""

    @classmethod
    def of(cls, cluster_id: int, member_id: int, members: Iterable[Member]) -> Identity:
        """Create it with IDs in hex."""
        return cls(
            cluster_id=f"{cluster_id:x}",
            member_id=f"{member_id:x}",
            members={f"{member.id:x}": sorted(member.peer_urls) for member in members},
        )


def read_baseline(path: Path, hash_until: int | None = None) -> DatabaseBaseline:
    with open_input(path) as database:
        return DatabaseBaseline.read(database, hash_until)


def differences(
    expected: DatabaseBaseline | Identity, found: DatabaseBaseline | Identity
) -> list[str]:
    """Describe each field that differs."""
    values = asdict(found)
    return [
        f"{name.replace('_', ' ')}: expected {value}, found {values[name]}"
        for name, value in asdict(expected).items()
        if value != values[name]
    ]


def verify_result(
    data_dir: Path, wal_dir: Path, baseline: DatabaseBaseline, identity: Identity
) -> list[str]:
    """Read a data directory back, and return what is corrupt or not as expected.

    Raises:
        ConfigError: The directory cannot be read, or is in use.
    """
    if problems := verify_data_dir(data_dir, wal_dir):
        return problems
    with StoppedMember(data_dir) as stopped, stopped.open_database() as database:
        ids = summarize_wal(wal_dir).metadata
        members = (Member.decode(row[1]) for rows in database.rows(MEMBERS.name) for row in rows)
        found = Identity.of(ids.ClusterID, ids.NodeID, members)
        return differences(baseline, DatabaseBaseline.read(database)) + differences(identity, found)


def _hash(batches: Iterable[list[Row]]) -> str:
    digest = sha256()
    for rows in batches:
        digest.update(b"".join([key + value for key, value in rows]))
    return digest.hexdigest()[:16]
