"""`AsyncLock` and `AsyncElection`, compatible with `etcdctl lock` and `etcdctl elect`.

They use the claims and the rules of ownership of `Mutex`, with other options: a lease for each
acquisition, a timeout, no reentrancy, and an error for a release that is not the holder's.
"""

from __future__ import annotations

import asyncio
from typing import Any, Self

from kvorum.client import op_put
from kvorum.client.background import PerLoop
from kvorum.client.calls.call import DEFAULT
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.concurrency.callers import (
    Callers,
    current_caller,
    notes_caller,
    notes_competitor,
)
from kvorum.client.concurrency.claims import Claim
from kvorum.client.errors import ConnectDeadlineError, DeadlineExceededError, LockLostError
from kvorum.errors import KvorumError, LeaseNotFoundError, SessionExpiredError
from kvorum.facade.lease import AsyncLease, checked_ttl
from kvorum.facade.resource import Context
from kvorum.facade.values import Data
from kvorum.proto.rpc_pb2 import TxnRequest


class LockTimeoutError(KvorumError, TimeoutError):
    """The lock was still held by another when `timeout_s` had passed."""


class _Hold:
    def __init__(self, claim: Claim, lease_id: int, turn: asyncio.Lock) -> None:
        self.claim, self.lease_id, self.turn = claim, lease_id, turn
        self.is_block = False


class AsyncLock:
    """A distributed lock. It is not reentrant, and threads or tasks may share the object.

    To one that has itself tried to acquire it, another's hold does not exist: it cannot release
    it, or use its guard or token.
    """

    def __init__(
        self,
        context: Context[Any],
        name: Data,
        ttl_s: int,
        timeout_s: float | None,
        value: Data = b"",
    ) -> None:
        self._context = context
        self._name = context.codec.encode(name)
        self._value = context.codec.encode(value)
        self._ttl_s = checked_ttl(ttl_s)
        self._timeout_s = checked_timeout(timeout_s)
        # One hold at a time, or the helpers of a lost one would be guarded by its successor's key.
        self._turns = PerLoop(asyncio.Lock)
        self._callers = Callers()
        self._hold: _Hold | None = None
        self._was_acquired = False

    @notes_competitor
    async def __aenter__(self) -> Self:
        await self.acquire()
        self._held().is_block = True
        return self

    @notes_caller
    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self._release()
        except LockLostError:
            if kind is None:  # do not hide the block's own exception
                raise

    @property
    def is_held(self) -> bool:
        """Whether the lock is held as far as this client knows. Sends no request."""
        hold = self._hold
        return hold is not None and hold.claim.is_intact and self._callers.permit_use(hold.claim)

    @property
    def token(self) -> int:
        """A fencing token for other systems: each holder's is greater than the last one's."""
        return self._held().claim.created

    @notes_competitor
    async def acquire(self) -> None:
        """Wait for the lock, also through elections. A failed or cancelled call leaves no key.

        Raises:
            LockTimeoutError: `timeout_s` has passed.
            LockLostError: The lease ended during the wait.
            ConnectDeadlineError: No member could be reached to begin with.
        """
        deadline, turn = Deadline(self._timeout_s), self._turns.get()
        with self._callers.attempt():
            async with self._context.until_closed():
                try:
                    async with asyncio.timeout(deadline.left_s()):
                        await turn.acquire()
                except TimeoutError:
                    raise self._timeout_error() from None
                try:
                    self._hold = await self._queue(turn, deadline)
                except BaseException as error:
                    turn.release()
                    if isinstance(error, (SessionExpiredError, LeaseNotFoundError)):
                        raise LockLostError from error
                    raise
        self._was_acquired = True

    @notes_caller
    async def release(self) -> None:
        """Release the lock.

        Raises:
            LockLostError: The lock had been lost, so another may have held it meanwhile.
            RuntimeError: The lock was not acquired, or the hold is another thread's or task's.
        """
        if (hold := self._hold) is not None and hold.is_block:
            owner = hold.claim.caller
            if owner is not None and owner is not current_caller() and not owner.done():
                raise RuntimeError("the lock was not acquired by this thread or task")
        await self._release()

    @notes_caller
    async def wait_lost(self) -> None:
        """Wait until the lock is lost or released."""
        await self._held().claim.wait_lost()

    async def _queue(self, turn: asyncio.Lock, deadline: Deadline) -> _Hold:
        client = self._context.client
        lease = await client.transport.backoff().persist(
            "the start of a lock",
            lambda: AsyncLease(self._context, self._ttl_s),
            lambda error: deadline.passed or isinstance(error, ConnectDeadlineError),
        )
        claims = client.claims.of_lease(lease.id)
        claims.keep_alive, claims.revoke = lease._keep_alive, lease.revoke
        # Joining the queue gets the time of a request, even if the lock is tried only once.
        left_s, request_s = deadline.left_s(), client.transport.options.timeout_s
        join_s = None if left_s is None or request_s is None else max(left_s, request_s)
        limit, is_queued = asyncio.timeout(join_s), False

        def on_queued(_: Claim) -> None:
            nonlocal is_queued
            is_queued = True
            if (wait_s := deadline.left_s()) is not None:
                limit.reschedule(asyncio.get_running_loop().time() + wait_s)

        try:
            async with limit:
                return _Hold(
                    await claims.acquire(self._name, self._value, on_queued), lease.id, turn
                )
        except BaseException as error:
            lease._abandon()
            if not (isinstance(error, TimeoutError) and limit.expired()):
                raise
        raise (
            self._timeout_error()
            if is_queued
            else DeadlineExceededError(",".join(client.endpoints))
        )

    async def _release(self) -> None:
        hold = self._hold
        if not self._callers.permit_release(hold.claim if hold else None) or hold is None:
            raise RuntimeError("the lock was not acquired by this thread or task")
        self._hold = None
        try:
            await hold.claim.release()
        finally:
            hold.turn.release()
        if hold.claim.take_loss():
            raise LockLostError

    def _timeout_error(self) -> LockTimeoutError:
        name = self._context.codec.decode(self._name)
        return LockTimeoutError(f"{name!r} is still held after {self._timeout_s} s")

    def _held(self) -> _Hold:
        if (hold := self._hold) is None:
            raise LockLostError
        if not self._callers.permit_use(hold.claim):
            error = LockLostError()
            error.add_note("Another thread or task holds it, and this one has competed for it.")
            raise error
        return hold

    def _guard(self) -> Claim:
        """Return the claim that guards the caller's writes."""
        if not self._was_acquired:
            raise RuntimeError("the lock given as guard was not acquired")
        return self._held().claim

    def _abandon(self) -> None:
        """Release, in the background, a lock whose caller was interrupted as it got it."""
        hold, self._hold = self._hold, None
        if hold is not None:
            hold.turn.release()
            hold.claim.start_release()


class AsyncElection(AsyncLock):
    """Leadership of an election: a lock whose holder publishes a value."""

    @notes_caller
    async def proclaim(self, value: Data) -> None:
        """Publish a new value without another election.

        Raises:
            LockLostError: This candidate is not the leader.
        """
        hold = self._held()
        put = op_put(hold.claim.key, self._context.codec.encode(value), lease=hold.lease_id)
        await hold.claim.commit(self._context.client.kv, TxnRequest(success=[put]), DEFAULT)
