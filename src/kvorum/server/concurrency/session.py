"""A participant's leased key: created, waited on, and deleted again on failure.

Cancelling a call does not stop its proposal in flight, so that write is undone once it is applied.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from kvorum.errors import SessionExpiredError, WireError
from kvorum.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    TxnResponse,
)
from kvorum.server.concurrency.interface import ConcurrencyClient, key_of, prefix_end, send_txn
from kvorum.server.concurrency.queue import Queues
from kvorum.server.interfaces.clients import Response
from kvorum.server.interfaces.coroutines import discard_error, shared_result

SESSION_TTL_S: Final = 60
"""The TTL of the lease granted to a caller that names none. Only the caller renews it."""


@dataclass(slots=True)
class Entered:
    """A participant's key."""

    key: bytes
    created: int
    value: bytes
    """The existing value, or the given one if the key is new."""
    lease: int
    own_lease: bool
    """The lease was granted for this key, and is revoked with it."""
    header: ResponseHeader


class Sessions:
    """Creates and deletes the keys of one caller.

    Args:
        server: acts as the caller.
        cleanup: undoes what an abandoned call wrote. The caller's token may have ended by then.
        queues: shared by all callers.
    """

    def __init__(
        self, server: ConcurrencyClient, cleanup: ConcurrencyClient, queues: Queues
    ) -> None:
        self._server = server
        self._cleanup = cleanup
        self._queues = queues

    async def enter(self, prefix: bytes, lease: int, value: bytes) -> Entered:
        """Create the key of a lease, unless it exists.

        Args:
            prefix: the prefix of the lock or election.
            lease: the lease ID; 0 grants a new lease.
            value: the value of a new key.

        Raises:
            WireError: the lease does not exist, or the write failed.
        """
        own_lease = lease == 0
        if own_lease:
            lease = await self.grant()
        key = b"%b%x" % (prefix, lease)
        request = TxnRequest(
            compare=[created_at(key, revision=0)],
            success=[RequestOp(request_put=PutRequest(key=key, value=value, lease=lease))],
            failure=[RequestOp(request_range=RangeRequest(key=key))],
        )

        def entered(raw: bytes) -> Entered:
            response = TxnResponse.FromString(raw)
            result = Entered(
                key, response.header.revision, value, lease, own_lease, response.header
            )
            if not response.succeeded:
                kv = response.responses[0].response_range.kvs[0]
                result.created, result.value = kv.create_revision, kv.value
            return result

        try:
            raw = await _see_through(
                send_txn(self._server, request), lambda raw: self.delete_key(entered(raw))
            )
        except WireError:
            if own_lease:
                self.revoke(lease)
            raise
        return entered(raw)

    async def grant(self) -> int:
        """Grant a lease for a caller that names none."""

        def lease_of(raw: bytes) -> int:
            return LeaseGrantResponse.FromString(raw).ID

        granted = self._server.lease_grant(LeaseGrantRequest(TTL=SESSION_TTL_S))
        return lease_of(await _see_through(granted, lambda raw: self.revoke(lease_of(raw))))

    async def wait_first(self, prefix: bytes, entered: Entered) -> bool:
        """Wait until all older keys are deleted. A failure deletes the caller's key.

        A denial does not, as in stock: the caller may log in again and keep its place, or already
        hold the lock through another call with the same lease.

        Returns:
            Whether it had to wait.

        Raises:
            SessionExpiredError: the caller's key was deleted.
            WireError: a read failed, or the caller is no longer authorized.
        """
        server = self._server
        with self._deleted_on_failure(entered):
            turn = self._queues.wait(prefix, entered.key, entered.created)
            waited = not turn.done()
            if not await turn:
                raise SessionExpiredError
            if not waited:
                return False
            # First according to the local state. Confirm with a linearizable read.
            await server.wait_linearizable()
        try:
            server.check_range(prefix, prefix_end(prefix))
        except WireError:
            if entered.own_lease:  # the caller never learns its ID
                self.revoke(entered.lease)
            raise
        with self._deleted_on_failure(entered):
            kv = await key_of(server, entered.key)
            if kv is None or kv.create_revision != entered.created:
                raise SessionExpiredError
        return True

    @contextmanager
    def _deleted_on_failure(self, entered: Entered) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.delete_key(entered)
            raise

    def delete_key(self, entered: Entered) -> None:
        """Delete the key in the background, unless it was recreated since."""
        if entered.own_lease:
            self.revoke(entered.lease)
            return
        delete = RequestOp(request_delete_range=DeleteRangeRequest(key=entered.key))
        request = TxnRequest(compare=[created_at(entered.key, entered.created)], success=[delete])
        _forget(lambda: send_txn(self._cleanup, request))

    def revoke(self, lease: int) -> None:
        """Revoke an unneeded lease in the background."""
        request = LeaseRevokeRequest(ID=lease)
        _forget(lambda: self._cleanup.lease_revoke(request, request.SerializeToString()))


def created_at(key: bytes, revision: int) -> Compare:
    """Return the compare "`key` has this create revision"; 0 means that it does not exist."""
    return Compare(key=key, target=Compare.CREATE, result=Compare.EQUAL, create_revision=revision)


async def _see_through(response: Response, undo: Callable[[bytes], None]) -> bytes:
    """Await a response. If the caller is cancelled first, pass it to `undo` on arrival."""
    if isinstance(response, bytes):
        return response
    future = asyncio.ensure_future(response)
    try:
        return await shared_result(future)
    except asyncio.CancelledError:

        def done(future: asyncio.Future[bytes]) -> None:
            discard_error(future)
            if not future.cancelled() and future.exception() is None:
                undo(future.result())

        future.add_done_callback(done)
        raise


def _forget(begin: Callable[[], Response]) -> None:
    """Start a write without waiting. If it fails, lease expiry cleans up."""
    try:
        response = begin()
    except WireError:
        return
    if isinstance(response, asyncio.Future):
        response.add_done_callback(discard_error)
