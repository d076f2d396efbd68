"""What is wrong with the data directory of a stopped member, ours or stock's."""

from __future__ import annotations

import shutil
from pathlib import Path

from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.stock_membership import read_v2_data
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.verify import verify_data_dir
from kvorum.golang.text import format_size
from kvorum.ops.cluster_status import ClusterView
from kvorum.ops.doctor.checks import Finding, Findings, Weight, alarm_findings
from kvorum.ops.upgrade.preflight import V2_DATA_CURE
from kvorum.proto.rpc_pb2 import AlarmMember
from kvorum.storage.buckets import ALARM, CLUSTER, CLUSTER_VERSION
from kvorum.wal.segments import SEGMENT_BYTES


def examine(data_dir: Path, wal_dir: Path | None) -> Findings:
    """Look at the files, and change nothing.

    Raises:
        ConfigError: this is no data directory, or a member runs on it.
    """
    if problems := verify_data_dir(data_dir, wal_dir):
        cure = (
            "If the other members are healthy, see `kvorum member replace --help`. "
            "If not, see `kvorum restore --help`."
        )
        yield from (Finding(Weight.PROBLEM, "files", problem, cure) for problem in problems)
        return
    yield Finding(Weight.WELL, "files", "database, log and raft snapshots fit each other")
    with StoppedMember(data_dir) as member, member.open_database() as database:
        alarms = [
            AlarmMember.FromString(key) for rows in database.rows(ALARM.name) for key, _ in rows
        ]
        version = database.get(CLUSTER.name, CLUSTER_VERSION)
        size_bytes = database.size_bytes
        v2_keys = read_v2_data(member.snap_dir, wal_dir or data_dir / "member" / "wal").keys()
    yield from alarm_findings(ClusterView(0, (), 0, 0, alarms=tuple(alarms)))
    found = file_hash_kv(member.database)
    yield Finding(Weight.WELL, "data", f"HashKV is {found.hash} at revision {found.hash_revision}")
    if version:
        yield Finding(Weight.WELL, "versions", f"the cluster works as {version.decode()}")
    if v2_keys:
        text = (
            f"neither etcd 3.6 nor Kvorum starts with keys of version 2, and it has {len(v2_keys)}"
        )
        yield Finding(Weight.WARNING, "upgrade", text, f"{V2_DATA_CURE}.")
    free_bytes = shutil.disk_usage(data_dir).free
    text = f"the database has {format_size(size_bytes)}, and {format_size(free_bytes)} are free"
    if free_bytes < size_bytes + SEGMENT_BYTES:
        cure = "Make room: a defragmentation writes a second database, and the log grows."
        yield Finding(Weight.WARNING, "space", text, cure)
    else:
        yield Finding(Weight.WELL, "space", text)
