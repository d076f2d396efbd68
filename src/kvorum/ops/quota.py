"""The backend quota: a member's usage, its size after a conversion, and the NOSPACE alarm."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from kvorum.client import Client
from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.http_probes import HttpProbe
from kvorum.ops.invocation import Invocation
from kvorum.ops.keys.reader import changes, oldest_revision, read
from kvorum.proto.alarms import QUOTA_BYTES_DEFAULT
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.rpc_pb2 import NOSPACE, StatusResponse
from kvorum.rules.defrag import Sizes

PAGE_BYTES: Final = 4096
PAGE_HEADER_BYTES: Final = 16
ROW_BYTES: Final = 36
"""A row's revision, and its entry in a leaf page: about the same in LMDB and bbolt."""
GROWTH_MAX: Final = 2.1
"""No conversion takes more: a value just above a page takes two."""
USAGE_MAX: Final = 0.95
"""A conversion may not grow a database to this part of its quota."""
ROOMY_USAGE: Final = 0.75


def reported_quota(status: StatusResponse, probe: HttpProbe | None) -> int:
    """Return a member's quota: negative if it is disabled, 0 if it is unknown."""
    metrics = probe.values if probe else {}  # before 3.6, only they have it
    return status.dbSizeQuota or int(metrics.get("etcd_server_quota_backend_bytes", 0))


def sizes_of(status: StatusResponse, quota_bytes: int) -> Sizes:
    """Return a member's sizes. For an unknown quota, they have the default."""
    quota = math.inf if quota_bytes < 0 else quota_bytes or QUOTA_BYTES_DEFAULT
    return Sizes(size=status.dbSize, in_use=status.dbSizeInUse, quota=quota)


async def read_quota(invocation: Invocation, member: MemberView) -> int:
    """Return the `reported_quota` of a member; 0 if it is unreachable."""
    if member.status is None:
        return 0
    probe = None if member.status.dbSizeQuota else await invocation.probe(member)
    return reported_quota(member.status, probe)


def lmdb_bytes(value_bytes: int) -> float:
    """Return the space of a row in LMDB.

    Rows of up to half a page share pages. A larger value gets whole pages of its own.
    """
    usable = PAGE_BYTES - PAGE_HEADER_BYTES
    if (per_page := usable // (value_bytes + ROW_BYTES)) >= 2:
        return PAGE_BYTES / per_page
    return ROW_BYTES + PAGE_BYTES * math.ceil((value_bytes + PAGE_HEADER_BYTES) / PAGE_BYTES)


def bbolt_bytes(value_bytes: int) -> float:
    """Return the space of a row in an exported bbolt file, whose pages are filled."""
    return value_bytes + ROW_BYTES


async def find_oversized(
    invocation: Invocation, members: Sequence[MemberView], row_bytes: Callable[[int], float]
) -> dict[str, Sizes]:
    """Return, by label, the estimated sizes of members that a conversion would take to their quota.

    Raises:
        WireError, OperationError: the data could not be read.
    """
    oversized, estimate = {}, 0
    for member in members:
        assert member.status is not None
        sizes = sizes_of(member.status, await read_quota(invocation, member))
        if (sizes.in_use or sizes.size) * GROWTH_MAX >= USAGE_MAX * sizes.quota:
            estimate = estimate or await _estimate_size(invocation.client, row_bytes)
            if estimate >= USAGE_MAX * sizes.quota and estimate > sizes.size:
                oversized[member.label] = Sizes(estimate, estimate, sizes.quota)
    return oversized


def quota_flag(sizes: Sizes) -> str:
    """Return the flag with which a database has room to grow."""
    return f"--quota-backend-bytes={round(sizes.size / ROOMY_USAGE)}"


async def _estimate_size(client: Client, row_bytes: Callable[[int], float]) -> int:
    """Return the size of a new database with the keys and their history, by reading them all."""
    everything = (b"\0", EVERYTHING_AFTER)
    oldest = await oldest_revision(client, everything)
    newest = (await client.kv.get(b"\0", count_only=True)).header.revision
    size = 0.0
    async for kv in read(client, everything, oldest):
        size += row_bytes(kv.ByteSize())
    async for event in changes(client, everything, oldest, newest):
        size += row_bytes(event.kv.ByteSize())
    return round(size)


async def disarm_nospace(
    invocation: Invocation,
    view: ClusterView,
    members: Sequence[MemberView],
    usage_max: float,
    quota_bytes: int = 0,
) -> str:
    """Disarm NOSPACE if `members` are known to be below `usage_max`; otherwise return why not."""
    for member in members:
        quota = quota_bytes or await read_quota(invocation, member)
        if member.status is None or not quota:
            return f"the quota usage of {member.label} is unknown"
        if (usage := sizes_of(member.status, quota).usage) >= usage_max:
            return f"{member.label} uses {usage:.0%} of its quota, not less than {usage_max:.0%}"
    for alarm in view.alarms:
        if alarm.alarm == NOSPACE:
            await invocation.client.maintenance.disarm(alarm.memberID, NOSPACE)
    invocation.report_progress("disarmed the NOSPACE alarm: the cluster accepts writes again")
    return ""
