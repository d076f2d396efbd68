"""The sources of a restore, a backup store or data directories. Each yields a snapshot file."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kvorum.datadir.baseline import Baseline, differences
from kvorum.datadir.inputs import open_input
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import Backup, read_catalog
from kvorum.ops.backup.catalog.lineage import group_lineages
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.checks import Checks
from kvorum.ops.errors import OperationError, ProgressCallback
from kvorum.ops.recovery.comparison import replay_survivors
from kvorum.ops.recovery.point_in_time import (
    RestoreTarget,
    build_snapshot,
    choose_backups,
    snapshot_at_revision,
)
from kvorum.ops.recovery.survivor import read_survivors
from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import AlarmMember
from kvorum.storage.buckets import ALARM
from kvorum.storage.snapshot_stream import SnapshotStream


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot file of the state to restore."""

    path: Path
    baseline: Baseline
    origin: str
    cluster_id: str
    """The source cluster's, in hex."""
    without_quorum: bool = False


class StoreSource:
    """A point in a backup store. `backup` is the full backup that is tried first."""

    def __init__(
        self, store: Store, target: RestoreTarget, unpacker: Unpacker, report: ProgressCallback
    ) -> None:
        self._store, self._unpacker, self._report = store, unpacker, report
        catalog = read_catalog(store)
        self._target, self._backups = target, choose_backups(catalog, target)
        self.backup: Backup = self._backups[0]
        for unusable in catalog.unusable:
            report(f"skipped: {unusable.directory}: {unusable.reason}")
        count = len(group_lineages(catalog.backups))
        if count > 1 and not (target.backup or target.lineage):
            report(
                f"the store has {count} lineages, and this is {self.backup.lineage} of cluster"
                f" {self.backup.cluster_id}; `kvorum backup --list --store=STORE` shows the others"
            )

    def refresh(self) -> None:
        """Include what has been stored in the same lineage since."""
        target = replace(self._target, lineage=self.backup.lineage)
        self._backups = choose_backups(read_catalog(self._store), target)

    def snapshot(self, work_dir: Path) -> Snapshot:
        path, used = build_snapshot(
            self._store, self._backups, self._target, self._unpacker, work_dir, self._report
        )
        return Snapshot(path, _baseline(path), used.directory, used.cluster_id, used.without_quorum)


@dataclass(frozen=True, slots=True)
class DataDirSource:
    """The latest state, or a revision, of stopped members' data directories. They are only read."""

    data_dirs: Sequence[Path]
    wal_dirs: Sequence[Path]
    revision: int | None
    checks: Checks

    def snapshot(self, work_dir: Path) -> Snapshot:
        survivors = read_survivors(self.data_dirs, self.wal_dirs, self.checks)
        if survivors[0].has_v2_keys():
            self.checks.report_progress("warning: the v2 keys are not restored")
        replayed, path = replay_survivors(survivors, work_dir, self.checks), work_dir / "latest.db"
        with open_input(replayed) as database, path.open("xb") as file:
            file.writelines(SnapshotStream(database).chunks())
        baseline = _baseline(path)
        if problems := differences(_baseline(replayed), baseline):
            raise OperationError(f"the snapshot differs from its source: {'; '.join(problems)}")
        shutil.rmtree(replayed.parent)
        if self.revision is not None:
            path = snapshot_at_revision(path, None, self.revision, self.checks.report_progress)
            baseline = _baseline(path)
        return Snapshot(path, baseline, "data directory", f"{survivors[0].cluster_id:x}")


def _baseline(path: Path) -> Baseline:
    with open_input(path) as database:
        return Baseline.read(database)


def warn_of_alarms(path: Path, report_progress: ProgressCallback) -> None:
    """Name the alarms in a database. They are part of the data, so they outlive their members."""
    with open_input(path) as database:
        for key, _ in (row for rows in database.rows(ALARM.name) for row in rows):
            alarm = AlarmMember.FromString(key)
            report_progress(
                f"warning: the old member {alarm.memberID:x} has left a {alarm_name(alarm.alarm)} "
                "alarm, so the cluster will reject writes until you run `etcdctl alarm disarm`"
            )
