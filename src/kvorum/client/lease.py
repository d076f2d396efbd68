"""The Lease API: grant, revoke, time to live and keep-alive."""

import asyncio
import logging
from collections import deque
from contextlib import suppress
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
from kvorum.client.patience import Patience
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
FIRST_SLOTS: Final = 4
"""The revocations that run at once before any has succeeded. Each success adds a slot.

In an outage, the retries of hundreds would keep the event loop from meeting any deadline.
"""
REPEAT_AFTER_S: Final = 0.25
"""The silence after which a client that is being closed sends a revocation again."""
REPEAT_TIMEOUT_S: Final = 0.6
"""The timeout of that request, in which every endpoint gets a turn."""
_NO_QUORUM: Final = "lease %x was not revoked, and will expire: no quorum has responded in time"

_log = logging.getLogger("kvorum.client")


class Leases(Service):
    """Lease operations, available as `Client.leases`."""

    __slots__ = ("_known_ttls", "_patience", "_renewers", "_revokers")

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._patience = Patience(transport.options.timeout_s)
        self._known_ttls = KnownTtls()
        self._renewers = PerLoop(partial(LeaseRenewer, transport, self._known_ttls))
        self._revokers = PerLoop(partial(LeaseRevoker, transport, self._patience))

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
        """Renew with retries. After `patience_s` of silence, also try the next endpoint."""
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

    def __init__(self, transport: Transport, patience: Patience) -> None:
        self._transport, self._patience = transport, patience
        self._closes_at_s: float | None = None  # None until the client's close begins
        self._is_closing = asyncio.Event()
        self._revoked_at_s = 0.0
        self._slots = asyncio.Semaphore(FIRST_SLOTS)
        self._calls_count = 0
        self._overdue: deque[int] = deque()  # the leases that `_run` retries in the background
        self._task: asyncio.Task[None] | None = None

    async def close(self) -> None:
        try:
            if self._task is not None and self._closes_at_s is not None:
                left_s = self._closes_at_s - asyncio.get_running_loop().time()
                await asyncio.wait([self._task], timeout=left_s)
        finally:
            await stop(self._task)

    def hurry(self, timeout_s: float) -> None:
        """Give all revocations, also overdue and later ones, the deadline of the client's close."""
        if self._closes_at_s is None:
            self._closes_at_s = asyncio.get_running_loop().time() + timeout_s
            self._is_closing.set()

    async def revoke(self, lease_id: int, ttl_s: int) -> None:
        """Revoke a lease through any member that can. In an outage, go on in the background."""
        self._calls_count += 1
        try:
            async with self._slots:
                await self._revoke(lease_id, ttl_s)
        finally:
            self._calls_count -= 1
            if not self._calls_count:  # take back the added slots
                self._slots = asyncio.Semaphore(FIRST_SLOTS)

    async def _revoke(self, lease_id: int, ttl_s: int) -> None:
        if self._closes_at_s is not None and asyncio.get_running_loop().time() >= self._closes_at_s:
            _log.warning(_NO_QUORUM, lease_id)
            return
        ways = self._try_each_member(lease_id, ttl_s), self._repeat_while_closing(lease_id)
        tasks = [asyncio.create_task(way, name="kvorum-revocation") for way in ways]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            done.pop().result()
        finally:
            await stop(*tasks)

    async def _send(
        self, lease_id: int, timeout_s: float | None, first: FirstAttempt | None = None
    ) -> None:
        request = LeaseRevokeRequest(ID=lease_id)
        with suppress(LeaseNotFoundError):
            await self._transport.unary(LEASE_REVOKE, request, timeout_s=timeout_s, first=first)
        self._revoked_at_s = monotonic()
        self._patience.on_response()  # restarts the time budget of `client.patience`
        if self._calls_count:
            self._slots.release()  # without an acquire, which adds a slot: see `FIRST_SLOTS`

    async def _repeat_while_closing(self, lease_id: int) -> None:
        """Repeat the request: one that reaches a hung member or leader gets no response in time."""
        await self._is_closing.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._closes_at_s):
                while True:
                    await asyncio.sleep(REPEAT_AFTER_S)
                    if monotonic() >= self._revoked_at_s + REPEAT_AFTER_S:  # not merely busy
                        with suppress(WireError):
                            await self._send(lease_id, REPEAT_TIMEOUT_S)
                            return
        _log.warning(_NO_QUORUM, lease_id)

    async def _try_each_member(self, lease_id: int, ttl_s: int) -> None:
        """Try the endpoints in turn. Defer the lease if all reject it, or the time is up."""
        transport = self._transport
        ring, options, backoff = transport.ring, transport.options, transport.backoff()
        round_s = len(ring) * max(options.dial_timeout_s, options.read_attempt_s)
        deadline = Deadline(min(ttl_s, max(REVOKE_TIMEOUT_S, round_s)))
        endpoints, rejections_count = ring.endpoints, 0
        for index in count(endpoints.index(transport.next_endpoint(ring))):
            first, left_s = FirstAttempt(endpoints[index % len(endpoints)]), deadline.left_s()
            try:
                await self._send(lease_id, left_s, first)
            except WireError as error:
                if transport.closed:
                    return
                rejections_count += not is_transient(error)
                if rejections_count < len(endpoints) and not deadline.passed:
                    await asyncio.sleep(backoff.next_delay_s())
                    continue
                self._defer(lease_id, error)
            return

    def _defer(self, lease_id: int, error: WireError) -> None:
        """Retry in the background after a transient error. Otherwise let the lease expire."""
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
            lease_id = overdue.popleft()
            try:
                await self._send(lease_id, options.read_attempt_s)
            except TransientError:
                overdue.append(lease_id)
                await asyncio.sleep(next(delays))
            except WireError as error:
                self._defer(lease_id, error)
