"""Locks, elections and their holds, compatible with `etcdctl lock` and `etcdctl elect`.

Each acquisition has a lease of its own, and so its own key in the queue. Revoking the lease undoes
an acquisition at any stage, even if its put is still in flight.
"""

from __future__ import annotations

import asyncio
from typing import Any, Self
from weakref import WeakSet

from kvorum.client import op_put
from kvorum.client.background import PerLoop
from kvorum.client.calls.call import DEFAULT
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.concurrency.callers import (
    Caller,
    competing,
    current_caller,
    has_lost_to,
    notes_caller,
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


class AsyncHold:
    """One acquisition of a lock or an election. The end of its block releases it.

    Pass it as the `guard` of writes. Any thread or task may use and release it.
    """

    def __init__(self, context: Context[Any], claim: Claim, turn: asyncio.Lock) -> None:
        self._context, self._claim, self._turn = context, claim, turn

    async def __aenter__(self) -> Self:
        if self._claim.is_releasing:
            raise RuntimeError("this hold was released: acquire the lock again")
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self.release()
        except LockLostError:
            if kind is None:  # do not hide the block's own exception
                raise

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, as far as this client knows. Sends no request."""
        return self._claim.is_intact and not self._claim.is_releasing

    @property
    def token(self) -> int:
        """A fencing token: a number that is greater for each later hold of this lock.

        Send it with requests to another system, which can then reject those of an earlier holder
        that has lost the lock without noticing.
        """
        return self._claim.created

    async def release(self) -> None:
        """Release the hold, also if it is lost. A second call does nothing.

        Raises:
            LockLostError: It had been lost, so another may have held the lock meanwhile.
        """
        if self._claim.is_releasing:
            return
        try:
            await self._claim.release()
        finally:
            self._turn.release()
        if self._claim.take_loss():
            raise LockLostError

    async def wait_lost(self) -> None:
        """Wait until the hold is lost or released."""
        await self._claim.wait_lost()

    async def proclaim(self, value: Data) -> None:
        """Publish a new value as the leader, without another election.

        Raises:
            LockLostError: The hold is lost or released.
        """
        put = op_put(self._claim.key, self._context.codec.encode(value))
        put.request_put.ignore_lease = True
        await self._claim.commit(self._context.client.kv, TxnRequest(success=[put]), DEFAULT)


class AsyncLock:
    """A distributed lock. It is not reentrant, and threads or tasks may share the object.

    `acquire()` returns a hold, which stands for that one acquisition. For convenience, `release`,
    `token`, `is_held`, `wait_lost` and `guard=lock` act on the lock's current hold, whichever
    thread or task has acquired it.

    Two callers are kept from using another's hold that way: one whose `acquire()` failed during
    that hold, and one that is still in its `with` block after its own hold was released. For them
    `is_held` is False and the others raise. Otherwise a `finally: lock.release()` after a timeout
    would end the holder's critical section.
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
        # Callers that share this object take turns before they queue in etcd, so the object has one
        # hold at a time. Otherwise, if a hold were lost and another caller acquired the lock, the
        # first caller's `guard=lock` would pass on the strength of the second one's key.
        self._turns = PerLoop(asyncio.Lock)
        self._last: AsyncHold | None = None
        self._in_block: WeakSet[Caller] = WeakSet()
        """The callers that are inside a `with` block of this lock.

        If such a caller's hold is released early and another acquires the lock, the end of the
        block must not release the new hold. So each new hold counts these callers among its losers.
        """

    @notes_caller
    async def __aenter__(self) -> Self:
        await self._acquire(is_block=True)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._in_block.discard(current_caller())
        hold = self._held(RuntimeError)
        self._in_block.discard(hold._claim.caller)  # another thread or task may end its block
        await hold.__aexit__(kind)

    @notes_caller
    async def acquire(self) -> AsyncHold:
        """Wait for the lock, also through elections. A failed or cancelled call leaves no key.

        Raises:
            LockTimeoutError: `timeout_s` has passed.
            LockLostError: The lease ended during the wait.
            ConnectDeadlineError: No member could be reached to begin with.
        """
        return await self._acquire()

    @property
    def is_held(self) -> bool:
        """Whether the lock is held as far as this client knows. Sends no request."""
        claim = self._current()
        return claim is not None and claim.is_intact and not has_lost_to(claim)

    @property
    def token(self) -> int:
        """The fencing token of the current hold."""
        return self._held().token

    async def release(self) -> None:
        """Release the current hold.

        Raises:
            LockLostError: The lock had been lost, so another may have held it meanwhile.
            RuntimeError: The lock was not acquired.
        """
        await self._held(RuntimeError).release()

    async def wait_lost(self) -> None:
        """Wait until the current hold is lost or released."""
        await self._held().wait_lost()

    async def _acquire(self, *, is_block: bool = False) -> AsyncHold:
        deadline, turn = Deadline(self._timeout_s), self._turns.get()
        with competing(self._current):
            async with self._context.until_closed():
                try:
                    async with asyncio.timeout(deadline.left_s()):
                        await turn.acquire()
                except TimeoutError:
                    raise self._timeout_error() from None
                try:
                    self._last = AsyncHold(self._context, await self._queue(deadline), turn)
                except BaseException as error:
                    turn.release()
                    if isinstance(error, (SessionExpiredError, LeaseNotFoundError)):
                        raise LockLostError from error
                    raise
        self._last._claim.losers.update(self._in_block)
        if is_block:
            self._in_block.add(self._last._claim.caller)
        return self._last

    async def _queue(self, deadline: Deadline) -> Claim:
        client = self._context.client
        lease = await client.transport.backoff().persist(
            "the start of a lock",
            lambda: AsyncLease(self._context, self._ttl_s),
            lambda error: deadline.passed or isinstance(error, ConnectDeadlineError),
        )
        claims = client.claims.of_lease(lease.id)
        claims.keep_alive, claims.revoke = lease._keep_alive, lease.revoke
        # The wait has two phases. Putting the key gets at least the timeout of a request, or
        # `timeout_s=0` could never acquire even a free lock. Once the key is queued, `on_queued`
        # moves the limit to the caller's own deadline.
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
                return await claims.acquire(self._name, self._value, on_queued)
        except BaseException as error:
            lease._abandon()
            if not (isinstance(error, TimeoutError) and limit.expired()):
                raise
        if is_queued:
            raise self._timeout_error()
        raise DeadlineExceededError(",".join(client.endpoints))

    def _timeout_error(self) -> LockTimeoutError:
        name = self._context.codec.decode(self._name)
        return LockTimeoutError(f"{name!r} is still held after {self._timeout_s} s")

    def _current(self) -> Claim | None:
        hold = self._last
        return None if hold is None or hold._claim.is_releasing else hold._claim

    def _held(self, kind: type[Exception] = LockLostError) -> AsyncHold:
        """Return the current hold, or raise `kind` if the caller has none to use."""
        hold = self._last
        if hold is not None and not hold._claim.is_releasing and not has_lost_to(hold._claim):
            return hold
        raise kind(
            "the lock was not acquired, is released, or has a holder that this caller lost to"
        )

    def _abandon(self) -> None:
        """Release, in the background, a lock whose caller was interrupted as it got it."""
        if (hold := self._last) is not None and not hold._claim.is_releasing:
            self._in_block.discard(hold._claim.caller)
            hold._claim.start_release()
            hold._turn.release()


class AsyncElection(AsyncLock):
    """A candidacy in an election, which is a lock whose holder publishes a value."""

    @notes_caller
    async def campaign(self) -> AsyncHold:
        """Wait until this candidate is the leader. The same as `acquire`."""
        return await self._acquire()

    async def proclaim(self, value: Data) -> None:
        """Publish a new value with the current hold, or raise `LockLostError`."""
        await self._held().proclaim(value)


def claim_of(guard: AsyncHold | AsyncLock) -> Claim:
    """Return the claim whose key guards a write."""
    if isinstance(guard, AsyncHold):
        return guard._claim
    if not isinstance(guard, AsyncLock):
        raise TypeError(f"guard must be a hold or a lock, not {type(guard).__name__}")
    if guard._last is None:
        raise RuntimeError("the lock given as guard was not acquired")
    return guard._held()._claim
