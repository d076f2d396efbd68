"""`MemberApi`: all client request handlers for one caller, as `rpc` receives them.

The handlers are in the sibling modules `kv`, `leases`, `cluster`, `auth` and `maintenance`.
"""

from contextlib import suppress
from typing import Final

from kvorum.auth import ROOT
from kvorum.errors import AuthNotEnabledError, LeaseNotFoundError
from kvorum.proto.rpc_pb2 import AuthenticateResponse
from kvorum.server.api.auth import AuthApi
from kvorum.server.api.authorization import Access
from kvorum.server.api.cluster import ClusterApi
from kvorum.server.api.kv import KvApi
from kvorum.server.api.leases import LeasesApi
from kvorum.server.api.local_client import LocalClient
from kvorum.server.api.maintenance import MaintenanceApi
from kvorum.server.api.parts import MemberParts
from kvorum.server.concurrency.interface import ConcurrencyClient
from kvorum.server.interfaces.metrics import Values

NO_LEASE: Final = -1
"""An ID that is never granted."""


class MemberApi(KvApi, LeasesApi, ClusterApi, AuthApi, MaintenanceApi):
    """Combines the handlers. They are base classes, so a request needs no delegation.

    Args:
        parts: shared by all callers.
        access: the caller's gate. Routes call a method only for a request that it admitted.
        jwt: the caller's token, if it is a JWT.
    """

    def __init__(self, parts: MemberParts, access: Access, jwt: bytes | None = None) -> None:
        self.access = access
        self._jwt = jwt
        KvApi.__init__(self, parts, access)
        LeasesApi.__init__(self, parts, access)
        ClusterApi.__init__(self, parts)
        AuthApi.__init__(self, parts, access)
        MaintenanceApi.__init__(self, parts, access)
        self._parts = parts

    @property
    def cluster_id(self) -> int:
        return self._parts.state.cluster.id

    def header(self) -> bytes:
        state = self._parts.state
        return state.headers.at(state.store.revision)

    def header_without_revision(self) -> bytes:
        return self._parts.state.headers.without_revision()

    def metrics(self) -> Values:
        return self._parts.metrics.collect()

    def local_client(self) -> ConcurrencyClient:
        return LocalClient(self)

    def cleanup_client(self) -> ConcurrencyClient:
        return LocalClient(MemberApi(self._parts, self.access.without_token()))

    async def member_promote(self, member_id: int, token: str = "") -> None:
        is_checked = self._parts.state.auth.enabled and not self.access.is_open
        if is_checked and not self._parts.node.is_leader():
            token = self._jwt.decode() if self._jwt else await self._root_token()
        await super().member_promote(member_id, token)

    async def _root_token(self) -> str:
        """Return a root token for the leader, for a caller without a JWT to forward.

        The leader cannot see the caller's certificate. And it expires a simple token that is used
        only here, since each member counts the idle time by itself.
        """
        parts = self._parts
        try:
            response = await parts.credentials.log_in(ROOT, parts.state.auth.revision)
        except AuthNotEnabledError:
            return ""  # it was disabled meanwhile, so the leader asks for no token
        with suppress(LeaseNotFoundError):
            # The leader responds only after it has applied everything, the login included.
            await parts.membership.leader_forwarder.lease_time_to_live(NO_LEASE, with_keys=False)
        return AuthenticateResponse.FromString(response).token
