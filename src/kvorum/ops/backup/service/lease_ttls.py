"""Fetches the TTL of each lease attached to a captured put: a watch does not report leases."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from itertools import islice
from typing import Final

from kvorum.client import Client
from kvorum.datadir.incremental import GRANT_KIND, encode
from kvorum.errors import WireError
from kvorum.lease.lease import Lease
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.tasks import RetryDelay
from kvorum.storage.buckets import lease_key

CONCURRENT_MAX: Final = 64
CACHED_MAX: Final = 200_000
TTL_TIMEOUT_S: Final = 5.0
"""How long a segment waits for the next TTL. If the cluster is lost, its keys matter more."""


class LeaseTtls:
    """Fetches a TTL as soon as a lease is seen, because the lease may be revoked soon."""

    def __init__(self, client: Client, metrics: ServiceMetrics) -> None:
        self._client, self._metrics = client, metrics
        self._ttls: dict[int, int] = {}
        self._current: set[int] = set()
        """Leases requested since the last delete."""
        self._wanted: dict[int, None] = {}
        self._late: set[int] = set()
        """Leases that a segment was stored without; a later segment records them."""
        self._has_work = asyncio.Event()
        self._progress = asyncio.Event()

    def want(self, lease_id: int) -> None:
        if lease_id not in self._current:
            self._current.add(lease_id)
            self._wanted[lease_id] = None
            self._has_work.set()

    def note_delete(self) -> None:
        """Invalidate the cache: after a revoke, the ID can be granted again with another TTL."""
        self._current.clear()

    async def run(self) -> None:
        """Fetch until cancelled."""
        backoff = RetryDelay(TTL_TIMEOUT_S / 4)
        while True:
            await self._has_work.wait()
            batch = list(islice(self._wanted, CONCURRENT_MAX))
            results = await asyncio.gather(*map(self._fetch, batch), return_exceptions=True)
            error = next((outcome for outcome in results if outcome is not None), None)
            if isinstance(error, WireError):
                self._metrics.failed("leases", f"cannot fetch a lease TTL: {error}; retrying")
                await backoff.wait()
            elif error is not None:
                raise error
            else:
                self._metrics.succeeded("leases")
                backoff.reset()
            if not self._wanted:
                self._has_work.clear()

    async def _fetch(self, lease_id: int) -> None:
        granted_s = (await self._client.leases.time_to_live(lease_id)).grantedTTL
        if granted_s > 0:  # otherwise it has already expired
            self._ttls[lease_id] = granted_s
        del self._wanted[lease_id]
        self._progress.set()

    async def records(self, lease_ids: Collection[int]) -> bytes:
        """Return the grant records of the leases that a segment refers to."""
        missing = list(lease_ids)
        with suppress(TimeoutError):
            while missing := [lease_id for lease_id in missing if lease_id in self._wanted]:
                self._progress.clear()
                async with asyncio.timeout(TTL_TIMEOUT_S):
                    await self._progress.wait()
        named = self._late.union(lease_ids)
        self._late = {id_ for id_ in named if id_ in self._wanted}
        known = [Lease(id_, self._ttls[id_]) for id_ in named if id_ in self._ttls]
        if len(self._ttls) > CACHED_MAX:
            self._ttls = dict(islice(self._ttls.items(), len(self._ttls) - CACHED_MAX // 2, None))
        if len(self._current) > CACHED_MAX // 4:
            self._current.clear()
        return b"".join(encode(GRANT_KIND, lease_key(lease.id), lease.encode()) for lease in known)
