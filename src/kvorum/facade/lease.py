"""`AsyncLease`: a lease that is renewed in the background."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from time import monotonic
from typing import Any

from kvorum.client import KeepAlive
from kvorum.client.concurrency.session import REVOKE_TIMEOUT_S
from kvorum.errors import LeaseNotFoundError, UnavailableError, WireError
from kvorum.facade.resource import Context, Resource, log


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
        # `is_done` may change the keep-alive, so other threads must not reach that case.
        keep_alive = self._keep_alive
        return keep_alive is not None and monotonic() < keep_alive.ends_s and not keep_alive.is_done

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

    async def _stop(self) -> None:
        if self._keep_alive is None:
            return
        self._keep_alive.cancel()
        client = self._context.client
        backoff = client.transport.backoff()
        try:
            async with asyncio.timeout(min(self._ttl_s, REVOKE_TIMEOUT_S)):
                while True:
                    with suppress(UnavailableError):
                        await client.leases.revoke(self.id)
                        return
                    await asyncio.sleep(backoff.next_delay_s())
        except LeaseNotFoundError:
            pass
        except (WireError, TimeoutError) as error:
            log.warning("lease %x was not revoked, and will expire: %r", self.id, error)


def checked_ttl(ttl_s: int) -> int:
    if not isinstance(ttl_s, int) or ttl_s < 1:
        raise ValueError(f"ttl_s must be a positive integer, not {ttl_s!r}")
    return ttl_s
