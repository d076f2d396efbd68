"""Reconstructs the membership in a stock etcd data directory, as of its consistent index.

Up to 3.5, the `members` bucket and `confState` are unreliable: 3.5.1 never overwrites a row, and a
directory restored by 3.4 has another cluster's. The source of truth is the v2 store: the JSON in
the latest Raft snapshot, plus the later configuration changes and published attributes in the WAL.
From 3.6 on (`storageVersion` exists) it is the database, if its members agree with Raft's.

Entries after the consistent index are applied later, by normal startup.

Source: docs/facts/disk.md, "Stored membership" and "Restored directories".
"""

from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kvorum.cluster import v2requests, v2store
from kvorum.cluster.ids import hex_id
from kvorum.cluster.members import Cluster
from kvorum.cluster.store import MembershipStore
from kvorum.datadir.stored_state import recorded_snapshot, start_after
from kvorum.datadir.v2data import V2Data
from kvorum.errors import ConfigError, DecodeError, WireError
from kvorum.golang.quote import to_text, to_valid
from kvorum.proto import entries
from kvorum.proto.etcdserver_pb2 import Request as V2Request
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import ConfChange, ConfChangeType, ConfState, Entry, EntryType, Snapshot
from kvorum.proto.versions import Version, parse_version
from kvorum.storage.buckets import BUCKETS, Bucket
from kvorum.storage.files import Row
from kvorum.wal import read_snapshot, read_wal, valid_snapshot_entries
from kvorum.wal.segments import list_segments

_PLAIN: Final = frozenset(b"\x22\x2a\x32\x3a\x42\x4a\x52\x5a")
"""The first bytes of KV, lease and alarm requests (fields 4 to 11), which are nearly all entries.

A v2 request starts with field 1, so these need no decoding, which saves 1 µs each.
"""
_HEADER_FIELDS: Final = frozenset({"header", "ID"})
_RESTORE_AGAIN: Final = (
    "If the directory has just been restored with an etcdctl before 3.5, move it away, and restore"
    " the snapshot again: see `kvorum restore --help`"
)
_REPLACE: Final = "Replace this member, or restore a backup if the cluster has no healthy one"


class MembershipError(DecodeError):
    """The stored members are not those of Raft's configuration, which could split the quorum."""

    def __init__(self, problem: str, advice: str) -> None:
        super().__init__(f"{problem}; nothing was changed. {advice}")
        self.problem, self.advice = problem, advice


class MemoryBuckets:
    """An in-memory implementation of `kvorum.cluster.store.Buckets`."""

    def __init__(self) -> None:
        self._rows: list[dict[bytes, bytes]] = [{} for _ in BUCKETS]

    def get(self, bucket: Bucket, key: bytes, /) -> bytes | None:
        return self._rows[bucket.index].get(key)

    def put(self, bucket: Bucket, key: bytes, value: bytes, /) -> None:
        self._rows[bucket.index][key] = value

    def delete(self, bucket: Bucket, key: bytes, /) -> None:
        self._rows[bucket.index].pop(key, None)

    def range(self, bucket: Bucket, start: bytes, end: bytes, /) -> list[Row]:
        return [row for row in self.rows(bucket) if start <= row[0] < end]

    def rows(self, bucket: Bucket) -> list[Row]:
        return sorted(self._rows[bucket.index].items())


@dataclass(slots=True)
class StockState:
    """The state derived from the WAL and the latest Raft snapshot."""

    cluster: Cluster
    buckets: MemoryBuckets
    """The storage of `cluster`."""
    v2: V2Data
    term: int = 0
    """The term of the entry at the consistent index."""
    unknown: list[str] = field(default_factory=list)
    """Request types after the consistent index that Kvorum cannot apply."""

    def conf_state(self) -> ConfState:
        return self.cluster.conf_state()


def read_state(
    cluster_id: int,
    snapshot: Snapshot | None,
    log_entries: list[Entry],
    consistent_index: int,
    database_rows: MemoryBuckets | None,
) -> StockState:
    """Replay the membership up to `consistent_index`, and scan the remaining entries.

    `snapshot` is the latest that the WAL records, and must not be after `consistent_index`.
    `log_entries` follow it. If the membership buckets are authoritative, they are `database_rows`,
    and are only checked against the log.

    Raises:
        DecodeError: The snapshot or an entry is malformed, or they are inconsistent.
    """
    state = _new_state(cluster_id, snapshot, database_rows or MemoryBuckets())
    cluster = state.cluster
    if database_rows is not None:
        cluster.restore()
        _check_roles(cluster, snapshot, log_entries)
    elif snapshot is not None:
        cluster.replace_with(v2store.decode(snapshot.data or b""))
        _check_configuration(snapshot.metadata.conf_state, cluster.conf_state())
    if snapshot is not None and snapshot.metadata.index == consistent_index:
        state.term = snapshot.metadata.term
    for entry in log_entries:
        is_applied = entry.index <= consistent_index
        _take(state, entry, is_applied, from_log=is_applied and database_rows is None)
        if entry.index == consistent_index:
            state.term = entry.term
    return state


def read_v2_data(snap_dir: Path, wal_dir: Path) -> V2Data:
    """Read the v2 data of a member, which may be running. Read-only.

    Raises:
        CorruptionError, DecodeError: The WAL or the Raft snapshot is corrupt.
    """
    snapshot, log_entries = read_raft_log(snap_dir, wal_dir)
    state = _new_state(cluster_id=0, snapshot=snapshot, rows=MemoryBuckets())
    for entry in log_entries:
        _take(state, entry, is_applied=False, from_log=False)
    return state.v2


