"""Requests to one member. They share the client's connections and its auth token."""

import asyncio
from typing import Final

from kvorum.client import Client
from kvorum.client.calls.methods import MEMBER_LIST, RANGE
from kvorum.errors import Code, CompactedError, StatusError
from kvorum.proto.alarms import DISK_STALLED
from kvorum.proto.rpc_pb2 import (
    MemberListRequest,
    MemberListResponse,
    RangeRequest,
    StatusResponse,
)

REQUEST_TIMEOUT_S = 3.0
"""A member that does not respond within this time is unreachable."""
POLL_S: Final = 0.02
HEALTH_KEY: Final = b"\0"


async def list_members(client: Client, endpoint: str) -> MemberListResponse:
    """Return the member list as this member has applied it."""
    request = MemberListRequest()
    return await client.transport.unary(
        MEMBER_LIST, request, timeout_s=REQUEST_TIMEOUT_S, endpoint=endpoint
    )


async def read_revision(client: Client, endpoint: str, timeout_s: float = REQUEST_TIMEOUT_S) -> int:
    """Return the revision of a linearizable read."""
    request = RangeRequest(key=HEALTH_KEY, count_only=True)
    response = await client.transport.unary(RANGE, request, timeout_s=timeout_s, endpoint=endpoint)
    return response.header.revision


async def is_compacted(client: Client, endpoint: str, revision: int, timeout_s: float) -> bool:
    """Return whether the member has applied a compaction at `revision` or later."""
    request = RangeRequest(key=b"\0", revision=revision - 1, count_only=True, serializable=True)
    try:
        await client.transport.unary(RANGE, request, timeout_s=timeout_s, endpoint=endpoint)
    except CompactedError:
        return True
    return False


async def wait_applied(client: Client, endpoint: str, index: int = 0) -> None:
    """Return once the member has stored and applied the entry `index`, by default its commit index.

    Raises:
        TimeoutError, WireError: it has not.
    """
    async with asyncio.timeout(REQUEST_TIMEOUT_S):
        while True:
            status = await client.maintenance.status(endpoint)
            index = index or status.raftIndex
            if DISK_STALLED in status.errors:
                raise StatusError(Code.UNAVAILABLE, DISK_STALLED)
            if applied_index(status) >= index:
                return
            await asyncio.sleep(POLL_S)


def applied_index(status: StatusResponse) -> int:
    """Return the applied index; before 3.4 the commit index, since only that is reported."""
    return status.raftAppliedIndex or status.raftIndex
