"""The data directories that survive a cluster: reads them, and ranks them. Nothing here writes."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import zip_longest
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from kvorum.cluster.member import Member
from kvorum.datadir.dump import find_wal_directory
from kvorum.datadir.dump_requests import decoded_metadata
from kvorum.datadir.force_new_cluster import members_after
from kvorum.datadir.inputs import open_input
from kvorum.datadir.stock_membership import read_v2_data
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import check_indexes, index_of
from kvorum.errors import ConfigError, CorruptionError, KvorumError
from kvorum.files.presence import path_exists
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.alarms import corrupt_in
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import ConfChange, ConfChangeType, ConfState, Entry, EntryType
from kvorum.proto.rpc_pb2 import CORRUPT, AlarmRequest
from kvorum.proto.versions import Version, parse_version
from kvorum.storage import buckets
from kvorum.wal import WalContents, WalSnapshot, read_wal, valid_snapshot_entries
from kvorum.wal.reader import read_to_end

WAL_CHECK: Final = "wal"
"""With this check skipped, a directory whose WAL is unusable counts with its database alone."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Survivor:
    """The data directory of a stopped member."""

    data_dir: Path
    wal_dir: Path
    """With symbolic links resolved."""
    database: Path
    """The file that it starts from: `db`, or a leader's snapshot that is not installed yet."""
    log: WalContents
    """The WAL from its latest snapshot. Empty, at the applied index, if the WAL is not used."""
    cluster_id: int
    member_id: int
    """Only the WAL has the IDs, so without it both are 0."""
    applied_index: int
    finished_compaction: bytes | None
    cluster_version: Version | None
    members: tuple[Member, ...]

    @classmethod
    def read(
        cls, data_dir: Path, wal_dir: Path | None, checks: Checks, rescued: Path | None = None
    ) -> Survivor:
        """Read a data directory; `wal_dir` is the member's --wal-dir, if it has one.

        `rescued` is a database to use in place of its own.

        Raises:
            ConfigError: it is not a data directory, is in use, or has no WAL.
            CorruptionError: its database is corrupt.
            OperationError: its WAL is corrupt.
        """
        with StoppedMember(data_dir, read_only=True) as stopped:
            path = rescued or stopped.database
        wal_dir, applied = wal_dir or data_dir / "member" / "wal", applied_index(path)
        log, ids = None, {}
        try:
            wal_dir = find_wal_directory(wal_dir).resolve()
            path, log = _read_log(path, wal_dir, applied, checks)
            ids = decoded_metadata(log.metadata)
        except (ConfigError, CorruptionError, OSError) as error:
            _accept_database_alone(data_dir, error, applied, checks)
        with open_input(path) as database:
            term = index_of(database.get(buckets.META.name, buckets.TERM), path)
            version = database.get(buckets.CLUSTER.name, buckets.CLUSTER_VERSION)
            finished_compaction = database.get(buckets.META.name, buckets.FINISHED_COMPACT_REV)
            members = [row[1] for rows in database.rows(buckets.MEMBERS.name) for row in rows]
        return cls(
            data_dir=data_dir,
            wal_dir=wal_dir,
            database=path,
            log=log or WalContents(WalSnapshot(applied, term)),
            cluster_id=ids.get("cluster_id", 0),
            member_id=ids.get("node_id", 0),
            applied_index=applied_index(path),
            finished_compaction=finished_compaction,
            cluster_version=parse_version(version.decode(errors="replace")) if version else None,
            members=tuple(map(Member.decode, members)),
        )

    @property
    def last_index(self) -> int:
        return self.log.last_index

    @property
    def last_term(self) -> int:
        return (self.log.entries[-1] if self.log.entries else self.log.start).term

    @property
    def voters(self) -> set[int]:
        known = ConfState(voters=[member.id for member in self.members if not member.is_learner])
        return members_after(known, self.log.entries, self.applied_index)[0]  # without learners

    @property
    def commit_index(self) -> int:
        """The index up to which its entries are known to be committed."""
        # A sole voter commits an entry by writing it, and responds before the WAL records the new
        # commit index. So its whole log counts.
        if self.voters == {self.member_id}:
            return self.last_index
        return max(self.log.hard_state.commit, self.applied_index)

    @property
    def others(self) -> tuple[Member, ...]:
        others = [member for member in self.members if member.id != self.member_id]
        return tuple(sorted(others, key=lambda member: member.name))

    def latest_members(self) -> list[Member]:
        """Return the members after the committed changes that only the WAL has."""
        members, commit = {member.id: member for member in self.members}, self.commit_index
        for entry in self._unapplied(EntryType.CONF_CHANGE):
            change = ConfChange.decode(entry.data or b"")
            if entry.index > commit:
                break
            if change.type == ConfChangeType.REMOVE_NODE:
                members.pop(change.node_id, None)
            elif change.context:
                given = Member.decode(change.context)
                known = members.get(change.node_id, given)
                if change.type == ConfChangeType.UPDATE_NODE:
                    members[known.id] = replace(known, peer_urls=given.peer_urls)
                else:
                    members[known.id] = replace(known, is_learner=given.is_learner)
        return [*members.values()]

    def corrupt_members(self) -> set[int]:
        """Return the member IDs of the CORRUPT alarms, once the WAL is applied."""
        with open_input(self.database) as database:
            corrupt = corrupt_in(database)
        for entry in self._unapplied(EntryType.NORMAL):
            with suppress(DecodeError):  # a v2 request
                alarm = InternalRaftRequest.FromString(entry.data or b"").alarm
                if (alarm.alarm, alarm.action) == (CORRUPT, AlarmRequest.ACTIVATE):
                    corrupt.add(alarm.memberID)
                elif (alarm.alarm, alarm.action) == (CORRUPT, AlarmRequest.DEACTIVATE):
                    corrupt.discard(alarm.memberID)
        return corrupt

    def _unapplied(self, kind: EntryType) -> list[Entry]:
        entries = self.log.entries
        return [one for one in entries if one.index > self.applied_index and one.type == kind]

    def entries_after(self, index: int) -> list[Entry] | None:
        """Return the rest of its Raft log; None if the WAL does not reach back to `index`."""
        log = self.log
        if index < log.start.index:
            snapshots = valid_snapshot_entries(self.wal_dir) if self.member_id else []
            try:
                log = read_wal(self.wal_dir, [one for one in snapshots if one.index <= index][-1])
            except IndexError, CorruptionError:
                return None
            # A snapshot that came from a leader replaces the entries before it, which may be stale.
            terms = {entry.index: entry.term for entry in log.entries}
            if any(terms.get(one.index) != one.term for one in snapshots if one.index > index):
                return None
        return [entry for entry in log.entries if entry.index > index]

    def has_v2_keys(self) -> bool | None:
        """Return whether it has v2 keys; None if its Raft snapshot or its WAL is unusable."""
        try:
            return bool(read_v2_data(self.database.parent, self.wal_dir).keys())
        except KvorumError, OSError:
            return None


