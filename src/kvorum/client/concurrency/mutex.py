"""A distributed lock, compatible with etcd's `concurrency.Mutex`."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Self

from kvorum.client.concurrency.callers import Competitors, current_caller, notes_caller
from kvorum.client.concurrency.claims import CLEAN_UP_TIMEOUT_S, Claim
from kvorum.client.concurrency.queue import key_of
from kvorum.client.errors import LockLostError

if TYPE_CHECKING:
    from kvorum.client.client import Client

__all__ = ["CLEAN_UP_TIMEOUT_S", "Mutex"]

_log = logging.getLogger("kvorum.client")


class Mutex:
    """A distributed lock. Create it with `Session.lock`.

    Use `async with`, or `acquire` and `release`. Tasks that share a session exclude each other too.
    The task that holds the lock may acquire it again.
    """

    def __init__(
        self, client: Client, lease_id: int, name: bytes, *, raise_if_lost: bool = False
    ) -> None:
        self._raise_if_lost = raise_if_lost
        self._claims = client.claims.of_lease(lease_id)
        self._name = name
        self._claim: Claim | None = None
        self._is_used = False
        self._competitors = Competitors()
        self._blocks: list[tuple[asyncio.Task[Any] | None, Claim | None, bool]] = []
        """For each open `async with`: its task, its claim, and whether it is nested."""
        self.key = key_of(name, lease_id)
        """This session's key in the lock's queue."""
        self.created = 0
        """The key's create revision, usable as a fencing token."""
        self.revision = 0
        """The revision at which the lock was acquired."""

    async def __aenter__(self) -> Self:
        held = self._claims.held_by_current_task(self.key)
        await self.acquire()
        self._blocks.append((asyncio.current_task(), self._claim, held is self._claim))
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        try:
            await self._exit_block()
        except LockLostError:
            if not any(exc_info):  # do not replace the block's own exception or cancellation
                raise

    async def _exit_block(self) -> None:
        if not self._blocks:
            await self.release()
            return
        task = asyncio.current_task()
        own = [index for index, block in enumerate(self._blocks) if block[0] is task]
        _task, entered, is_nested = self._blocks.pop(own[-1] if own else -1)
        claim = self._current()
        if claim is not None and claim.is_held:
            # The block may have released the lock, and may have acquired it again.
            is_ours = claim is entered or task in (claim.task, claim.caller.origin())
            if is_ours and not (is_nested and claim is entered):
                await self._release_held(claim)
        self._report_loss(entered)

    def _current(self) -> Claim | None:
        return self._claims.current.get(self.key)

    async def _release_held(self, claim: Claim) -> None:
        await claim.release()
        self._report_loss(claim)

    def _report_loss(self, claim: Claim | None) -> None:
        if claim is not None and claim.take_loss():
            _log.warning("the lock %r was lost before its release", self._name)
            if self._raise_if_lost:
                raise LockLostError

    @notes_caller
    async def acquire(self) -> None:
        """Wait for the lock, without a timeout. A failed or cancelled call leaves no key behind.

        Raises:
            LeaseNotFoundError: The session had already expired.
            SessionExpiredError: The session expired while waiting.
        """
        self._is_used = True
        with self._competitors.attempt(self._current):
            self._claim = claim = await self._claims.acquire(self._name, b"")
        self.created, self.revision = claim.created, claim.header.revision

    @notes_caller
    async def release(self) -> None:
        """Release the lock. If the call is cancelled, the release completes in the background.

        A repeated release, or one after a failed acquire, does not affect another holder.

        Raises:
            LockLostError: With `raise_if_lost`: the key was already gone.
        """
        claim, caller = self._current(), current_caller()
        if claim is None:
            if not self._is_used:  # the Lock service may have put the key
                await (await self._claims.reserve(self._name)).release()
        elif claim.is_held and self._competitors.may_use(claim):
            is_own_task = claim.task is caller.origin()
            if caller in claim.losers and not is_own_task:
                claim.losers.remove(caller)  # of its several attempts, this ends the failed one
            elif is_own_task or claim is self._claim or not self._is_used:
                await self._release_held(claim)
