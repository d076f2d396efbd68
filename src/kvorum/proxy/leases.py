"""Keeping leases alive, for many clients at once.

Clients that keep the same lease alive (the processes of one program) cause one renewal: who asks
while one is under way gets its answer, and who asks just after gets that answer again. Renewals go
over one stream. One that fails there is made again by itself, at any member.
"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from kvorum.client.calls.methods import LEASE_KEEP_ALIVE
from kvorum.client.calls.stream import Stream
from kvorum.client.calls.transport import Transport
from kvorum.client.lease import Leases
from kvorum.clock import monotonic_s
from kvorum.errors import LeaseNotFoundError, WireError
from kvorum.proto.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader
from kvorum.proxy.connections import Caller

FRESH_PART: Final = 20
"""An answer is given again for this part of the lease's time. Clients ask every third of it."""
KNOWN_MAX: Final = 100_000
IDLE_S_MAX: Final = 60.0
"""Without a renewal for so long, the stream is ended."""

_KeepAlives = Stream[LeaseKeepAliveRequest, LeaseKeepAliveResponse]
_Answer = asyncio.Future[LeaseKeepAliveResponse | None]


class _Renewal(NamedTuple):
    answer: asyncio.Task[int]
    begun_s: float


class Renewals:
    """The leases of one caller, as `rpc.services.lease.KeepAlives` asks for them."""

    def __init__(self, caller: Caller) -> None:
        self._leases = Leases(caller.transport)
        self._stream = _SharedStream(caller.transport)
        self._known: dict[int, _Renewal] = {}
        """The newest renewal of each lease, those that were asked for first first."""
        self._header = b""

    def header(self) -> bytes:
        """The newest from a member, as field 1 of a response."""
        return self._header

    def lease_renew(self, lease_id: int) -> asyncio.Future[int]:
        """Start the lease's time anew. The answer is that time; 0: there is no such lease."""
        now_s = monotonic_s()
        known = self._known.get(lease_id)
        if known is None or not _is_fresh(known, now_s):
            self._known.pop(lease_id, None)
            while len(self._known) >= KNOWN_MAX:
                del self._known[next(iter(self._known))]
            answer = asyncio.create_task(self._renew(lease_id), name="kvorum-proxy-renewal")
            known = self._known[lease_id] = _Renewal(answer, now_s)
        # Whoever gives up waiting does not take the answer away from the others.
        return asyncio.shield(known.answer)

    def forget(self, lease_id: int) -> None:
        """The lease was revoked."""
        self._known.pop(lease_id, None)

    async def _renew(self, lease_id: int) -> int:
        response = await self._stream.renew(lease_id)
        if response is None:
            try:
                response = await self._leases.keep_alive_once(lease_id)
            except LeaseNotFoundError:
                return 0
        header = ResponseHeader()
        header.CopyFrom(response.header)
        self._header = LeaseKeepAliveResponse(header=header).SerializeToString()
        return response.TTL


class _SharedStream:
    """A stream to one member, open while there are renewals."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._sending = asyncio.Lock()
        self._stream: _KeepAlives | None = None
        self._listening: asyncio.Task[None] | None = None
        self._answers: dict[int, _Answer] = {}
        """Of those that are under way, by lease; there is one of each."""

    async def renew(self, lease_id: int) -> LeaseKeepAliveResponse | None:
        """The member's answer; its TTL is 0 if there is no such lease. None: it gives none."""
        answer: _Answer = asyncio.get_running_loop().create_future()
        self._answers[lease_id] = answer
        try:
            async with asyncio.timeout(self._transport.options.read_attempt_s):
                async with self._sending:
                    if self._stream is None:
                        self._stream = await self._transport.open_stream(LEASE_KEEP_ALIVE)
                        self._listening = asyncio.create_task(
                            self._listen(self._stream), name="kvorum-proxy-renewals"
                        )
                    await self._stream.send(LeaseKeepAliveRequest(ID=lease_id))
                return await answer
        except WireError:
            return None
        except TimeoutError:
            if self._listening is not None:
                self._listening.cancel()  # the others need not wait for this member either
            return None
        finally:
            if self._answers.get(lease_id) is answer:
                del self._answers[lease_id]

    async def _listen(self, stream: _KeepAlives) -> None:
        try:
            while True:
                async with asyncio.timeout(IDLE_S_MAX):
                    response = await stream.receive()
                self._answer(response.ID, response)
        except WireError as error:
            self._transport.stream_failed(stream.endpoint, error)
        except TimeoutError:
            pass
        finally:
            self._stream = None
            stream.cancel()
            for lease_id in self._answers:
                self._answer(lease_id, None)

    def _answer(self, lease_id: int, response: LeaseKeepAliveResponse | None) -> None:
        answer = self._answers.get(lease_id)
        if answer is not None and not answer.done():
            answer.set_result(response)


def _is_fresh(renewal: _Renewal, now_s: float) -> bool:
    answer = renewal.answer
    if not answer.done():
        return True
    if answer.cancelled() or answer.exception() is not None:
        return False
    return now_s - renewal.begun_s < answer.result() / FRESH_PART
