"""Handlers of the Lease service. Only the leader knows the remaining TTLs."""

import contextlib
from collections.abc import Awaitable
from functools import partial

from kvorum.errors import LeaseNotFoundError, NoLeaderError, NotLeaderError
from kvorum.proto import entries
from kvorum.proto.rpc_pb2 import LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest
from kvorum.server.api.authorization import Access
from kvorum.server.api.parts import MemberParts
from kvorum.server.api.rbac_policy import LEASE_KEEP_ALIVE
from kvorum.server.apply.quota import LEASE_BYTES
from kvorum.server.interfaces.clients import LeaseTtl, Response
from kvorum.server.interfaces.coroutines import Deferred
from kvorum.server.scheduling.steps import in_steps, sorted_in_steps
from kvorum.server.scheduling.time_budget import next_turn


class LeasesApi:
    """Implements `LeaseServer`."""

    def __init__(self, parts: MemberParts, access: Access) -> None:
        self._state = parts.state
        self._node = parts.node
        self._proposals = parts.proposals
        self._reads = parts.reads
        self._access = access
        self._propose = access.propose
        self._leases = parts.maintenance.leases
        self._leader_forwarder = parts.membership.leader_forwarder

    def lease_grant(self, request: LeaseGrantRequest) -> Response:
        if not self._state.quota.within_quota(LEASE_BYTES):
            return self._state.quota.reject_no_space()
        if request.ID == 0:  # the client leaves the choice to us: a positive int64
            request.ID = self._proposals.next_id() & (2**63 - 1)
        raw, applier = request.SerializeToString(), self._state.applier
        return self._propose(entries.LEASE_GRANT, raw, applier.lease_grant, request)

    def lease_revoke(self, request: LeaseRevokeRequest, raw: bytes) -> Response:
        applier = self._state.applier
        return self._propose(entries.LEASE_REVOKE, raw, applier.lease_revoke, request)

    def has_lease_leader(self) -> bool:
        return self._node.lease_leader_id() != 0

    def lease_renew(self, lease_id: int) -> int | Awaitable[int]:
        """Return the granted TTL, or 0 if the lease does not exist."""
        try:
            renewed = self._leases.renew(lease_id)
        except LeaseNotFoundError:
            return 0
        except NotLeaderError:
            return Deferred(partial(self._renew_at_leader, lease_id))
        if isinstance(renewed, int):
            return renewed
        return Deferred(partial(self._renew_later, lease_id, renewed))

    async def _renew_later(self, lease_id: int, renewed: Awaitable[int]) -> int:
        try:
            return await renewed
        except LeaseNotFoundError:
            return 0
        except NotLeaderError:
            return await self._renew_at_leader(lease_id)

    async def _renew_at_leader(self, lease_id: int) -> int:
        # It may have waited for other renewals or for a leader since the gate admitted it.
        check = partial(self._access.check, LEASE_KEEP_ALIVE, LeaseKeepAliveRequest(ID=lease_id))
        try:
            return await self._leader_forwarder.lease_renew(lease_id, check)
        except LeaseNotFoundError:
            return 0

    async def lease_time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseTtl:
        life = await self._time_to_live(lease_id, with_keys=with_keys)
        await self._access.check_keys(life.keys)  # the leader may know more keys than the gate saw
        return life

    async def _time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseTtl:
        try:
            if self._node.is_leader():
                with contextlib.suppress(NotLeaderError):  # leadership was lost meanwhile
                    return await self._leases.time_to_live(lease_id, with_keys=with_keys)
            life = await self._leader_forwarder.lease_time_to_live(lease_id, with_keys=with_keys)
            if self._state.auth.enabled and not self._access.is_open:
                # The users and tokens that authorize the response must be as new as it is.
                if self._node.is_withdrawn:  # out of Raft (`disk_monitor`), so it cannot catch up
                    raise NoLeaderError
                await self._reads.wait_linearizable()
            return life
        except LeaseNotFoundError:
            return LeaseTtl(granted_s=0, remaining_s=-1)  # how etcd reports an unknown lease

    async def lease_ids(self) -> list[int]:
        """Return the lease IDs, by expiry on the leader and in arbitrary order on a follower."""
        await next_turn()  # even the first step copies all leases
        leases = self._state.lessor.leases()
        ordered = await sorted_in_steps((lease.expiry, lease.id) for lease in leases)
        lease_ids = [lease_id async for batch in in_steps(ordered) for _, lease_id in batch]
        await self._access.check_leases(lease_ids)
        return lease_ids
