"""The backend quota: a member's usage, its size after an export, and the NOSPACE alarm."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.cluster_status import ClusterView, MemberView, member_client
from kvorum.ops.http_probes import HttpProbe
from kvorum.ops.invocation import Invocation
from kvorum.ops.keys.reader import changes, oldest_revision, read
from kvorum.proto.alarms import QUOTA_BYTES_DEFAULT
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.rpc_pb2 import NOSPACE, StatusResponse
from kvorum.rules.defrag import Sizes

ROW_BYTES: Final = 36
"""A row's revision, and its entry in a leaf page of bbolt. An export fills its pages."""
GROWTH_MAX: Final = 1.5
"""No export takes more: only the overhead of each row can grow."""
USAGE_MAX: Final = 0.95
"""A conversion may not grow a database to this part of its quota."""
ROOMY_USAGE: Final = 0.75
_EVERYTHING: Final = (b"\0", EVERYTHING_AFTER)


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


async def find_oversized(invocation: Invocation, members: Sequence[MemberView]) -> dict[str, Sizes]:
    """Return, by label, the estimated sizes of members that an export would take to their quota.

    They must be Kvorum members, which replay their history in small steps.

    Raises:
        WireError, OperationError: the data could not be read.
    """
    oversized, estimate = {}, 0
    for member in members:
        assert member.status is not None
        sizes = sizes_of(member.status, await read_quota(invocation, member))
        if (sizes.in_use or sizes.size) * GROWTH_MAX >= USAGE_MAX * sizes.quota:
            source = min(members, key=lambda member: member.is_learner)
            async with member_client(invocation.client, source) as single:
                estimate = estimate or await _estimate_size(single)
            if estimate >= USAGE_MAX * sizes.quota and estimate > sizes.size:
                oversized[member.label] = Sizes(estimate, estimate, sizes.quota)
    return oversized


def quota_flag(sizes: Sizes) -> str:
    """Return the flag with which a database has room to grow."""
    return f"--quota-backend-bytes={round(sizes.size / ROOMY_USAGE)}"


async def _estimate_size(client: Client) -> int:
    """Return the size of a new database with the keys and their history, by reading them all."""
    with suppress(CompactedError):  # the second attempt has a whole interval of compaction
        return await _sum_rows(client)
    return await _sum_rows(client)


async def _sum_rows(client: Client) -> int:
    """Return the size of the keys at the oldest revision, and of all later puts and tombstones."""
    oldest = await oldest_revision(client, _EVERYTHING)
    size = 0
    async for kv in read(client, _EVERYTHING, oldest):
        size += kv.ByteSize() + ROW_BYTES
    newest = (await client.kv.get(b"\0", count_only=True)).header.revision
    async for event in changes(client, _EVERYTHING, oldest, newest):
        size += event.kv.ByteSize() + ROW_BYTES
    return size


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
