"""etcdserverpb.Lease."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from itertools import islice
from typing import Final, Protocol

from kvorum.errors import TooManyRequestsError, WireError
from kvorum.proto.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseStatus,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from kvorum.rpc.grpc.frames import frame
from kvorum.rpc.grpc.routing import Call, StreamMethods, UnaryMethods
from kvorum.server.interfaces.clients import LeaseServer, Response, StatusSource
from kvorum.server.workers.steps import in_steps

FORWARDED_MAX: Final = 16
"""Renewals of one call that are asked of the leader at the same time."""
WAITING_MAX: Final = 200_000
"""Leases of one call that wait for the leader. A client may well keep all its leases alive by one
call, and send them all at once."""


class LeaseBackend(LeaseServer, StatusSource, Protocol):
    """Both ports in one object."""


def methods(server: LeaseBackend) -> UnaryMethods:
    """The service's unary methods by path."""

    def grant(request: LeaseGrantRequest, _: bytes) -> Response:
        return server.lease_grant(request)

    async def time_to_live(request: LeaseTimeToLiveRequest, _: bytes) -> bytes:
        life = await server.lease_time_to_live(request.ID, with_keys=request.keys)
        response = LeaseTimeToLiveResponse(
            ID=request.ID, TTL=life.remaining_s, grantedTTL=life.granted_s
        )
        # Encoded messages concatenate, and their repeated fields with them.
        keys = [
            LeaseTimeToLiveResponse(keys=batch).SerializeToString()
            async for batch in in_steps(life.keys)
        ]
        return b"".join((server.header(), response.SerializeToString(), *keys))

    async def leases(_: LeaseLeasesRequest, __: bytes) -> bytes:
        parts = [
            LeaseLeasesResponse(leases=[LeaseStatus(ID=one) for one in batch]).SerializeToString()
            async for batch in in_steps(await server.lease_ids())
        ]
        return b"".join((server.header(), *parts))

    return {
        "/etcdserverpb.Lease/LeaseGrant": (LeaseGrantRequest, grant),
        "/etcdserverpb.Lease/LeaseRevoke": (LeaseRevokeRequest, server.lease_revoke),
        "/etcdserverpb.Lease/LeaseTimeToLive": (LeaseTimeToLiveRequest, time_to_live),
        "/etcdserverpb.Lease/LeaseLeases": (LeaseLeasesRequest, leases),
    }


class Renewing(Protocol):
    """What renews leases; see `LeaseServer` and `StatusSource`."""

    def header(self) -> bytes: ...
    def lease_renew(self, lease_id: int) -> int | Awaitable[int]: ...


class KeepAlives:
    """One LeaseKeepAlive call: each message renews a lease and gets an answer, in order.

    A member that leads answers at once. Another asks its leader, a few leases at a time; what
    comes meanwhile waits here.
    """

    __slots__ = ("_call", "_response", "_server", "_task", "_waiting")

    def __init__(self, server: Renewing, call: Call) -> None:
        self._server = server
        self._call = call
        self._response = LeaseKeepAliveResponse()
        """Filled anew for each answer, which is quicker than to make one."""
        self._waiting: dict[int, None] = {}
        """Leases to renew, in the order in which they came; a set with an order."""
        self._task: asyncio.Task[None] | None = None

    def message(self, request: LeaseKeepAliveRequest) -> None:
        if self._task is None:
            lease_id = request.ID
            ttl_s = self._server.lease_renew(lease_id)
            if isinstance(ttl_s, int):
                self._answer(lease_id, ttl_s)
            else:
                self._task = asyncio.ensure_future(self._forward(lease_id, ttl_s))
            return
        if len(self._waiting) >= WAITING_MAX and request.ID not in self._waiting:
            raise TooManyRequestsError
        self._waiting[request.ID] = None

    def half_closed(self) -> None:
        if self._task is None:
            self._call.finish()
        else:
            self._task.add_done_callback(lambda _: self._call.finish())

    def closed(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _answer(self, lease_id: int, ttl_s: int) -> None:
        response = self._response
        response.ID, response.TTL = lease_id, ttl_s
        self._call.send(frame(self._server.header() + response.SerializeToString()))

    async def _forward(self, lease_id: int, renewal: Awaitable[int]) -> None:
        """Answer when the leader has; then see to what has come meanwhile."""
        try:
            self._answer(lease_id, await renewal)
            while self._waiting:
                ids = list(islice(self._waiting, FORWARDED_MAX))
                for one in ids:
                    del self._waiting[one]
                ttls = await asyncio.gather(*map(self._renew, ids))
                for one, ttl_s in zip(ids, ttls, strict=True):
                    self._answer(one, ttl_s)
        except WireError as error:
            self._task = None
            self._call.finish(error)
        self._task = None

    async def _renew(self, lease_id: int) -> int:
        ttl_s = self._server.lease_renew(lease_id)
        return ttl_s if isinstance(ttl_s, int) else await ttl_s


def streams(server: LeaseBackend) -> StreamMethods:
    """The service's streaming methods by path."""
    return {
        "/etcdserverpb.Lease/LeaseKeepAlive": (
            LeaseKeepAliveRequest,
            lambda call: KeepAlives(server, call),
        )
    }
