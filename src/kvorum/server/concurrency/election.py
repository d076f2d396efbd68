"""The v3election service: the owner of the oldest key under an election's name is the leader.

The key's value is public, and the leader may change it (Proclaim).

Stock lets a candidate win whose lease expired while it waited. Kvorum fails that campaign at once
with "lease not found", because its key no longer exists.
"""

from kvorum.errors import (
    LeaderMissingError,
    LeaseNotFoundError,
    NoElectionLeaderError,
    NotElectionLeaderError,
    SessionExpiredError,
)
from kvorum.proto.election_pb2 import (
    CampaignRequest,
    LeaderKey,
    LeaderRequest,
    ProclaimRequest,
    ResignRequest,
)
from kvorum.proto.rpc_pb2 import (
    DeleteRangeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from kvorum.proto.wire import delimited
from kvorum.server.concurrency.interface import (
    ConcurrencyClient,
    first_created,
    header_field,
    prefix_of,
    send_txn,
    settled,
)
from kvorum.server.concurrency.session import Entered, Sessions, created_at

LEADER_TAG = KV_TAG = b"\x12"


class Elections:
    """The unary Election RPCs. They return encoded responses and raise `WireError`s."""

    def __init__(self, server: ConcurrencyClient, sessions: Sessions) -> None:
        self._server = server
        self._sessions = sessions

    async def campaign(self, request: CampaignRequest) -> bytes:
        """Wait until the caller is elected. Cancellation deletes its key."""
        prefix = prefix_of(request.name)
        entered = await self._sessions.enter(prefix, request.lease, request.value)
        leader = LeaderKey(
            name=request.name, key=entered.key, rev=entered.created, lease=entered.lease
        )
        if entered.value != request.value:
            await self._change_value(entered, leader, request.value)
        try:
            await self._sessions.wait_first(prefix, entered)
        except SessionExpiredError:
            raise LeaseNotFoundError from None
        # As in stock, the header is from the start of the campaign, even after a wait.
        header = header_field(entered.header)
        return header + delimited(LEADER_TAG, leader.SerializeToString())

    async def _change_value(self, entered: Entered, leader: LeaderKey, value: bytes) -> None:
        try:
            await self._proclaim(leader, value)
        except BaseException:
            self._sessions.delete_key(entered)
            raise

    async def proclaim(self, request: ProclaimRequest) -> bytes:
        """Update the leader's value."""
        if not request.HasField("leader"):
            raise LeaderMissingError
        leader = LeaderKey()
        leader.CopyFrom(request.leader)
        own_lease = leader.lease == 0
        if own_lease:
            leader.lease = await self._sessions.grant()
        try:
            return await self._proclaim(leader, request.value)
        except BaseException:
            if own_lease:
                self._sessions.revoke(leader.lease)
            raise

    async def _proclaim(self, leader: LeaderKey, value: bytes) -> bytes:
        put = PutRequest(key=leader.key, value=value, lease=leader.lease)
        response = await self._if_leading(leader, RequestOp(request_put=put))
        if not response.succeeded:
            raise NotElectionLeaderError
        return header_field(response.header)

    async def leader(self, request: LeaderRequest) -> bytes:
        """Return the leader's key and value."""
        oldest = await first_created(self._server, prefix_of(request.name))
        if not oldest.kvs:
            raise NoElectionLeaderError
        return header_field(oldest.header) + delimited(KV_TAG, oldest.kvs[0].SerializeToString())

    async def resign(self, request: ResignRequest) -> bytes:
        """Give up leadership or candidacy. Idempotent."""
        if not request.HasField("leader"):
            raise LeaderMissingError
        delete = DeleteRangeRequest(key=request.leader.key)
        response = await self._if_leading(request.leader, RequestOp(request_delete_range=delete))
        return header_field(response.header)

    async def _if_leading(self, leader: LeaderKey, then: RequestOp) -> TxnResponse:
        request = TxnRequest(compare=[created_at(leader.key, leader.rev)], success=[then])
        return TxnResponse.FromString(await settled(send_txn(self._server, request)))
