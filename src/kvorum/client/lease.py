"""The Lease API: grant, revoke, time to live and keep-alive."""

from __future__ import annotations

import asyncio
import contextlib
from time import monotonic

from kvorum.client.calls.call import DEFAULT, Service, Timeout
from kvorum.client.calls.methods import (
    LEASE_GRANT,
    LEASE_KEEP_ALIVE,
    LEASE_LEASES,
    LEASE_REVOKE,
    LEASE_TIME_TO_LIVE,
)
from kvorum.client.calls.retry import Deadline
from kvorum.client.calls.transport import Transport
from kvorum.client.errors import (
    ConnectionLostError,
    DeadlineExceededError,
    TransportError,
)
from kvorum.client.keepalive import KeepAlive, LeaseRenewer
from kvorum.errors import LeaseNotFoundError, WireError
from kvorum.proto.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)


class Leases(Service):
    """Lease operations, available as `Client.leases`."""

    __slots__ = ("_renewer",)

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._renewer = LeaseRenewer(transport)

    async def close(self) -> None:
        await self._renewer.close()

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
        response = await self._call(LEASE_GRANT, request, timeout_s)
        self._renewer.record_ttl(response.ID, response.TTL, sent_s)
        return response

    async def revoke(self, lease_id: int, *, timeout_s: Timeout = DEFAULT) -> LeaseRevokeResponse:
        """Revoke a lease and delete its keys.

        Raises:
            LeaseNotFoundError: The lease does not exist.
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
        return self._renewer.add(lease_id)

    async def keep_alive_once(
        self, lease_id: int, *, timeout_s: Timeout = DEFAULT
    ) -> LeaseKeepAliveResponse:
        """Renew a lease once, resetting its TTL.

        Raises:
            LeaseNotFoundError: The lease does not exist.
        """
        if timeout_s is DEFAULT:
            timeout_s = self._transport.options.timeout_s
        ring, deadline = self._transport.ring, Deadline(timeout_s)
        retry = self._transport.retry(ring, deadline, is_read=True)
        attempt_timeout_s = self._transport.options.read_attempt_s
        raised: WireError | None = None
        while raised is None:
            endpoint, left_s = ring.current, deadline.left_s()
            is_cut = len(ring) > 1 and (left_s is None or attempt_timeout_s < left_s)
            try:
                async with asyncio.timeout(attempt_timeout_s if is_cut else left_s):
                    response = await self._keep_alive_attempt(lease_id)
            except WireError as error:
                is_rejection = not isinstance(error, TransportError)
                if len(ring) == 1 and is_rejection and not self._transport.renews_token(error):
                    raise  # like Go's client: the member has already waited for a leader
                raised = await retry.after(endpoint, error)
            except TimeoutError:
                if not is_cut:
                    raise DeadlineExceededError(endpoint.text) from None
                lost = ConnectionLostError(
                    f"no response within {attempt_timeout_s:g} s", endpoint.text
                )
                raised = await retry.after(endpoint, lost)
                attempt_timeout_s *= 2
            else:
                if response.TTL <= 0:
                    raise LeaseNotFoundError
                return response
        raise raised

    async def _keep_alive_attempt(self, lease_id: int) -> LeaseKeepAliveResponse:
        stream = await self._transport.open_stream(LEASE_KEEP_ALIVE)
        try:
            with contextlib.suppress(ConnectionLostError):  # `receive` raises the cause
                await stream.send(LeaseKeepAliveRequest(ID=lease_id))
            return await stream.receive()
        finally:
            stream.cancel()
