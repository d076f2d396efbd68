"""The Lease API: grant, revoke, time to live and keep-alive."""

import asyncio
import logging
from collections import deque
from functools import partial
from itertools import count
from time import monotonic
from typing import Final

from kvorum.client.background import PerLoop, race, stop
from kvorum.client.calls.call import DEFAULT, Service, Timeout
from kvorum.client.calls.classify import is_transient
from kvorum.client.calls.methods import (
    LEASE_GRANT,
    LEASE_GRANT_ANY,
    LEASE_LEASES,
    LEASE_REVOKE,
    LEASE_TIME_TO_LIVE,
)
from kvorum.client.calls.retry import Deadline, Retry, checked_timeout, exponential_delays
from kvorum.client.calls.transport import FirstAttempt, Transport
from kvorum.client.errors import (
    DeadlineExceededError,
    is_refusal,
)
from kvorum.client.keepalive import KeepAlive, KnownTtls, LeaseRenewer, renew_once
from kvorum.errors import LeaseNotFoundError, TransientError, WireError
from kvorum.proto.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)

REVOKE_TIMEOUT_S: Final = 5.0

_log = logging.getLogger("kvorum.client")


class Leases(Service):
    """Lease operations, available as `Client.leases`."""

    __slots__ = ("_known_ttls", "_renewers", "_revokers")

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._known_ttls = KnownTtls()
        self._renewers = PerLoop(partial(LeaseRenewer, transport, self._known_ttls))
        self._revokers = PerLoop(partial(LeaseRevoker, transport))

    async def close(self) -> None:
        await self._revokers.get().close()
        await self._renewers.get().close()

    async def grant(
        self, ttl_s: int, *, lease_id: int = 0, timeout_s: Timeout = DEFAULT
    ) -> LeaseGrantResponse:
        """Grant a lease that expires `ttl_s` seconds after its last renewal.

        The server may raise the TTL (see `TTL` in the response). It chooses the ID if `lease_id` is
        0.

        Raises:
            LeaseExistsError: `lease_id` is already in use.
            LeaseTtlTooLargeError: `ttl_s` is too large.
        """
        request = LeaseGrantRequest(TTL=ttl_s, ID=lease_id)
        sent_s = monotonic()
        response = await self._call(
            LEASE_GRANT if lease_id else LEASE_GRANT_ANY, request, timeout_s
        )
        self._known_ttls.record(response.ID, response.TTL, sent_s)
        return response

    async def revoke(self, lease_id: int, *, timeout_s: Timeout = DEFAULT) -> LeaseRevokeResponse:
        """Revoke a lease and delete its keys.

        Raises:
            LeaseNotFoundError: The lease does not exist, possibly because of an earlier attempt
                whose response was lost.
        """
        return await self._call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id), timeout_s)

    async def time_to_live(
        self, lease_id: int, *, keys: bool = False, timeout_s: Timeout = DEFAULT
    ) -> LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL (-1 if it does not exist) and, with `keys`, its keys."""
        request = LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        return await self._call(LEASE_TIME_TO_LIVE, request, timeout_s)

    async def list(self, *, timeout_s: Timeout = DEFAULT) -> LeaseLeasesResponse:
        """Return all leases, in order of expiry."""
        return await self._call(LEASE_LEASES, LeaseLeasesRequest(), timeout_s)

    def keep_alive(self, lease_id: int) -> KeepAlive:
        """Renew a lease in the background until the returned `KeepAlive` is cancelled."""
        return self._renewers.get().add(lease_id)

    async def keep_alive_once(
        self, lease_id: int, *, timeout_s: Timeout = DEFAULT
    ) -> LeaseKeepAliveResponse:
        """Renew a lease once, resetting its TTL.

        Raises:
            LeaseNotFoundError: The lease does not exist.
        """
        if timeout_s is DEFAULT:
            timeout_s = self._transport.options.timeout_s
        limit = asyncio.timeout(checked_timeout(timeout_s))
        retry = self._transport.retry(self._transport.ring, Deadline(timeout_s), is_read=True)
        try:
            async with limit:
                response = await self._renew(
                    lease_id, retry, self._transport.options.read_attempt_s
                )
        except TimeoutError:
            if not limit.expired():
                raise
            raise DeadlineExceededError(self._transport.ring.current.text) from None
        if response.TTL <= 0:
            raise LeaseNotFoundError
        return response

    async def _renew(
        self, lease_id: int, retry: Retry, patience_s: float
    ) -> LeaseKeepAliveResponse:
        transport, ring = self._transport, self._transport.ring
        while True:
            endpoint = ring.current
            attempt = asyncio.create_task(renew_once(transport, lease_id))
            try:
                await asyncio.wait([attempt], timeout=patience_s if len(ring) > 1 else None)
                if not attempt.done():
                    ring.failed(endpoint)
                    return await race(attempt, self._renew(lease_id, retry, 2 * patience_s))
            finally:
                await stop(attempt)
            if not isinstance(error := attempt.exception(), WireError):
                return attempt.result()
            if len(ring) == 1 and is_refusal(error) and not transport.renews_token(error):
                raise error  # like Go's client: the member has already waited for a leader
            if (raised := await retry.after(endpoint, error)) is not None:
                raise raised


class LeaseRevoker:
    """Revokes the leases that a client has given up, on one event loop.

    Expiry is no substitute: after an outage, the next leader gives each lease a whole TTL again.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._overdue: deque[int] = deque()
        self._task: asyncio.Task[None] | None = None

    async def close(self) -> None:
        await stop(self._task)

    async def revoke(self, lease_id: int, ttl_s: int) -> None:
        """Revoke a lease through any member that can. In an outage, go on in the background."""
        transport = self._transport
        ring, options, backoff = transport.ring, transport.options, transport.backoff()
        round_s = len(ring) * max(options.dial_timeout_s, options.read_attempt_s)
        deadline = Deadline(min(ttl_s, max(REVOKE_TIMEOUT_S, round_s)))
        endpoints, request, rejections_count = ring.endpoints, LeaseRevokeRequest(ID=lease_id), 0
        for index in count(endpoints.index(transport.next_endpoint(ring))):
            first, left_s = FirstAttempt(endpoints[index % len(endpoints)]), deadline.left_s()
            try:
                await transport.unary(LEASE_REVOKE, request, timeout_s=left_s, first=first)
            except WireError as error:
                if isinstance(error, LeaseNotFoundError) or transport.closed:
                    return
                rejections_count += not is_transient(error)
                if rejections_count < len(endpoints) and not deadline.passed:
                    await asyncio.sleep(backoff.next_delay_s())
                    continue
                self._defer(lease_id, error)
            return

    def _defer(self, lease_id: int, error: WireError) -> None:
        if not isinstance(error, TransientError):
            _log.warning("lease %x was not revoked, and will expire: %r", lease_id, error)
            return
        _log.warning("lease %x will be revoked when the cluster is back: %r", lease_id, error)
        self._overdue.append(lease_id)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="kvorum-revocations")

    async def _run(self) -> None:
        """Send one request at a time, so that many leases cost no more in an outage than one."""
        options, overdue = self._transport.options, self._overdue
        delays = exponential_delays(options.retry_delay_s, options.retry_delay_s_max)
        while overdue and not self._transport.closed:
            request = LeaseRevokeRequest(ID=overdue.popleft())
            try:
                await self._transport.unary(LEASE_REVOKE, request, timeout_s=options.read_attempt_s)
            except TransientError:
                overdue.append(request.ID)
                await asyncio.sleep(next(delays))
            except LeaseNotFoundError:
                pass
            except WireError as error:
                self._defer(request.ID, error)
