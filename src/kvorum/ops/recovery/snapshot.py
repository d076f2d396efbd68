"""Builds a snapshot from a surviving data directory, Kvorum's or stock etcd's.

A temporary member runs on a copy, so that entries that exist only in the WAL are applied too. The
original is not changed.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from kvorum.datadir.baseline import Baseline, differences
from kvorum.datadir.inputs import open_input
from kvorum.datadir.stopped import StoppedMember
from kvorum.ops.errors import OperationError
from kvorum.ops.recovery.survivor import Survivor, replay
from kvorum.storage.snapshot_stream import SnapshotStream


def snapshot_of(survivor: Survivor, directory: Path, peers: Iterable[Survivor] = ()) -> Path:
    """Write the survivor's latest state to a verified snapshot file in `directory`.

    Raises:
        OperationError: the member does not start, or the result differs from the survivor's data.
        RefusedError: the result lacks the data of one of `peers`, the survivors not chosen.
    """
    data_dir, snapshot = directory / "survivor", directory / "survivor.db"
    with StoppedMember(survivor.data_dir):
        survivor.copy_member_to(data_dir)
    copy = replace(survivor, data_dir=data_dir, wal_dir=data_dir / "member" / "wal")
    baseline = replay(copy, survivor, peers)
    with open_input(data_dir / "member" / "snap" / "db") as database, snapshot.open("xb") as file:
        file.writelines(SnapshotStream(database).chunks())
    shutil.rmtree(data_dir)
    with open_input(snapshot) as database:
        if problems := differences(baseline, Baseline.read(database)):
            raise OperationError(f"the snapshot differs from its source: {'; '.join(problems)}")
    return snapshot
