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
"""Concurrent renewals that one call forwards to the leader."""
WAITING_MAX: Final = 200_000
"""Renewals that one call may queue for the leader.

A client may keep all its leases alive on one stream, and send them all at once.
"""


class LeaseBackend(LeaseServer, StatusSource, Protocol):
    """The interfaces that the Lease service needs."""


def methods(server: LeaseBackend) -> UnaryMethods:
    """Return the service's unary methods by path."""

    def grant(request: LeaseGrantRequest, _: bytes) -> Response:
        return server.lease_grant(request)

    async def time_to_live(request: LeaseTimeToLiveRequest, _: bytes) -> bytes:
        ttl = await server.lease_time_to_live(request.ID, with_keys=request.keys)
        response = LeaseTimeToLiveResponse(
            ID=request.ID, TTL=ttl.remaining_s, grantedTTL=ttl.granted_s
        )
        # Concatenating encoded messages concatenates their repeated fields.
        keys = [
            LeaseTimeToLiveResponse(keys=batch).SerializeToString()
            async for batch in in_steps(ttl.keys)
        ]
        return b"".join((server.header(), response.SerializeToString(), *keys))

    async def leases(_: LeaseLeasesRequest, __: bytes) -> bytes:
        parts = [
            LeaseLeasesResponse(leases=[LeaseStatus(ID=id_) for id_ in batch]).SerializeToString()
            async for batch in in_steps(await server.lease_ids())
        ]
        return b"".join((server.header(), *parts))

    return {
        "/etcdserverpb.Lease/LeaseGrant": (LeaseGrantRequest, grant),
        "/etcdserverpb.Lease/LeaseRevoke": (LeaseRevokeRequest, server.lease_revoke),
        "/etcdserverpb.Lease/LeaseTimeToLive": (LeaseTimeToLiveRequest, time_to_live),
        "/etcdserverpb.Lease/LeaseLeases": (LeaseLeasesRequest, leases),
    }


class LeaseRenewer(Protocol):
    """The subset of `LeaseServer` and `StatusSource` that renews leases."""

    def header(self) -> bytes: ...
    def lease_renew(self, lease_id: int) -> int | Awaitable[int]: ...


class KeepAlives:
    """One LeaseKeepAlive call: each message renews a lease and gets a response, in order.

    The leader responds immediately. A follower forwards a few renewals at a time, and queues the
    rest here.
    """

    __slots__ = ("_call", "_response", "_server", "_task", "_waiting")

    def __init__(self, server: LeaseRenewer, call: Call) -> None:
        self._server = server
        self._call = call
        self._response = LeaseKeepAliveResponse()
        """Reused for every response, which is faster than allocating one."""
        self._waiting: dict[int, None] = {}
        """Ordered set of the leases to renew."""
        self._task: asyncio.Task[None] | None = None

    def message(self, request: LeaseKeepAliveRequest) -> None:
        if self._task is None:
            lease_id = request.ID
            ttl_s = self._server.lease_renew(lease_id)
            if isinstance(ttl_s, int):
                self._respond(lease_id, ttl_s)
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

    def _respond(self, lease_id: int, ttl_s: int) -> None:
        response = self._response
        response.ID, response.TTL = lease_id, ttl_s
        self._call.send(frame(self._server.header() + response.SerializeToString()))

    async def _forward(self, lease_id: int, renewal: Awaitable[int]) -> None:
        """Respond once the leader has, then drain the queued renewals."""
        try:
            self._respond(lease_id, await renewal)
            while self._waiting:
                ids = list(islice(self._waiting, FORWARDED_MAX))
                for queued_id in ids:
                    del self._waiting[queued_id]
                ttls = await asyncio.gather(*map(self._renew, ids))
                for queued_id, ttl_s in zip(ids, ttls, strict=True):
                    self._respond(queued_id, ttl_s)
        except WireError as error:
            self._task = None
            self._call.finish(error)
        self._task = None

    async def _renew(self, lease_id: int) -> int:
        ttl_s = self._server.lease_renew(lease_id)
        return ttl_s if isinstance(ttl_s, int) else await ttl_s


def streams(server: LeaseBackend) -> StreamMethods:
    """Return the service's streaming methods by path."""
    return {
        "/etcdserverpb.Lease/LeaseKeepAlive": (
            LeaseKeepAliveRequest,
            lambda call: KeepAlives(server, call),
        )
    }
