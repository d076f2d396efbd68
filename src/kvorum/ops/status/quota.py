"""The backend quota: a member's usage, and the NOSPACE alarm."""

import math
from collections.abc import Sequence
from typing import Final

from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.http_probes import HttpProbe
from kvorum.ops.status.invocation import Invocation
from kvorum.proto.alarms import QUOTA_BYTES_DEFAULT
from kvorum.proto.rpc_pb2 import NOSPACE, StatusResponse
from kvorum.rules.defrag import Sizes

ROOMY_USAGE: Final = 0.65
"""Below the usage at which the generated job defragments."""


def reported_quota(status: StatusResponse, probe: HttpProbe | None) -> int:
    """Return a member's quota: negative if it is disabled, 0 if it is unknown."""
    metrics = probe.values if probe else {}  # before 3.6, only they have it
    return status.dbSizeQuota or int(metrics.get("etcd_server_quota_backend_bytes", 0))


def sizes_of(status: StatusResponse, quota_bytes: int) -> Sizes:
    """Return a member's sizes. For an unknown quota, they have the default."""
    quota = math.inf if quota_bytes < 0 else quota_bytes or QUOTA_BYTES_DEFAULT
    return Sizes(size=status.dbSize, in_use=status.dbSizeInUse, quota=quota)


def quota_flag(size_bytes: int) -> str:
    """Return the flag with which a database of this size has room to grow."""
    return f"--quota-backend-bytes={round(size_bytes / ROOMY_USAGE)}"


async def read_quota(invocation: Invocation, member: MemberView) -> int:
    """Return the `reported_quota` of a member; 0 if it is unreachable."""
    if member.status is None:
        return 0
    probe = None if member.status.dbSizeQuota else await invocation.probe(member)
    return reported_quota(member.status, probe)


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
