"""The data directories that survive a cluster: reads them, ranks them, and applies their WAL."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise, zip_longest
from pathlib import Path

from kvorum.cluster.member import Member
from kvorum.datadir.baseline import Baseline, differences
from kvorum.datadir.dump import find_wal_directory
from kvorum.datadir.dump_requests import decoded_metadata
from kvorum.datadir.inputs import open_input
from kvorum.datadir.ownership import WAL_SUFFIXES
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.stored_state import index_of
from kvorum.errors import ConfigError
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.plural import pluralize
from kvorum.ops.recovery.divergence import count_writes, find_conflict, find_divergence
from kvorum.proto.versions import DEFAULT_SERVER_VERSION, parse_version
from kvorum.storage.buckets import (
    CLUSTER,
    CLUSTER_VERSION,
    CONSISTENT_INDEX,
    FINISHED_COMPACT_REV,
    MEMBERS,
    META,
)
from kvorum.wal import WalContents, read_wal, valid_snapshot_entries


@dataclass(frozen=True, kw_only=True)
class Survivor:
    """The data directory of a stopped member."""

    data_dir: Path
    wal_dir: Path
    """With symbolic links resolved."""
    database: Path
    """The file that it starts from: `db`, or a leader's snapshot that is not installed yet."""
    cluster_id: int
    member_id: int
    term: int
    """The current term, which a campaign raises above that of the last entry."""
    last_term: int
    last_index: int
    applied_index: int
    finished_compaction: bytes | None
    cluster_version: str
    """The minor version, such as `3.5`."""
    members: tuple[Member, ...]

    @classmethod
    def read(cls, data_dir: Path, wal_dir: Path | None = None) -> Survivor:
        """Read a data directory; `wal_dir` is the member's --wal-dir, if it has one.

        Raises:
            ConfigError: it is not a data directory, or is in use.
            CorruptionError: it is corrupt.
        """
        with StoppedMember(data_dir) as stopped:
            path = stopped.database
        if wal_dir is None and not (data_dir / "member" / "wal").exists():
            raise ConfigError(f"{data_dir} has no WAL; if its member has --wal-dir, pass that too")
        wal_dir = find_wal_directory(wal_dir or data_dir / "member" / "wal").resolve()
        contents = read_wal(wal_dir, valid_snapshot_entries(wal_dir)[-1])
        last = contents.entries[-1] if contents.entries else contents.start
        metadata = decoded_metadata(contents.metadata)
        received = path.with_name(f"{contents.start.index:016x}.snap.db")
        if received.exists() and _applied_index(path) < contents.start.index:
            path = received
        with open_input(path) as database:
            version = database.get(CLUSTER.name, CLUSTER_VERSION)
            finished_compaction = database.get(META.name, FINISHED_COMPACT_REV)
            members = [
                Member.decode(row[1]) for rows in database.rows(MEMBERS.name) for row in rows
            ]
        if not version:
            raise ConfigError(
                f"{data_dir} has no cluster version: its cluster has never had a leader, or its "
                "member was killed right after the bootstrap. Leave it out, or start the member "
                "with --force-new-cluster"
            )
        return cls(
            data_dir=data_dir,
            wal_dir=wal_dir,
            database=path,
            cluster_id=metadata["cluster_id"],
            member_id=metadata["node_id"],
            term=max(contents.hard_state.term, last.term),
            last_term=last.term,
            last_index=last.index,
            applied_index=_applied_index(path),
            finished_compaction=finished_compaction,
            cluster_version=parse_version(version.decode(errors="replace")).short,
            members=tuple(members),
        )

    def read_log(self) -> WalContents:
        """Read the WAL from its latest snapshot."""
        return read_wal(self.wal_dir, valid_snapshot_entries(self.wal_dir)[-1])

    def copy_member_to(self, target: Path) -> None:
        """Copy database, snapshots and WAL into `target/member`, wherever links or flags put them.

        Raises:
            OSError
        """
        snap_dir = self.data_dir / "member" / "snap"
        owner = (snap_dir / "db").stat().st_uid
        (target / "member").mkdir(mode=0o700, parents=True)
        for source, name in ((snap_dir, "snap"), (self.wal_dir, "wal")):
            (target / "member" / name).mkdir(mode=0o700)
            for file in filter(Path.is_file, source.iterdir()):
                if name == "wal" and file.suffix not in WAL_SUFFIXES:
                    continue
                # The member's user gets the copy: root must not follow a link to another's file.
                is_own = file.stat().st_uid == owner
                shutil.copy2(file, target / "member" / name, follow_symlinks=is_own)

    @property
    def others(self) -> tuple[Member, ...]:
        """The cluster's other members."""
        others = [member for member in self.members if member.id != self.member_id]
        return tuple(sorted(others, key=lambda member: member.name))

    def has_served_since(self, copy: Survivor) -> bool:
        """Return whether a real member has run here since `copy` was made.

        A temporary one holds no election, and finishes no compaction.
        """
        return self.last_term > copy.term or self.finished_compaction != copy.finished_compaction