def _read_log(
    database: Path, wal_dir: Path, applied: int, checks: Checks
) -> tuple[Path, WalContents]:
    """Return the database that a member would start from, and the WAL that continues it."""
    collector, end = read_to_end(wal_dir, valid_snapshot_entries(wal_dir)[-1])
    log = collector.contents
    start = log.start.index
    received = database.with_name(f"{start:016x}.snap.db")
    if applied < start and path_exists(received):
        database, applied = received, applied_index(received)
    check_indexes(
        database, wal_dir, applied=applied, snapshot_index=start, last_index=log.last_index
    )
    if end.torn:
        checks.report_progress(
            f"warning: {end.segment.path} is unreadable after Raft index {log.last_index} "
            f"({end.torn}). If a crash tore that write, it was never acknowledged. If the file was "
            "damaged or cut short later, the writes after it are lost"
        )
    return database, log


def _accept_database_alone(data_dir: Path, error: Exception, applied: int, checks: Checks) -> None:
    """Raise for an unusable WAL, with advice, unless the operator has skipped that check."""
    is_missing = isinstance(error, ConfigError)
    reason = f"{data_dir} has no WAL; if its member has --wal-dir, pass that too"
    if not is_missing:  # without the error's own advice, which needs a running cluster
        reason = str(error).removesuffix(f"; {getattr(error, 'advice', '')}")
    reason += (
        f".\nThe database (member/snap/db) ends at Raft index {applied}, and lacks any later "
        "write. After a clean stop it lacks none, and after a crash usually the last 100 ms"
    )
    if WAL_CHECK not in checks.skipped:
        text = (
            f"{reason}.\nTo restore from the database alone, run this command, and add a "
            "--from-data-dir for each other survivor: "
            f"{rescue_command(data_dir)} --skip-check={WAL_CHECK}"
        )
        raise ConfigError(text) if is_missing else OperationError(text)
    checks.report_skipped(WAL_CHECK, reason)


def rescue_command(data_dir: Path) -> str:
    """Return the command that restores a directory which cannot be recovered in place."""
    return f"kvorum restore --from-data-dir={shlex.quote(str(data_dir))} --data-dir=rescued.etcd"


def applied_index(path: Path) -> int:
    """Return the consistent index of a database file."""
    with open_input(path) as database:
        return index_of(database.get(buckets.META.name, buckets.CONSISTENT_INDEX), path)


def read_survivors(
    data_dirs: Sequence[Path], wal_dirs: Sequence[Path], checks: Checks, rescued: Path | None = None
) -> list[Survivor]:
    """Read data directories of one cluster, and sort them: an election's winner comes first.

    `wal_dirs` is empty, or has one for each data directory. `rescued` is for a single one; see
    `Survivor.read`.

    Raises:
        ConfigError: they belong to different clusters. Also the errors of `Survivor.read`.
    """
    if len(wal_dirs) not in {0, len(data_dirs)}:
        raise ConfigError("name one WAL directory for each data directory, in the same order")
    survivors = [
        Survivor.read(data, wal, checks, rescued) for data, wal in zip_longest(data_dirs, wal_dirs)
    ]
    clusters = {one.cluster_id: str(one.data_dir) for one in survivors if one.cluster_id}
    if len(clusters) > 1:
        names = " and ".join(clusters.values())
        raise ConfigError(
            f"{names} belong to different clusters; pass only the data directories of one cluster"
        )
    # Rank as a Raft election does, by last term and then last index. But a database of etcd 3.4
    # does not record its term, so without its WAL it would always come last. Therefore a log that
    # ends before what another survivor has applied loses first, whatever its term.
    applied = max(survivor.applied_index for survivor in survivors)
    survivors.sort(
        key=lambda one: (one.last_index >= applied, one.last_term, one.last_index), reverse=True
    )
    for survivor in survivors:
        checks.report_progress(
            f"{survivor.data_dir} ends at Raft index {survivor.last_index}, term "
            f"{survivor.last_term}{': using it' if survivor is survivors[0] else ''}"
        )
    return survivors
