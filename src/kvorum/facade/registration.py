"""`AsyncRegistration`: a key that returns after every loss.

The key is ours if it is on one of our leases. So revoking them deletes it only if it is still ours,
also if its put is in flight, and without a cluster it expires.
"""

import asyncio
from collections import deque
from typing import Any, Final

from kvorum.client import KeepAlive, compare_create, compare_lease, op_get, op_put
from kvorum.client.background import spawn, stop
from kvorum.client.calls.call import DEFAULT
from kvorum.client.calls.process import check_process
from kvorum.client.errors import ClientClosedError
from kvorum.client.list_watch import ListWatch, detached
from kvorum.client.owned_lease import OwnedLease
from kvorum.errors import LeaseNotFoundError, SessionExpiredError, WireError
from kvorum.facade.lease import checked_ttl
from kvorum.facade.recovery import Recovery
from kvorum.facade.resource import Context, Resource, log
from kvorum.facade.values import Data

LOST_IDS_MAX: Final = 64
"""The lost leases that are remembered. A key on an older one is written once it has expired."""


class AsyncRegistration(Resource):
    """A key that returns after an outage, an alarm, a lost lease, a restore or its deletion.

    While another writer has the key, the registration waits for its deletion.
    """

    def __init__(self, context: Context[Any], key: Data, value: Data, ttl_s: int) -> None:
        super().__init__(context)
        self._client = context.client
        self._key, self._value = context.codec.encode(key), context.codec.encode(value)
        self._ttl_s = checked_ttl(ttl_s)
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

    async def close(self) -> None:
        """Delete the key if it is still ours. If no member is reachable, it expires instead."""
        await self.__aexit__()

    async def _start(self) -> None:
        put = op_put(self._key, self._value, lease=(await self._grant()).lease_id)
        # The read makes a user who could never watch the key fail now.
        await self._client.kv.txn().then(put, op_get(self._key, keys_only=True)).commit()
        self._has_key = True
        self._task = spawn(self._run(), "kvorum-registration", self._fail)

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
                if problem:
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

    async def _grant(self) -> KeepAlive:
        options = self._client.transport.options
        lease = OwnedLease(self._client, self._ttl_s, lambda: options.timeout_s)
        self._leases.append(lease)
        try:
            self._keep_alive = await lease.keep_alive()
        except WireError:  # it has ended itself
            self._leases = [other for other in self._leases if other is not lease]
            raise
        return self._keep_alive

    async def _restore(self) -> None:
        """Write the key if it is missing, or on a lease that is no longer renewed."""
        key, kv, keep_alive = self._key, self._client.kv, self._started(self._keep_alive)
        if keep_alive.is_done:
            lost_id, keep_alive = keep_alive.lease_id, await self._grant()
            self._lost_ids.append(lost_id)
        found = (await kv.get(key)).kvs
        if not found or found[0].lease in self._lost_ids:
            is_same = (
                compare_lease(key, "=", found[0].lease) if found else compare_create(key, "=", 0)
            )
            put = op_put(key, self._value, lease=keep_alive.lease_id)
            if (await kv.txn().when(is_same).then(put).commit()).succeeded:
                log.warning("%r is registered again", key)
        while len(self._leases) > 1:  # only now, so that watchers see no deletion
            self._leases.pop(0).end()

    async def _wait_lost(self) -> None:
        """Wait until the key must be restored.

        Raises:
            SessionExpiredError: The lease has ended.
        """
        keep_alive = self._started(self._keep_alive)
        claims = self._client.claims.of_lease(keep_alive.lease_id)
        claims.keep_alive = keep_alive
        source = ListWatch(self._client, (self._key, b""), detached, lambda _: None)
        was_foreign = False
        try:
            async with claims.while_alive():
                await source.load(DEFAULT)
                while (kv := source.contents.get(self._key)) and kv.lease not in self._lost_ids:
                    self._has_key = kv.lease == keep_alive.lease_id
                    if not (self._has_key or was_foreign):
                        log.warning("%r is not registered: another writer has the key", self._key)
                    was_foreign = not self._has_key
                    if (response := await source.receive()) is not None:
                        for event in response.events:
                            source.apply(event)
        finally:
            await stop(source.stop())
