"""Handlers of the peer HTTP API: members, version, hashKV, leases and promotion.

Source: docs/facts/peer.md, "Endpoints".
"""

from collections.abc import Sequence

from kvorum.errors import NotLeaderError
from kvorum.server.api.authentication import Authenticator
from kvorum.server.api.member import MemberApi
from kvorum.server.api.rbac_policy import MEMBER_PROMOTE
from kvorum.server.apply.state import State
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import DatabaseState, DefragReason
from kvorum.server.maintenance.maintenance import Maintenance
from kvorum.server.replication.node import Node


class PeerApi:
    """Implements `PeerApiHandler`. A method named `*_here` never forwards to another member."""

    def __init__(
        self,
        state: State,
        node: Node,
        maintenance: Maintenance,
        api: MemberApi,
        callers: Authenticator,
    ) -> None:
        self._state = state
        self._node = node
        self._leases = maintenance.leases
        self._maintenance = maintenance
        self._api = api
        self._callers = callers
        self.has_joined = state.has_joined
        self.members = api.members
        self.versions = api.versions

    async def promote(self, member_id: int, token: bytes | None) -> None:
        api, callers = self._api, self._callers
        if self._state.auth.enabled:
            if callers.is_to_come(token):  # its login may not be applied here yet
                await api.wait_linearizable()
            api = callers.api(lambda: callers.caller(token, common_name=b""), token)
            api.access.check(MEMBER_PROMOTE, request=None)
        await api.member_promote(member_id)

    def downgrade_enabled(self) -> bool:
        return self._state.cluster.downgrade_target is not None

    async def hash_kv_here(self, revision: int) -> tuple[int, int, int, int]:
        value, compact_revision, hashed = await self._api.hash_kv(revision)
        return self._state.store.revision, value, compact_revision, hashed

    async def lease_renew_here(self, lease_id: int) -> int:
        renewed = self._leases.renew(lease_id)
        return renewed if isinstance(renewed, int) else await renewed

    async def lease_renew_ready(self, lease_ids: Sequence[int]) -> list[int]:
        return await self._leases.renew_ready(lease_ids)

    async def lease_time_to_live_here(self, lease_id: int, *, with_keys: bool) -> LeaseTtl:
        self._check_is_leader()
        return await self._leases.time_to_live(lease_id, with_keys=with_keys)

    def database(self, reason: DefragReason | None) -> DatabaseState:
        own = self._maintenance.own_database  # with a `reason`, it starts a defragmentation if due
        return own.state() if reason is None else own.begin(reason)

    def _check_is_leader(self) -> None:
        if not self._node.is_leader():
            raise NotLeaderError
