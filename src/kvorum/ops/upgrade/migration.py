"""The checks of `kvorum migrate`, between stock etcd and Kvorum.

A migration keeps the version, so the cluster version never changes and each step can be undone.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.upgrade.preflight import V2_DATA_REMEDIATION, Finding, check_health, minor_version
from kvorum.ops.upgrade.process_lookup import Process
from kvorum.ops.upgrade.restart_safety import Need
from kvorum.ops.upgrade.rolling import EXPORT_FIRST

DISK_SPACE_FACTOR: Final = 1.5
"""The new database is written next to the old one, and may be larger."""
DISK_SPACE_BYTES_MIN: Final = 128 * 1024 * 1024
"""Two WAL segments."""


def check_cluster(view: ClusterView) -> Iterator[Finding]:
    """Yield the cluster-wide findings that block a migration."""
    yield from check_health(view)
    for member in view.members:
        if member.name and member.status is None:
            problem = "it is down, so this command cannot restart it"
            yield Finding(member.label, problem, f"Start it: {EXPORT_FIRST}")
    versions = sorted({version.short for version in map(minor_version, view.members) if version})
    if len(versions) > 1:
        problem = f"the members run different versions: {' and '.join(versions)}"
        yield Finding("", problem, "Finish the upgrade first: `kvorum upgrade run`")
    if any(member.status and member.status.downgradeInfo.enabled for member in view.members):
        yield Finding("", "a downgrade is in progress", "Finish it, or `etcdctl downgrade cancel`")


def conversion_needs(member: MemberView, process: Process) -> Iterator[Need]:
    """Yield the disk space that converting a local member's database takes."""
    assert member.status is not None
    size = max(int(member.status.dbSize * DISK_SPACE_FACTOR), DISK_SPACE_BYTES_MIN)
    directories = process.directories()
    for database in [*process.written("/snap/db")][:1]:
        directory = directories.data_dir / "member" / "snap" if directories else database.parent
        yield Need(f"the conversion of {member.label}", directory, size)


def check_v2_keys(listing: bytes) -> Iterator[Finding]:
    """Yield a finding if a member's response to `GET /v2/keys/` lists any key."""
    with suppress(ValueError, LookupError, TypeError):
        names = [str(node["key"]) for node in json.loads(listing)["node"]["nodes"]]
        if names:
            problem = (
                f"the cluster has v2 data, which Kvorum does not serve: {', '.join(names[:5])}"
            )
            yield Finding("", problem, V2_DATA_REMEDIATION)
