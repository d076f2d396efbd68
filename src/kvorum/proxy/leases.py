"""Coalesces the lease keep-alives of many clients.

Requests for the same lease share a renewal that is in flight or has just completed. Renewals use
one upstream stream. One that fails there is retried separately, on any member.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable
from functools import partial
from typing import Final, NamedTuple

from kvorum.client.calls.methods import LEASE_KEEP_ALIVE
from kvorum.client.calls.stream import Stream
from kvorum.client.calls.transport import Transport
from kvorum.client.lease import Leases
from kvorum.errors import LeaseNotFoundError, WireError, drop_tracebacks
from kvorum.proto.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader
from kvorum.proxy.connections import Caller
from kvorum.rpc.services.lease import Renewed
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.coroutines import Deferred, shared_result

FRESH_PART: Final = 20
"""A response is reused for TTL divided by this. Clients renew every TTL / 3."""
KNOWN_MAX: Final = 100_000
IDLE_S_MAX: Final = 60.0
"""The upstream stream is closed after this idle time."""

_KeepAlives = Stream[LeaseKeepAliveRequest, LeaseKeepAliveResponse]
_PendingResponse = asyncio.Future[LeaseKeepAliveResponse | None]


class _Renewal(NamedTuple):
    result: asyncio.Task[Renewed]
    started_s: float


class Renewals:
    """One caller's lease renewals, as the backend of `rpc.services.lease.KeepAlives`."""

    def __init__(self, caller: Caller) -> None:
        self._leases = Leases(caller.transport)
        self._stream = _SharedStream(caller.transport)
        self._known: OrderedDict[int, _Renewal] = OrderedDict()
        """The latest renewal of each lease, oldest first."""
        self._header = b""

    def header(self) -> bytes:
        """Return the latest upstream response header, encoded as field 1 of a response."""
        return self._header

    def lease_renew(self, lease_id: int) -> Awaitable[Renewed]:
        """Renew a lease when the result is awaited. Its TTL is 0 if it does not exist."""
        return Deferred(partial(self._shared_renewal, lease_id))

    def _shared_renewal(self, lease_id: int) -> Awaitable[Renewed]:
        now_s = monotonic_s()
        known = self._known.get(lease_id)
        if known is None or not _is_fresh(known, now_s):
            self._known.pop(lease_id, None)
            self._forget_old(now_s)
            result = asyncio.create_task(self._renew(lease_id), name="kvorum-proxy-renewal")
            known = self._known[lease_id] = _Renewal(result, now_s)
        # One cancelled waiter must not cancel the shared renewal.
        return shared_result(known.result)

    def _forget_old(self, now_s: float) -> None:
        while self._known:
            oldest = next(iter(self._known.values()))
            is_recent = now_s - oldest.started_s < IDLE_S_MAX and _is_fresh(oldest, now_s)
            if is_recent and len(self._known) < KNOWN_MAX:
                return
            self._known.popitem(last=False)

    def forget(self, lease_id: int) -> None:
        """Drop the cached renewal of a revoked lease."""
        self._known.pop(lease_id, None)

    async def _renew(self, lease_id: int) -> Renewed:
        response = await self._stream.renew(lease_id)
        if response is None:
            try:
                response = await self._leases.keep_alive_once(lease_id)
            except LeaseNotFoundError:
                return Renewed(ttl_s=0)
            except WireError as error:
                drop_tracebacks(error)
                self.forget(lease_id)
                raise
        header = ResponseHeader()
        header.CopyFrom(response.header)
        self._header = LeaseKeepAliveResponse(header=header).SerializeToString()
        return Renewed(response.TTL, self._header)


class _SharedStream:
    """An upstream keep-alive stream that is open while there are renewals."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._sending = asyncio.Lock()
        self._stream: _KeepAlives | None = None
        self._listening: asyncio.Task[None] | None = None
        self._results: dict[int, _PendingResponse] = {}
        """The renewals in flight, at most one per lease."""

    async def renew(self, lease_id: int) -> LeaseKeepAliveResponse | None:
        """Return the response (TTL 0 if the lease does not exist), or None on failure."""
        result: _PendingResponse = asyncio.get_running_loop().create_future()
        self._results[lease_id] = result
        try:
            async with asyncio.timeout(self._transport.options.read_attempt_s):
                async with self._sending:
                    if self._stream is None:
                        self._stream = await self._transport.open_stream(LEASE_KEEP_ALIVE)
                        self._listening = asyncio.create_task(
                            self._listen(self._stream), name="kvorum-proxy-renewals"
                        )
                    await self._stream.send(LeaseKeepAliveRequest(ID=lease_id))
                return await result
        except WireError:
            return None
        except TimeoutError:
            if self._listening is not None:
                self._listening.cancel()  # fail the other waiters on this member too
            return None
        finally:
            if self._results.get(lease_id) is result:
                del self._results[lease_id]

    async def _listen(self, stream: _KeepAlives) -> None:
        try:
            while True:
                async with asyncio.timeout(IDLE_S_MAX):
                    response = await stream.receive()
                self._answer(response.ID, response)
        except WireError as error:
            drop_tracebacks(error)
            self._transport.stream_failed(stream.endpoint, error)
        except TimeoutError:
            pass
        finally:
            self._stream = self._listening = None
            stream.cancel()
            for lease_id in self._results:
                self._answer(lease_id, None)  # None tells its waiter that the stream has failed

    def _answer(self, lease_id: int, response: LeaseKeepAliveResponse | None) -> None:
        result = self._results.get(lease_id)
        if result is not None and not result.done():
            result.set_result(response)


def _is_fresh(renewal: _Renewal, now_s: float) -> bool:
    """Return whether a new request may share `renewal`: it is in flight, or just succeeded."""
    task = renewal.result
    if not task.done():
        return True
    if task.cancelled() or task.exception() is not None:
        return False
    return now_s - renewal.started_s < task.result().ttl_s / FRESH_PART
