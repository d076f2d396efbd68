"""A lock in the cluster."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Self

from kvorum.client.concurrency.claims import CLEAN_UP_TIMEOUT_S, Claim
from kvorum.client.concurrency.queueing import key_of

if TYPE_CHECKING:
    from kvorum.client.client import Client

__all__ = ["CLEAN_UP_TIMEOUT_S", "Mutex"]


class Mutex:
    """Made by `Session.lock`. `async with` holds it; or `acquire` and `release`.

    Tasks that share a session take turns. The task that holds the lock may acquire it again.
    """

    def __init__(self, client: Client, lease_id: int, name: bytes) -> None:
        self._claims = client.claims.of_lease(lease_id)
        self._name = name
        self._claim: Claim | None = None
        self._is_used = False
        self.key = key_of(name, lease_id)
        """The key that stands for the holder."""
        self.created = 0
        """Its create revision; a fencing token."""
        self.revision = 0
        """The revision when the lock was acquired."""

    async def __aenter__(self) -> Self:
        held = self._claims.held_by_current_task(self.key)
        await self.acquire()
        if held is not None and held is self._claim:
            held.nested_blocks += 1
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._claim is not None and self._claim.nested_blocks:
            self._claim.nested_blocks -= 1
        else:
            await self.release()

    async def acquire(self) -> None:
        """Wait for the lock, as long as it takes. A call that fails or is cancelled leaves no key.

        Raises:
            LeaseNotFoundError: the session had ended before.
            SessionExpiredError: the session ended meanwhile.
        """
        self._is_used = True
        self._claim = claim = await self._claims.acquire(self._name, b"")
        self.created, self.revision = claim.created, claim.revision

    async def release(self) -> None:
        """Let the next one in. If the call is cancelled, the release goes on in the background."""
        claim = self._claims.current.get(self.key)
        if claim is None and not self._is_used:
            claim = await self._claims.reserve(self._name)  # the Lock service may have put the key
            await claim.release()
        elif claim is not None and claim.is_held:
            # A repeated release, or one after a failed acquire, must not end another task's hold.
            is_ours = claim is self._claim or claim.task is asyncio.current_task()
            if is_ours or not self._is_used:
                await claim.release()
