"""Checks and rollback for `kvorum migrate`, between stock etcd and Kvorum.

A migration keeps the version, so the cluster version never changes and each step can be undone.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.client import Client
from kvorum.datadir.migrate import migrate
from kvorum.errors import ConfigError, KvorumError
from kvorum.golang.text import format_size
from kvorum.logs.logger import NO_LOG
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.consistency import compare_members
from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.preflight import V2_DATA_REMEDIATION, Finding, check_health, minor_version
from kvorum.storage.bbolt import is_bolt

HASH_S_MAX: Final = 600.0
DISK_SPACE_FACTOR: Final = 1.5
"""The new database is written next to the old one, and may be larger."""
DISK_SPACE_BYTES_MIN: Final = 128 * 1024 * 1024
"""Two WAL segments."""


@dataclass(frozen=True, slots=True)
class Directories:
    """The directories of a local member, by paths that outlast its process."""

    data_dir: Path
    wal_dir: Path


def check_cluster(view: ClusterView) -> Iterator[Finding]:
    """Yield the cluster-wide findings that block a migration."""
    yield from check_health(view)
    versions = sorted({version.short for version in map(minor_version, view.members) if version})
    if len(versions) > 1:
        problem = f"the members run different versions: {' and '.join(versions)}"
        yield Finding("", problem, "Finish the upgrade first: `kvorum upgrade run`")
    if any(member.status and member.status.downgradeInfo.enabled for member in view.members):
        yield Finding("", "a downgrade is in progress", "Finish it, or `etcdctl downgrade cancel`")


def check_disk_space(member: MemberView, directories: Directories | None) -> Iterator[Finding]:
    """Yield a finding unless the member's disk is known to have space for a second database."""
    assert member.status is not None
    needed = max(int(member.status.dbSize * DISK_SPACE_FACTOR), DISK_SPACE_BYTES_MIN)
    if directories is None:
        problem = "it does not run on this machine, so only its command line was checked"
        advice = (
            "Run this command with --dry-run on its machine, as root, to check its variables, its"
            f" certificates, its v2 data and {format_size(needed)} of free disk space"
        )
        yield Finding(member.label, problem, advice, blocks=False)
    elif (free := shutil.disk_usage(directories.data_dir / "member" / "snap").free) < needed:
        problem = f"{directories.data_dir} has {format_size(free)} of free disk space"
        yield Finding(member.label, problem, f"The conversion needs {format_size(needed)}")


def check_v2_keys(listing: bytes) -> Iterator[Finding]:
    """Yield a finding if a member's response to `GET /v2/keys/` lists any key."""
    with suppress(ValueError, LookupError, TypeError):
        names = [str(node["key"]) for node in json.loads(listing)["node"]["nodes"]]
        if names:
            problem = (
                f"the cluster has v2 data, which Kvorum does not serve: {', '.join(names[:5])}"
            )
            yield Finding("", problem, V2_DATA_REMEDIATION)


async def verify_data(client: Client, view: ClusterView) -> None:
    """Raise OperationError unless all members are shown to hold the same keys."""
    hashes = await compare_members(client, view.members, HASH_S_MAX)
    if hashes.problem:
        raise OperationError(f"the members' data could not be compared: {hashes.problem}")
    if hashes.differ:
        raise OperationError("the members' data differs; `kvorum doctor` shows which member")


def export_when_stopped(directories: Directories, restart: Callable[[], None]) -> None:
    """Roll back a directory that Kvorum has imported, and then `restart` stock etcd on it.

    It does nothing while the directory is stock's or in use, so it can be called repeatedly.

    Raises:
        OperationError: the directory cannot be exported.
    """
    data_dir = directories.data_dir
    if is_bolt(data_dir / "member" / "snap" / "db"):
        return
    try:
        migrate(data_dir, log=NO_LOG, format="stock", wal_dir=directories.wal_dir)
    except (KvorumError, OSError) as error:
        if isinstance(error, ConfigError) and "in use" in str(error):
            return
        raise OperationError(f"{data_dir} could not be exported: {error}") from None
    restart()
