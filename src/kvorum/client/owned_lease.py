"""The lease of a session, a lock or `Etcd.lease`, from its grant to its revocation."""

import asyncio
from collections.abc import Callable

from kvorum.client.background import result_of, stop
from kvorum.client.errors import ClientClosedError, DeadlineExceededError
lazy from kvorum.client.client import Client
lazy from kvorum.client.keepalive import KeepAlive
lazy from kvorum.proto.rpc_pb2 import LeaseGrantResponse


class OwnedLease:
    """A lease that this client grants, renews and revokes. Creating it sends the grant.

    The grant runs in a task of its own. If the caller is cancelled meanwhile, the response still
    tells us which lease to revoke. `timeout_s` returns the timeout of the next request.
    """

    def __init__(self, client: Client, ttl_s: int, timeout_s: Callable[[], float | None]) -> None:
        self._client, self._ttl_s, self._timeout_s = client, ttl_s, timeout_s
        grant = client.leases.grant(ttl_s, timeout_s=timeout_s())
        self._grant: asyncio.Task[LeaseGrantResponse] = asyncio.create_task(grant)
        self._keep_alive: KeepAlive | None = None
        self._end: asyncio.Task[None] | None = None

    async def keep_alive(self) -> KeepAlive:
        """Wait until the lease is granted and renewed. A failed or cancelled call ends it."""
        try:
            lease_id = (await result_of(self._grant)).ID
            if self._end is not None:
                raise ClientClosedError
            self._keep_alive = self._client.leases.keep_alive(lease_id)
            try:
                # The grant may have been slow. Only a renewal gives a reliable expiry time.
                async with asyncio.timeout(self._timeout_s()):
                    await anext(self._keep_alive)
            except TimeoutError:
                raise DeadlineExceededError(",".join(self._client.endpoints)) from None
        except BaseException:
            self.end()
            raise
        self._client._patience.reset()  # a program that takes a new lease is not exiting
        return self._keep_alive

    def end(self) -> asyncio.Task[None]:
        """Stop the renewals now, and revoke the lease.

        The returned task ends with the revocation, or with the budget of `client.patience`.
        """
        if self._keep_alive is not None:
            self._keep_alive.cancel()
        if self._end is None:
            cleanups = self._client._cleanups
            self._end = cleanups.start(self._wait_for(cleanups.start(self._revoke())))
        return self._end

    async def _wait_for(self, revocation: asyncio.Task[None]) -> None:
        async with self._client._patience.limit():  # ends only the wait, once the budget is spent
            await result_of(revocation)

    async def _revoke(self) -> None:
        grant, transport = self._grant, self._client.transport
        if not grant.done():  # if it stays silent, a lease without keys is left to expire
            await asyncio.wait([grant], timeout=transport.options.read_attempt_s)
            await stop(grant)
        if not grant.cancelled() and grant.exception() is None:
            await self._client.leases._revokers.get().revoke(grant.result().ID, self._ttl_s)
