"""Offline checks of a stopped member's data directory, Kvorum's or stock etcd's."""

import shutil
from pathlib import Path

from kvorum.datadir.adoption import AdoptionOptions, check_membership
from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.stock_membership import MembershipError, read_v2_data
from kvorum.datadir.stopped import StoppedMember
from kvorum.datadir.verify import verify_data_dir
from kvorum.files.presence import path_exists
from kvorum.golang.text import format_size
from kvorum.ops.doctor.findings import Check, Finding, Findings, Severity
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.output import pluralize
from kvorum.ops.recovery.survivor import WAL_CHECK, Survivor, rescue_command
from kvorum.ops.upgrade.preflight import V2_DATA_REMEDIATION
from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import AlarmMember
from kvorum.storage.buckets import ALARM, CLUSTER, CLUSTER_VERSION
from kvorum.storage.bulk import copy_size
from kvorum.storage.lmdb import is_lmdb
from kvorum.wal.segments import SEGMENT_BYTES


def check_data_dir(data_dir: Path, wal_dir: Path | None) -> Findings:
    """Check the files without modifying them.

    Raises:
        ConfigError: the path is not a data directory, or a member is running on it.
    """
    target = "data directory"
    if not path_exists(wal_dir or data_dir / "member" / "wal"):  # raises, and names the rescue
        Survivor.read(data_dir, wal_dir, Checks(lambda _progress: None))
    if problems := verify_data_dir(data_dir, wal_dir):
        fix = (
            "If the other members are healthy, see `kvorum member replace --help`. "
            f"If not, restore a backup, or try `{rescue_command(data_dir)} "
            f"--skip-check={WAL_CHECK}`, which needs only an intact database."
        )
        for problem in problems:
            yield Finding(Severity.PROBLEM, Check.FILES, target, "corrupt", problem, fix)
        return
    text = "the database, the WAL and the Raft snapshots are consistent"
    yield Finding(Severity.OK, Check.FILES, target, "consistent", text)
    wal_dir = wal_dir or data_dir / "member" / "wal"
    try:
        check_membership(AdoptionOptions(data_dir=data_dir, wal_dir=wal_dir))
    except MembershipError as error:
        text, fix = f"Kvorum does not start on it: {error.problem}", f"{error.advice}."
        yield Finding(Severity.PROBLEM, Check.STORED_MEMBERS, target, "mismatch", text, fix)
    with StoppedMember(data_dir, read_only=True) as member, member.open_database() as database:
        alarms = [
            AlarmMember.FromString(key) for rows in database.rows(ALARM.name) for key, _ in rows
        ]
        version = database.get(CLUSTER.name, CLUSTER_VERSION)
        size_bytes = database.size_bytes
        is_old = is_lmdb(member.database)
        copy_bytes = copy_size(database) if is_old else size_bytes
        v2_keys = read_v2_data(member.snap_dir, wal_dir).keys()
    yield from _stored_alarms(alarms)
    hashed = file_hash_kv(member.database)
    value = f"{hashed.hash} at revision {hashed.hash_revision}"
    yield Finding(Severity.OK, Check.HASH, target, value, f"HashKV is {value}")
    if version:
        value = version.decode()
        yield Finding(Severity.OK, Check.VERSION, target, value, f"the cluster version is {value}")
    if v2_keys:
        value = pluralize(len(v2_keys), "v2 key")
        text = f"neither etcd 3.6 nor Kvorum starts with v2 keys, and it has {len(v2_keys)}"
        yield Finding(
            Severity.WARNING, Check.UPGRADE, target, value, text, f"{V2_DATA_REMEDIATION}."
        )
    free_bytes = shutil.disk_usage(data_dir).free
    value = f"{format_size(free_bytes)} (database: {format_size(size_bytes)})"
    text = f"the database takes {format_size(size_bytes)}, and {format_size(free_bytes)} is free"
    if free_bytes < copy_bytes + SEGMENT_BYTES:
        writer = "the conversion at the next start" if is_old else "defragmentation"
        fix = f"Free disk space: {writer} writes a second database, and the WAL grows."
        yield Finding(Severity.WARNING, Check.DISK_SPACE, target, value, text, fix)
    else:
        yield Finding(Severity.OK, Check.DISK_SPACE, target, value, text)


def _stored_alarms(alarms: list[AlarmMember]) -> Findings:
    """Leave the remedy to a check of the running cluster.

    The alarm may have ended, and in a copied directory the stored URLs lead to the original.
    """
    fix = (
        "With the URL of a running member, `kvorum doctor --endpoints=URL` shows whether it is"
        " still active, and names the remedy."
    )
    for alarm in alarms:
        name, member = alarm_name(alarm.alarm), f"{alarm.memberID:x}"
        text = f"the database has a {name} alarm for member {member}"
        yield Finding(Severity.PROBLEM, Check.ALARMS, member, name, text, fix)
    if not alarms:
        yield Finding(Severity.OK, Check.ALARMS, "cluster", "none", "none")
