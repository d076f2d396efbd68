"""`AsyncLock` and `AsyncElection`, compatible with `etcdctl lock` and `etcdctl elect`.

Each acquisition has a lease of its own, and so its own key in the queue. Revoking the lease undoes
an acquisition at any stage, even if its put is still in flight.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

from kvorum.client import Client, compare_create, op_put
from kvorum.client.background import stop
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.concurrency.queue import first_operation, key_of, wait_deleted, wait_for_turn
from kvorum.client.errors import LockLostError
from kvorum.errors import KvorumError, UnavailableError
from kvorum.facade.lease import AsyncLease, checked_ttl
from kvorum.facade.resource import Context
from kvorum.facade.values import Data
from kvorum.proto.rpc_pb2 import RequestOp, ResponseHeader, TxnRequest, TxnResponse


class LockTimeoutError(KvorumError, TimeoutError):
    """The lock was still held by another when `timeout_s` had passed."""


@dataclass(slots=True)
class _Hold:
    lease: AsyncLease
    key: bytes
    created: int
    is_lost: bool = False


class AsyncLock:
    """A distributed lock. It is not reentrant, and threads or tasks may share the object."""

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
        # Without this, a holder that has lost the lock would be guarded by its successor's key.
        self._local = asyncio.Lock()
        self._hold: _Hold | None = None
        self._was_acquired = False

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self.release()
        except LockLostError:
            if kind is None:  # do not hide the block's own exception
                raise

    @property
    def is_held(self) -> bool:
        """Whether the lock is held as far as this client knows. Sends no request."""
        hold = self._hold
        return hold is not None and not hold.is_lost and hold.lease.is_alive

    @property
    def token(self) -> int:
        """A fencing token for other systems: each holder's is greater than the last one's."""
        return self._held().created

    async def acquire(self) -> None:
        """Wait for the lock. A failed or cancelled call leaves no key behind.

        Raises:
            LockTimeoutError: `timeout_s` has passed.
            LockLostError: The lease ended during the wait.
        """
        deadline = Deadline(self._timeout_s)
        await self._before(deadline, self._local.acquire())
        lease = AsyncLease(self._context, self._ttl_s)
        try:
            self._hold = await self._queue(await lease, deadline)
        except BaseException:
            self._local.release()
            await lease.revoke()
            raise
        self._was_acquired = True

    async def release(self) -> None:
        """Release the lock.

        Raises:
            LockLostError: The lock had been lost, so another may have held it meanwhile.
            RuntimeError: The lock was not acquired.
        """
        hold, self._hold = self._hold, None
        if hold is None:
            raise RuntimeError("the lock was not acquired")
        try:
            was_held = hold.lease.is_alive and not hold.is_lost
            with suppress(UnavailableError):  # then the lease's deadline is all that is known
                was_held = was_held and bool(await self._confirm(hold))
        finally:
            self._local.release()
            await hold.lease.revoke()
        if not was_held:
            raise LockLostError

    async def wait_lost(self) -> None:
        """Wait until the lock is lost or released."""
        hold = self._held()

        async def wait() -> None:
            while header := await self._confirm(hold):
                await wait_deleted(self._context.client, hold.key, header)

        await self._while_alive(hold.lease, wait)

    async def _queue(self, lease: AsyncLease, deadline: Deadline) -> _Hold:
        client, key = self._context.client, key_of(self._name, lease.id)
        put = op_put(key, self._value, lease=lease.id)
        response = await client.kv.txn().then(put, first_operation(self._name)).commit()
        hold = _Hold(lease, key, response.header.revision)

        async def wait() -> None:
            await wait_for_turn(client, self._name, hold.created)
            await self._confirm(hold)

        if response.responses[1].response_range.kvs[0].key != key:
            await self._before(deadline, self._while_alive(lease, wait))
        if hold.is_lost or not lease.is_alive:
            raise LockLostError
        return hold

    async def _before(self, deadline: Deadline, work: Awaitable[object]) -> None:
        try:
            async with asyncio.timeout(deadline.left_s()):
                await work
        except TimeoutError:
            name = self._context.codec.decode(self._name)
            raise LockTimeoutError(f"{name!r} is still held after {self._timeout_s} s") from None

    async def _while_alive(self, lease: AsyncLease, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work`, again after each outage, until it is done or the lease has ended."""

        async def persist() -> None:
            backoff = self._context.client.transport.backoff()
            while True:
                with suppress(UnavailableError):
                    return await work()
                await asyncio.sleep(backoff.next_delay_s())

        tasks = asyncio.create_task(persist()), asyncio.create_task(lease.wait_lost())
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await stop(*tasks)
        for task in done:
            task.result()

    async def _confirm(self, hold: _Hold) -> ResponseHeader | None:
        """Read the key, and return the response's header if it is intact."""
        response = await self._context.client.kv.get(hold.key)
        if not response.kvs or response.kvs[0].create_revision != hold.created:
            hold.is_lost = True
        return None if hold.is_lost else response.header

    def _held(self) -> _Hold:
        if (hold := self._hold) is None:
            raise LockLostError
        return hold

    async def _commit(self, client: Client, request: TxnRequest, timeout_s: Timeout) -> TxnResponse:
        """Commit a transaction only if the lock is held at that revision."""
        if not self._was_acquired:
            raise RuntimeError("the lock given as guard was not acquired")
        hold = self._held()
        txn = client.kv.txn().when(compare_create(hold.key, "=", hold.created))
        response = await txn.then(RequestOp(request_txn=request)).commit(timeout_s=timeout_s)
        if not response.succeeded:
            hold.is_lost = True
            raise LockLostError
        inner = response.responses[0].response_txn
        inner.header.CopyFrom(response.header)
        return inner

    def _abandon(self) -> None:
        """Release, in the background, a lock whose caller was interrupted as it got it."""
        hold, self._hold = self._hold, None
        if hold is not None:
            self._local.release()
            hold.lease._abandon()


class AsyncElection(AsyncLock):
    """Leadership of an election: a lock whose holder publishes a value."""

    async def proclaim(self, value: Data) -> None:
        """Publish a new value without another election.

        Raises:
            LockLostError: This candidate is not the leader.
        """
        hold = self._held()
        put = op_put(hold.key, self._context.codec.encode(value), lease=hold.lease.id)
        await self._commit(self._context.client, TxnRequest(success=[put]), DEFAULT)
