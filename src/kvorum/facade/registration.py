"""`AsyncRegistration`: a key that returns after every loss.

The key is ours if it is on one of our leases. So revoking them deletes it only if it is still ours,
also if its put is in flight, and without a cluster it expires.

After a write that keeps our lease, such as `replace`, a loss brings back the new value. A restored
value is not adopted in this way: it has a lower mod revision than the one we know.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from kvorum.client import KeepAlive, compare_mod, op_get, op_put
from kvorum.client.background import spawn, stop
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.process import check_process
from kvorum.client.calls.retry import checked_timeout
from kvorum.client.errors import ClientClosedError
from kvorum.client.list_watch import Difference, ListWatch, detached
from kvorum.client.owned_lease import OwnedLease
from kvorum.errors import LeaseNotFoundError, SessionExpiredError, TransientError, WireError
from kvorum.facade.lease import checked_ttl
from kvorum.facade.recovery import Recovery
from kvorum.facade.resource import Context, Interrupts, Resource, keep_starting, log
from kvorum.facade.values import Data
from kvorum.proto.kv_pb2 import KeyValue

LOST_IDS_MAX: Final = 64
"""The lost leases that are remembered. A key on an older one is written once it has expired."""


class AsyncRegistration(Resource):
    """A key that returns after an outage, an alarm, a lost lease, a restore or its deletion.

    While another writer has the key, the registration waits for its deletion.
    """

    def __init__(
        self, context: Context[Any], key: Data, value: Data, ttl_s: int, timeout_s: Timeout
    ) -> None:
        super().__init__(context)
        self._client = context.client
        self._key, self._value = context.codec.key(key), context.codec.encode(value)
        self._ttl_s = checked_ttl(ttl_s)
        self._timeout_s = timeout_s if timeout_s is DEFAULT else checked_timeout(timeout_s)
        self._revision = 0
        """The mod revision at which the key had `_value`."""
        self._is_pending = False
        """Whether `update` has set a value that is not known to be written."""
        self._writing = asyncio.Lock()
        self._updates = Interrupts()
        self._leases: list[OwnedLease] = []
        """Those that are not revoked yet, the current one last."""
        self._keep_alive: KeepAlive | None = None
        self._lost_ids: deque[int] = deque(maxlen=LOST_IDS_MAX)
        self._has_key = False
        self._task: asyncio.Task[None] | None = None

    @property
    def is_registered(self) -> bool:
        """Whether the key is there and ours, as far as this client knows. Sends no request."""
        if (keep_alive := self._keep_alive) is None:
            return False
        check_process(self._process, "registration")
        return self._has_key and keep_alive.is_alive

    async def update(self, value: Data) -> bool:
        """Change the value, and return whether the key has it now.

        In an outage, or while another writer has the key, this returns False, and the value is
        written as soon as possible. A value that the cluster rejects raises, and changes nothing.
        """
        value = self._context.codec.encode(value)
        self._check_open()
        if (patience := self._client._patience).left_s > 0:  # the budget of `client.patience`
            async with patience.limit(), self._writing:
                self._check_open()
                return await self._update(value)
        self._value, self._is_pending = value, True
        self._updates.fire()
        return False

    async def close(self) -> None:
        """Delete the key if it is still ours. In an outage, that goes on in the background."""
        await self.__aexit__()

    def _check_open(self) -> None:
        if self._context.is_closed:
            raise ClientClosedError
        if self._has_ended:
            raise RuntimeError("this registration is closed")
        self._started(self._task)
        check_process(self._process, "registration")

    async def _update(self, value: bytes) -> bool:
        before = self._value, self._is_pending
        self._value, self._is_pending = value, True
        try:
            return await self._write()
        except TransientError, LeaseNotFoundError:
            return False
        except WireError:
            if self._value == value:
                self._value, self._is_pending = before
            raise
        finally:
            if self._is_pending:
                self._updates.fire()  # so that `_wait_lost` writes it

    async def _start(self) -> None:
        activity = f"the registration of {self._key!r}"
        await keep_starting(self._client, activity, self._overwrite, self._timeout_s)
        self._has_key = True
        self._task = spawn(self._run(), "kvorum-registration", self._fail)

    async def _overwrite(self, timeout_s: Callable[[], float | None]) -> None:
        """Make one attempt at the first write, with a new lease and over any value."""
        while self._leases:  # the put of an earlier attempt may still be in flight
            self._leases.pop().end()
        if self._has_ended:
            raise ClientClosedError
        put = op_put(self._key, self._value, lease=(await self._grant(timeout_s)).lease_id)
        # The read makes a user who could never watch the key fail now.
        txn = self._client.kv.txn().then(put, op_get(self._key, keys_only=True))
        self._revision = (await txn.commit(timeout_s=timeout_s())).header.revision

    def _stop(self) -> asyncio.Task[None]:
        self._has_key = False
        ends, task = [lease.end() for lease in self._leases], self._task
        self._leases.clear()
        if task is not None:
            task.cancel()

        async def finish() -> None:
            await asyncio.gather(*filter(None, [task]), *ends, return_exceptions=True)

        return self._client._cleanups.start(finish())

    def _fail(self, error: WireError) -> None:
        self._has_key = False
        if not isinstance(error, ClientClosedError):
            log.error("the registration of %r has stopped: %s", self._key, error)

    async def _run(self) -> None:
        recovery, problem = Recovery(f"{self._key!r} will be registered again"), ""
        while not self._has_ended:
            try:
                if problem:  # in every round but the first
                    await self._restore()
                with recovery.working():
                    await self._wait_lost()
                problem = "the key is gone"
            except ClientClosedError:
                raise
            except LeaseNotFoundError, SessionExpiredError:
                self._started(self._keep_alive).cancel()  # a renewal may not have noticed yet
                problem = "its lease has ended"
            except WireError as error:  # even a missing permission may be granted again
                problem = str(error)
            self._has_key = False
            await recovery.pause(problem)

    async def _grant(self, timeout_s: Callable[[], float | None]) -> KeepAlive:
        lease = OwnedLease(self._client, self._ttl_s, timeout_s)
        self._leases.append(lease)
        try:
            self._keep_alive = await lease.keep_alive()
        except WireError:  # it has ended itself
            self._leases = [other for other in self._leases if other is not lease]
            raise
        return self._keep_alive

    async def _restore(self) -> None:
        """Write the key if it is missing, or on a lease that is no longer renewed."""
        if (lost := self._started(self._keep_alive)).is_done:
            await self._grant(lambda: self._client.transport.options.timeout_s)
            self._lost_ids.append(lost.lease_id)
        async with self._writing:
            if await self._write():
                log.warning("%r is registered again", self._key)
        while len(self._leases) > 1:  # only now, so that watchers see no deletion
            self._leases.pop(0).end()

    async def _write(self) -> bool:
        """Give the key our value and lease, or return False if it is another writer's."""
        key, kv, lease_id = self._key, self._client.kv, self._started(self._keep_alive).lease_id
        while True:
            stored = next(iter((await kv.get(key)).kvs), KeyValue())
            self._client._patience.on_response()
            if stored.mod_revision and not self._is_ours(stored):
                return False
            self._follow(stored)
            revision, value = stored.mod_revision, self._value
            if self._is_pending or (stored.lease, stored.value) != (lease_id, value):
                # The comparison also keeps a delayed write from undoing a later one.
                txn = kv.txn().when(compare_mod(key, "=", revision))
                response = await txn.then(op_put(key, value, lease=lease_id)).commit()
                # An `update` that has stopped waiting for this write may have left a newer value.
                if not response.succeeded or value != self._value:
                    continue
                revision = response.header.revision
            self._revision, self._is_pending = revision, False
            return True

    def _is_ours(self, kv: KeyValue) -> bool:
        return kv.lease == self._started(self._keep_alive).lease_id or kv.lease in self._lost_ids

    def _follow(self, kv: KeyValue) -> None:
        """Adopt the value of a later write that has kept our lease."""
        if self._is_ours(kv) and kv.mod_revision > self._revision and not self._is_pending:
            self._value, self._revision = kv.value, kv.mod_revision

    def _follow_list(self, difference: Difference[KeyValue]) -> None:
        for _, _, kv in difference:
            if kv is not None:
                self._follow(kv)

    async def _wait_lost(self) -> None:
        """Wait until the key is missing or on a lost lease. Meanwhile write pending updates.

        Raises:
            SessionExpiredError: The lease has ended.
        """
        keep_alive = self._started(self._keep_alive)
        claims = self._client.claims.of_lease(keep_alive.lease_id)
        claims.keep_alive = keep_alive
        source = ListWatch(self._client, (self._key, b""), detached, self._follow_list)
        was_foreign = False
        try:
            async with claims.while_alive():
                await source.load(DEFAULT)
                while (kv := source.contents.get(self._key)) and kv.lease not in self._lost_ids:
                    self._has_key = kv.lease == keep_alive.lease_id
                    if not (self._has_key or was_foreign):
                        log.warning("%r is not registered: another writer has the key", self._key)
                    was_foreign = not self._has_key
                    if self._has_key and (self._is_pending or kv.mod_revision != self._revision):
                        async with self._writing:
                            await self._write()
                    async with self._updates.scope():  # `update` ends this wait
                        if (response := await source.receive()) is not None:
                            for event in response.events:
                                source.apply(event)
                                self._follow(event.kv)
        finally:
            await stop(source.stop())
