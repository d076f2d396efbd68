"""Requests to one member. They share the client's connections and its auth token."""

from __future__ import annotations

import asyncio
from typing import Final

from kvorum.client import Client
from kvorum.client.calls.methods import MEMBER_LIST, RANGE
from kvorum.proto.rpc_pb2 import (
    MemberListRequest,
    MemberListResponse,
    RangeRequest,
)

REQUEST_TIMEOUT_S = 3.0
"""A member that does not respond within this time is unreachable."""
POLL_S: Final = 0.1


async def list_members(client: Client, endpoint: str) -> MemberListResponse:
    """Return the member list as this member has applied it."""
    request = MemberListRequest()
    return await client.transport.unary(
        MEMBER_LIST, request, timeout_s=REQUEST_TIMEOUT_S, endpoint=endpoint
    )


async def read_revision(client: Client, endpoint: str, timeout_s: float = REQUEST_TIMEOUT_S) -> int:
    """Return the revision of a linearizable read."""
    request = RangeRequest(key=b"\0", count_only=True)
    response = await client.transport.unary(RANGE, request, timeout_s=timeout_s, endpoint=endpoint)
    return response.header.revision


async def wait_applied(client: Client, endpoint: str, index: int) -> None:
    """Return once the member has applied the entry `index`. Raises TimeoutError or WireError."""
    async with asyncio.timeout(REQUEST_TIMEOUT_S):
        while True:
            if (await client.maintenance.status(endpoint)).raftAppliedIndex >= index:
                return
            await asyncio.sleep(POLL_S)
