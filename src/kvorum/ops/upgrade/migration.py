"""What `kvorum migrate` checks before it moves a cluster between stock etcd and Kvorum.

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
from kvorum.logs.logger import Level, Logger
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.consistency import compare_members
from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.preflight import V2_DATA_CURE, Finding, check_health, minor_of
from kvorum.storage.bbolt import is_bolt

HASH_S_MAX: Final = 600.0
ROOM_FACTOR: Final = 1.5
"""The new database is written beside the old one, and is not of the same size."""
ROOM_BYTES_MIN: Final = 128 * 1024 * 1024
"""Two WAL segments."""


@dataclass(frozen=True, slots=True)
class Directories:
    """Of a member on this machine, by paths that outlast its process."""

    data_dir: Path
    wal_dir: Path


def check_cluster(view: ClusterView) -> Iterator[Finding]:
    """Yield what keeps the cluster as a whole from a migration."""
    yield from check_health(view)
    versions = sorted({one.short for one in map(minor_of, view.members) if one})
    if len(versions) > 1:
        problem = f"the members run different versions: {' and '.join(versions)}"
        yield Finding("", problem, "Finish the upgrade first: `kvorum upgrade run`")
    if any(one.status and one.status.downgradeInfo.enabled for one in view.members):
        yield Finding("", "a downgrade is in progress", "Finish it, or `etcdctl downgrade cancel`")


def check_room(member: MemberView, directories: Directories | None) -> Iterator[Finding]:
    """Yield a finding unless the member's disk is known to have room for a second database."""
    assert member.status is not None
    needed = max(int(member.status.dbSize * ROOM_FACTOR), ROOM_BYTES_MIN)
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
    """Yield a finding if a member's answer to `GET /v2/keys/` lists anything."""
    with suppress(ValueError, LookupError, TypeError):
        names = [str(node["key"]) for node in json.loads(listing)["node"]["nodes"]]
        if names:
            problem = (
                f"the cluster has v2 data, which Kvorum does not serve: {', '.join(names[:5])}"
            )
            yield Finding("", problem, V2_DATA_CURE)


async def verify_data(client: Client, view: ClusterView) -> None:
    """Raise OperationError unless all members are shown to hold the same keys."""
    hashes = await compare_members(client, view.members, HASH_S_MAX)
    if hashes.problem:
        raise OperationError(f"the members' data could not be compared: {hashes.problem}")
    if hashes.differ:
        raise OperationError("the members hold different data; `kvorum doctor` tells which")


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
        quiet = Logger(lambda _: None, Level.ERROR)
        migrate(data_dir, log=quiet, format="stock", wal_dir=directories.wal_dir)
    except (KvorumError, OSError) as error:
        if isinstance(error, ConfigError) and "in use" in str(error):
            return
        raise OperationError(f"{data_dir} could not be exported: {error}") from None
    restart()