def _new_state(cluster_id: int, snapshot: Snapshot | None, rows: MemoryBuckets) -> StockState:
    v2 = V2Data(None if snapshot is None else snapshot.data)
    return StockState(Cluster(cluster_id, MembershipStore(rows)), rows, v2)


def read_raft_log(snap_dir: Path, wal_dir: Path) -> tuple[Snapshot | None, list[Entry]]:
    """Return the latest Raft snapshot and the entries after it, without changing a file."""
    # `SnapshotFiles` would modify the directory
    first_index = next((segment.first_index for segment in list_segments(wal_dir)), 0)
    for place in reversed(valid_snapshot_entries(wal_dir)):
        with suppress(FileNotFoundError, DecodeError):
            if place.index >= first_index:
                snapshot = read_snapshot(snap_dir / f"{place.term:016x}-{place.index:016x}.snap")
                return snapshot, read_wal(wal_dir, place).entries
    recorded = recorded_snapshot(wal_dir, snap_dir)
    return recorded, read_wal(wal_dir, start_after(recorded)).entries


def _check_configuration(raft: ConfState, members: ConfState) -> None:
    """Require the snapshot's ConfState to match its members; a mismatch could split quorum."""
    if sorted(raft.voters) != members.voters or sorted(raft.learners) != members.learners:
        raise MembershipError(
            f"raft snapshot: its configuration (voters {_ids(raft.voters)}, learners"
            f" {_ids(raft.learners)}) is not that of its members (voters {_ids(members.voters)},"
            f" learners {_ids(members.learners)})",
            _REPLACE,
        )


def _check_roles(cluster: Cluster, snapshot: Snapshot | None, log_entries: list[Entry]) -> None:
    """Reject a stored member whose role neither the snapshot nor a later entry has given it.

    Stock has left rows of removed members, and made an updated learner a voter in its row alone
    (etcd PRs 20995 and 21736). Its Raft ignores the rows, but Kvorum's quorum would follow them.
    An etcdctl before 3.5 restores the old cluster's rows, which may also be too few.
    """
    start = ConfState() if snapshot is None else snapshot.metadata.conf_state
    voters, learners = set(start.voters), set(start.learners)
    missing = (voters | learners) - {member.id for member in cluster.members()}
    for entry in log_entries:
        if entry.type == EntryType.CONF_CHANGE and entry.data:
            change = ConfChange.decode(entry.data)
            if change.type == ConfChangeType.ADD_NODE:
                voters.add(change.node_id)
            elif change.type == ConfChangeType.ADD_LEARNER_NODE:
                learners.add(change.node_id)
            elif change.type == ConfChangeType.REMOVE_NODE:
                missing.discard(change.node_id)
    for member in cluster.members():
        if member.id not in (learners if member.is_learner else voters):
            name, role = hex_id(member.id), "learner" if member.is_learner else "voter"
            raise MembershipError(
                f"the database lists {name} as a {role}, but Raft does not",
                f"{_RESTORE_AGAIN}. Otherwise start the etcd that wrote it, and run"
                f" `ETCDCTL_ENDPOINTS=URL etcdctl member remove {name}` with its URL",
            )
    if missing:
        raise MembershipError(
            f"Raft lists {hex_id(min(missing))} as a member, but the database does not",
            f"{_RESTORE_AGAIN}. Otherwise replace this member",
        )


def _ids(numbers: list[int]) -> str:
    return "[" + " ".join(f"{number:x}" for number in sorted(numbers)) + "]"


def _take(state: StockState, entry: Entry, is_applied: bool, *, from_log: bool) -> None:
    """Collect an entry's v2 data and, unless it `is_applied`, its unknown request types.

    With `from_log`, the membership is being rebuilt from the log, so the entry also changes that.
    """
    data = entry.data
    if not data:
        return
    if entry.type != EntryType.NORMAL:
        if from_log:
            _change(state.cluster, ConfChange.decode(data))
        return
    if data[0] in _PLAIN:
        return
    request = entries.decode(data)
    if isinstance(request, InternalRaftRequest) and request.HasField("v2"):
        request = request.v2
    if isinstance(request, V2Request):
        state.v2.take(entry.index, request)
        if from_log:
            _publish(state.cluster, request)
        return
    if from_log:
        _apply(state.cluster, request)
    elif not is_applied:
        names = [part.name for part, _ in request.ListFields() if part.name not in _HEADER_FIELDS]
        state.unknown += [name for name in names if name not in entries.KNOWN_FIELDS]


def _change(cluster: Cluster, change: ConfChange) -> None:
    """Apply a configuration change. An invalid one was a no-op in the cluster too."""
    try:
        cluster.validate(change)
    except WireError, DecodeError:
        return
    cluster.apply(change)


def _publish(cluster: Cluster, request: V2Request) -> None:
    """Apply a v2 request, if it publishes the cluster version or a member's attributes."""
    change = v2requests.read(request)
    if isinstance(change, Version):
        cluster.set_version(change)
    elif change is not None:
        cluster.set_attributes(change.member_id, change.name, change.client_urls)


def _apply(cluster: Cluster, request: InternalRaftRequest) -> None:
    """Apply the requests with which 3.5 and later publish versions and member attributes."""
    if request.HasField("cluster_version_set"):
        try:
            cluster.set_version(parse_version(request.cluster_version_set.ver))
        except ConfigError as error:
            raise DecodeError(f"cluster version in the WAL: {error}") from error
    if request.HasField("cluster_member_attr_set"):
        published = request.cluster_member_attr_set
        attributes = published.member_attributes
        name = to_valid(to_text(attributes.name))
        cluster.set_attributes(published.member_ID, name, attributes.client_urls)
