"""The v3lock service: the owner of the oldest key under a lock's name holds the lock."""

from kvorum.proto.lock_pb2 import LockRequest, UnlockRequest
from kvorum.proto.rpc_pb2 import DeleteRangeRequest, DeleteRangeResponse
from kvorum.proto.wire import delimited
from kvorum.server.concurrency.interface import ConcurrencyClient, header_field, prefix_of, settled
from kvorum.server.concurrency.session import Sessions

_KEY_TAG = b"\x12"


class Mutexes:
    """The Lock RPCs. They return encoded responses and raise `WireError`s."""

    def __init__(self, server: ConcurrencyClient, sessions: Sessions) -> None:
        self._server = server
        self._sessions = sessions

    async def lock(self, request: LockRequest) -> bytes:
        """Wait until the lock is acquired. Cancellation deletes the caller's key."""
        prefix = prefix_of(request.name)
        entered = await self._sessions.enter(prefix, request.lease, value=b"")
        waited = await self._sessions.wait_first(prefix, entered)
        header = self._server.header() if waited else header_field(entered.header)
        return header + delimited(_KEY_TAG, entered.key)

    async def unlock(self, request: UnlockRequest) -> bytes:
        """Delete a lock's key. Idempotent."""
        delete = DeleteRangeRequest(key=request.key)
        raw = await settled(self._server.delete_range(delete, delete.SerializeToString()))
        return header_field(DeleteRangeResponse.FromString(raw).header)
