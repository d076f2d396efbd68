"""`AsyncLease`: a lease that is renewed in the background."""

import asyncio
from typing import Any

from kvorum.client import KeepAlive
from kvorum.client.calls.process import check_process
from kvorum.client.owned_lease import OwnedLease
from kvorum.facade.resource import Context, Resource, log, wait_at_most


class AsyncLease(Resource):
    """A lease that is renewed in the background, and revoked at the end of its block."""

    def __init__(self, context: Context[Any], ttl_s: int) -> None:
        super().__init__(context)
        self._ttl_s = checked_ttl(ttl_s)
        self._lease: OwnedLease | None = None
        self._keep_alive: KeepAlive | None = None

    @property
    def id(self) -> int:
        return self._started(self._keep_alive).lease_id

    @property
    def is_alive(self) -> bool:
        """Whether the lease is still being renewed. Sends no request."""
        if self._keep_alive is None:
            return False
        check_process(self._process, "lease")
        return self._keep_alive.is_alive

    async def remaining_ttl_s(self) -> int:
        """Ask the cluster for the remaining seconds: -1 if the lease has ended."""
        return (await self._context.client.leases.time_to_live(self.id)).TTL

    async def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Wait until the lease expires or is revoked. Return False if `timeout_s` passes first."""
        await wait_at_most(self._started(self._keep_alive).wait_done, timeout_s)
        return not self.is_alive

    async def revoke(self) -> None:
        """Revoke the lease and delete its keys. In an outage, that goes on in the background."""
        await self.__aexit__()

    async def _start(self) -> None:
        client = self._context.client
        self._lease = OwnedLease(client, self._ttl_s, lambda: client.transport.options.timeout_s)
        self._keep_alive = await self._lease.keep_alive()
        self._keep_alive.on_end.add(self._report_loss)

    def _stop(self) -> asyncio.Task[None] | None:
        if self._keep_alive is not None:
            self._keep_alive.on_end.discard(self._report_loss)
        return None if self._lease is None else self._lease.end()

    def _report_loss(self) -> None:
        cause = self._started(self._keep_alive).last_error
        log.warning("lease %x is no longer kept alive%s", self.id, f": {cause}" if cause else "")


def checked_ttl(ttl_s: int) -> int:
    if not isinstance(ttl_s, int) or ttl_s < 1:
        raise ValueError(f"ttl_s must be a positive integer, not {ttl_s!r}")
    return ttl_s
