"""`AsyncLease`: a lease that is renewed in the background."""

from __future__ import annotations

from typing import Any, Final

from kvorum.client import KeepAlive
from kvorum.client.lease import end_lease
from kvorum.facade.resource import Context, Resource, log

KEY_LEASES_MAX: Final = 16_384


class AsyncLease(Resource):
    """A lease that is renewed in the background, and revoked at the end of its block."""

    def __init__(self, context: Context[Any], ttl_s: int) -> None:
        super().__init__(context)
        self._ttl_s = checked_ttl(ttl_s)
        self._keep_alive: KeepAlive | None = None

    @property
    def id(self) -> int:
        return self._started(self._keep_alive).lease_id

    @property
    def is_alive(self) -> bool:
        """Whether the lease is still being renewed. Sends no request."""
        return self._keep_alive is not None and self._keep_alive.is_alive

    async def remaining_ttl_s(self) -> int:
        """Ask the cluster for the remaining seconds: -1 if the lease has ended."""
        return (await self._context.client.leases.time_to_live(self.id)).TTL

    async def wait_lost(self) -> None:
        """Wait until the lease has expired or was revoked."""
        await self._started(self._keep_alive).wait_done()

    async def revoke(self) -> None:
        """Revoke the lease and delete its keys. If no member is reachable, it expires instead."""
        await self.__aexit__()

    async def _start(self) -> None:
        leases = self._context.client.leases
        self._keep_alive = leases.keep_alive((await leases.grant(self._ttl_s)).ID)
        async with self._context.time_limit():
            await anext(self._keep_alive)  # only a renewal gives a reliable expiry time
        self._keep_alive.on_end.add(self._report_loss)

    async def _stop(self) -> None:
        if self._keep_alive is None:
            return
        self._keep_alive.on_end.discard(self._report_loss)
        self._keep_alive.cancel()
        await end_lease(self._context.client.transport, self.id, self._ttl_s)

    def _report_loss(self) -> None:
        cause = self._started(self._keep_alive).last_error
        log.warning("lease %x is no longer kept alive%s", self.id, f": {cause}" if cause else "")


class KeyLeases:
    """The leases granted for keys with `ttl_s`, to revoke each when its key is written again."""

    def __init__(self) -> None:
        self._ids: dict[int, int] = {}
        """By the hash of the key. A collision is harmless: a lease with keys is not revoked."""

    def swap(self, key: bytes, lease_id: int) -> int:
        """Record the key's lease, and return its previous one. 0 is none. Any thread may call."""
        previous = self._ids.pop(hash(key), 0)
        if lease_id:
            if len(self._ids) >= KEY_LEASES_MAX:
                self._ids.clear()
            self._ids[hash(key)] = lease_id
        return previous


def checked_ttl(ttl_s: int) -> int:
    if not isinstance(ttl_s, int) or ttl_s < 1:
        raise ValueError(f"ttl_s must be a positive integer, not {ttl_s!r}")
    return ttl_s
