"""Leader election, compatible with etcd's `concurrency.Election`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

from kvorum.client.concurrency.callers import Competitors, current_caller, notes_caller
from kvorum.client.concurrency.claims import CLEAN_UP_TIMEOUT_S, Claim
from kvorum.client.concurrency.queue import first_in, key_of, queue_prefix
from kvorum.client.errors import DeadlineExceededError
from kvorum.client.txn import compare_create, op_put
from kvorum.client.watcher import watch_after
from kvorum.errors import CompactedError, NotElectionLeaderError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import prefix_end
from kvorum.proto.rpc_pb2 import RangeResponse, ResponseHeader

if TYPE_CHECKING:
    from kvorum.client.client import Client

__all__ = ["CLEAN_UP_TIMEOUT_S", "Election"]

_log = logging.getLogger("kvorum.client")


class Election:
    """A leader election. Create it with `Session.election`.

    Tasks that share a session become leader one at a time.
    """

    def __init__(self, client: Client, lease_id: int, name: bytes) -> None:
        self._client = client
        self._lease_id = lease_id
        self._name = name
        self._claims = client.claims.of_lease(lease_id)
        self._competitors = Competitors()
        self.key = key_of(name, lease_id)
        self.created = 0
        """Create revision of this session's key, or 0 if it is not a candidate."""

    @notes_caller
    async def campaign(self, value: bytes) -> None:
        """Become a candidate with `value`, and wait without a timeout until elected.

        A failed or cancelled call leaves no key behind. If the leading task campaigns again, it
        proclaims the new value.

        Raises:
            LeaseNotFoundError: The session had already expired.
            SessionExpiredError: The session expired while waiting.
        """
        claim, caller = self._current(), current_caller()
        is_own = claim is not None and claim.created == self.created and claim.caller is caller
        held = claim if claim and is_own and claim.is_held and not claim.is_releasing else None
        created = 0

        def on_queued(claim: Claim) -> None:
            nonlocal created
            self.created = created = claim.created

        try:
            with self._competitors.attempt(self._current):
                await self._claims.acquire(self._name, value, on_queued, held)
        except BaseException:
            self._forget(created)
            raise

    def _current(self) -> Claim | None:
        return self._claims.current.get(self.key)

    @notes_caller
    async def proclaim(self, value: bytes) -> None:
        """Announce a new value without another election.

        Raises:
            NotElectionLeaderError: This session is no longer a candidate, or another of its tasks
                is, and the caller's own campaign has failed or ended.
        """
        created = self.created
        if created == 0:
            raise NotElectionLeaderError  # comparing with 0 would succeed for a missing key
        if (claim := self._current()) is not None and not self._competitors.may_use(claim):
            raise NotElectionLeaderError
        response = (
            await self._client.kv.txn()
            .when(compare_create(self.key, "=", created))
            .then(op_put(self.key, value, lease=self._lease_id))
            .commit(timeout_s=None)
        )
        if not response.succeeded:
            await self._end_claim(created)
            raise NotElectionLeaderError

    @notes_caller
    async def resign(self, *, timeout_s: float | None = None) -> None:
        """Give up leadership. After a timeout or cancellation, this completes in the background.

        A repeated call, or one after a failed campaign, does not end another task's leadership.
        """
        if (claim := self._current()) is not None and not self._competitors.may_use(claim):
            return
        try:
            async with asyncio.timeout(timeout_s):
                await self._end_claim(self.created)
        except TimeoutError:
            raise DeadlineExceededError from None

    async def _end_claim(self, created: int) -> None:
        claim = self._current()
        if claim is not None and created and claim.created == created:
            await (claim.release() if claim.is_held else claim.withdraw())
            if claim.is_held and claim.take_loss():
                _log.warning("the leadership of %r was lost before resigning", self._name)
        self._forget(created)

    def _forget(self, created: int) -> None:
        if self.created == created:  # the next task may be using this object by now
            self.created = 0

    async def leader(self) -> KeyValue | None:
        """Return the leader's key and value, or None if there is no leader."""
        found, _ = await first_in(self._client, self._name)
        return found

    async def observe(self) -> AsyncGenerator[RangeResponse, None]:
        """Yield the leader's key and value, now and on each change. Stop it with `aclosing`."""
        last: KeyValue | None = None
        while True:
            with suppress(CompactedError):  # read the leader again
                async with aclosing(self._observe_leader()) as responses:
                    async for response in responses:
                        if response.kvs[0] != last:
                            last = response.kvs[0]
                            yield response

    async def _observe_leader(self) -> AsyncGenerator[RangeResponse, None]:
        """Yield the values of the current or next leader, until its key is deleted."""
        found, header = await self._client.transport.backoff().persist(
            "the observation of an election", lambda: first_in(self._client, self._name)
        )
        if found is None:
            found, header = await self._wait_candidate(header)
        yield RangeResponse(header=header, kvs=[found])
        async with watch_after(self._client, header, found.key) as watcher:
            async for response in watcher:
                for event in response.events:
                    if event.type == Event.DELETE:
                        return
                    yield RangeResponse(header=response.header, kvs=[event.kv])

    async def _wait_candidate(self, read: ResponseHeader) -> tuple[KeyValue, ResponseHeader]:
        """Wait for the first candidate since the read with this header."""
        prefix = queue_prefix(self._name)
        async with watch_after(self._client, read, prefix, prefix_end(prefix)) as watcher:
            async for response in watcher:
                for event in response.events:
                    if event.type == Event.PUT:
                        header = ResponseHeader()
                        header.CopyFrom(response.header)
                        header.revision = event.kv.mod_revision
                        return event.kv, header
        raise AssertionError("a watch ends with an error")
