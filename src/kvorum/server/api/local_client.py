"""The in-process client of locks and elections. Its requests pass `authorization` too."""

from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.server.api.rbac_policy import DELETE_RANGE, LEASE_GRANT, LEASE_REVOKE, RANGE, TXN
lazy from kvorum.server.api.member import MemberApi


class LocalClient:
    """Implements `ConcurrencyClient` with the permissions of the caller of `api`."""

    def __init__(self, api: MemberApi) -> None:
        guarded = api.access.guarded
        self.range = guarded(RANGE, api.range)
        self.delete_range = guarded(DELETE_RANGE, api.delete_range)
        self.txn = guarded(TXN, api.txn)
        self.lease_grant = guarded(LEASE_GRANT, api.lease_grant)
        self.lease_revoke = guarded(LEASE_REVOKE, api.lease_revoke)
        self.new_watch_stream = api.new_watch_stream
        self.header = api.header
        self.wait_linearizable = api.wait_linearizable
        self._check = api.access.check

    def check_range(self, key: bytes, range_end: bytes) -> None:
        self._check(RANGE, RangeRequest(key=key, range_end=range_end))
