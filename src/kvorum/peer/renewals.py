"""Forwards lease renewals in batches, which a Kvorum leader accepts.

In etcd's protocol each renewal is a request, and takes a connection for a round trip. That limits
a follower behind a long link, and HTTP costs far more CPU time than the renewal.

No renewal waits for a timer: a batch is open while it waits for a connection, and no longer. The
leader responds without the renewals that would hold up the others, such as that of an expired
lease. Their callers then send them singly.

The request has a big-endian int64 for each lease ID, and the response one for each TTL.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from typing import Final

from kvorum.errors import DecodeError, drop_tracebacks
from kvorum.peer.http import PeerHttpError
from kvorum.server.interfaces.peers import NOT_READY, PeerRefusedError

BATCH_PATH: Final = "/kvorum/leases"
BATCH_LEASES_MAX: Final = 1024
"""The leader renews them in one iteration of its event loop, which takes a few milliseconds."""
REFUSED_S: Final = 30.0
"""How long a leader that has refused a batch gets none. Its binary may be replaced."""
_NUMBER_BYTES: Final = 8

_Outcome = asyncio.Future[int | str]
"""A TTL, or the text of an error. An exception in a future would form a reference cycle."""
Post = Callable[[Callable[[], bytes]], Awaitable[bytes]]
"""Sends a body, which it builds once it has a connection, and returns that of the response."""


def encode_numbers(numbers: Sequence[int]) -> bytes:
    return struct.pack(f">{len(numbers)}q", *numbers)


def decode_numbers(body: bytes) -> tuple[int, ...]:
    """Decode the lease IDs or the TTLs of a batch. Raises DecodeError."""
    count, rest = divmod(len(body), _NUMBER_BYTES)
    if rest or count > BATCH_LEASES_MAX:
        raise DecodeError(f"a batch of renewals cannot have {len(body)} bytes")
    return struct.unpack(f">{count}q", body)


class _Batch:
    def __init__(self) -> None:
        self.waiting: dict[_Outcome, int] = {}
        """The lease of each caller that has not left."""
        self.sent: list[_Outcome] | None = None
        """Those in the request. None while the batch is open."""
        self.task: asyncio.Task[None] | None = None

    def has_room(self) -> bool:
        return self.sent is None and 0 < len(self.waiting) < BATCH_LEASES_MAX

    def seal(self) -> bytes:
        """Return the request's body. Later renewals need another batch."""
        self.sent = list(self.waiting)
        return encode_numbers(list(self.waiting.values()))


class RenewalBatcher:
    """Batches the renewals for one leader."""

    def __init__(self) -> None:
        self._newest = _Batch()
        self._refused_s = -inf

    async def renew(self, lease_id: int, post: Post) -> int:
        """Return the lease's TTL, or `NOT_READY` if the renewal must be sent singly.

        Raises:
            PeerHttpError
        """
        loop = asyncio.get_running_loop()
        if loop.time() < self._refused_s + REFUSED_S:
            return NOT_READY
        batch = self._newest
        if not batch.has_room():
            batch = self._newest = _Batch()
            batch.task = loop.create_task(self._send(batch, post))
        outcome: _Outcome = loop.create_future()
        batch.waiting[outcome] = lease_id
        try:
            result = await outcome
        finally:
            del batch.waiting[outcome]
            if not batch.waiting and batch.task is not None:
                batch.task.cancel()  # a request that has begun goes on in the pool
                batch.task = None
        if isinstance(result, str):
            raise PeerHttpError(result)
        return result

    async def _send(self, batch: _Batch, post: Post) -> None:
        results: dict[_Outcome, int | str]
        try:
            ttls = decode_numbers(await post(batch.seal))
            results = dict(zip(batch.sent or (), ttls, strict=True))
        except PeerRefusedError, DecodeError, ValueError:  # stock responds with 404
            self._refused_s = asyncio.get_running_loop().time()
            results = dict.fromkeys(batch.waiting, NOT_READY)
        except PeerHttpError as error:
            results = dict.fromkeys(batch.waiting, str(error))
            drop_tracebacks(error)
        batch.sent = []  # after a failed dial it was still open
        for outcome, result in results.items():
            if not outcome.done():
                outcome.set_result(result)