def _applied_index(path: Path) -> int:
    with open_input(path) as database:
        return index_of(database.get(META.name, CONSISTENT_INDEX), path)


def read_survivors(data_dirs: Sequence[Path], wal_dirs: Sequence[Path] = ()) -> list[Survivor]:
    """Read data directories of one cluster; `wal_dirs` is empty or has one for each, in order.

    Raises:
        ConfigError: one is not a data directory or is in use, or they belong to different clusters.
        CorruptionError: one is corrupt.
        RefusedError: their data has diverged.
    """
    if wal_dirs and len(wal_dirs) != len(data_dirs):
        raise ConfigError(
            f"{pluralize(len(data_dirs), 'data directory', 'data directories')} and "
            f"{pluralize(len(wal_dirs), 'WAL directory', 'WAL directories')}: "
            "name one WAL directory for each, in the same order"
        )
    survivors = [Survivor.read(*pair) for pair in zip_longest(data_dirs, wal_dirs)]
    for survivor in survivors:
        if survivor.cluster_id != survivors[0].cluster_id:
            raise ConfigError(
                f"{survivor.data_dir} and {survivors[0].data_dir} belong to different clusters"
            )
    for earlier, later in pairwise(sorted(survivors, key=lambda one: one.applied_index)):
        _check_same_history(earlier, later, later.database, later.applied_index)
    chosen = most_recent(survivors)
    for peer in survivors:
        if peer is not chosen and (index := find_conflict(peer.read_log(), chosen.read_log())):
            raise _diverged(
                f"the WALs of {peer.data_dir} and {chosen.data_dir} differ at Raft index {index}"
            )
    return survivors


def _check_same_history(earlier: Survivor, later: Survivor, database: Path, index: int) -> None:
    """Refuse unless `earlier` can have led to `database`, which is `later` at the Raft `index`."""
    writes = count_writes(later.read_log().entries, range(earlier.applied_index + 1, index + 1))
    if reason := find_divergence(earlier.database, database, writes):
        raise _diverged(
            f"the databases of {earlier.data_dir} and {later.data_dir} have the applied indexes "
            f"{earlier.applied_index} and {index}, but {reason}"
        )


def _diverged(reason: str) -> RefusedError:
    return RefusedError(
        f"the members have diverged: {reason}", "pass only the data directory whose data you trust"
    )


def most_recent(survivors: Iterable[Survivor]) -> Survivor:
    """Return the survivor with the most up-to-date Raft log, as an election would choose."""
    return max(survivors, key=lambda survivor: (survivor.last_term, survivor.last_index))


def replay(survivor: Survivor, original: Survivor, peers: Iterable[Survivor] = ()) -> Baseline:
    """Apply the survivor's WAL, verify the result against `original`, and return its baseline.

    `original` is another directory, which has the state before. `peers` are the survivors that
    were not chosen.

    Raises:
        OperationError: the member does not start, or has lost data.
        RefusedError: the result lacks the data of a peer.
    """
    with open_input(original.database) as database:
        before = Baseline.read(database)
    run_temporary_member(survivor)
    path = survivor.data_dir / "member" / "snap" / "db"
    with open_input(path) as database:
        after = Baseline.read(database, hash_until=before.revision)
        has_entries = survivor.last_index > original.applied_index
        problems = differences(before.advanced_to(after) if has_entries else before, after)
        baseline = after if after.revision == before.revision else Baseline.read(database)
    if (applied := _applied_index(path)) < survivor.last_index:
        problems.append(f"Raft index: expected {survivor.last_index}, found {applied}")
    if problems:
        raise OperationError(f"the data changed when the WAL was applied: {'; '.join(problems)}")
    for peer in peers:
        # `read_survivors` could not compare the revisions that were only in this WAL.
        if peer.applied_index > original.applied_index:
            _check_same_history(peer, original, path, survivor.last_index)
    return baseline


def run_temporary_member(survivor: Survivor) -> None:
    """Remove the other members and apply the whole WAL. The directory ends in Kvorum's format.

    Raises:
        OperationError: the member does not start.
    """
    version = max(DEFAULT_SERVER_VERSION, parse_version(survivor.cluster_version))
    program = (sys.executable, "-P", "-m", "kvorum.embed.offline_member", "force-new-cluster")
    with subprocess.Popen(
        [*program, survivor.data_dir, survivor.wal_dir, version.short],
        stdin=subprocess.PIPE,  # it exits when this is closed
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        assert process.stdout is not None
        output = os.fsdecode(process.stdout.read())
        if code := process.wait():
            reason = output.strip().rpartition("\n")[2] or f"exit code {code}"
            raise OperationError(f"the member did not start as a single-member cluster: {reason}")
