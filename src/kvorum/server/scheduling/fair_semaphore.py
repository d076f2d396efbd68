"""A semaphore that serves its waiters round-robin by user or by connection.

Whoever floods it therefore delays only its own work. A brute-force attack, for example, delays only
the logins of the attacked users.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager
from math import inf
from typing import final

from kvorum.errors import TooManyRequestsError


@final
class FairSemaphore:
    """A fair semaphore with a bounded queue.

    Args:
        slots: the number of concurrent holders.
        waiting_max: the queue limit. Beyond it, a waiter of the user with the most is evicted.
    """

    def __init__(self, slots: int, waiting_max: float = inf) -> None:
        self._free = slots
        self._waiting_max = waiting_max
        self._count = 0
        self._waiting: dict[Hashable, deque[asyncio.Future[None]]] = {}
        """By user, in round-robin order."""

    @asynccontextmanager
    async def acquire(self, user: Hashable) -> AsyncIterator[None]:
        """Acquire a slot for the duration of the context.

        Raises:
            TooManyRequestsError: the queue is full, and this user has the most waiters.
        """
        if self._free:
            self._free -= 1
        else:
            await self._wait(user)
        try:
            yield
        finally:
            self._release()

    async def _wait(self, user: Hashable) -> None:
        if self._count >= self._waiting_max:
            self._evict(user)
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(user, deque()).append(waiter)
        self._count += 1
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled():  # the slot was granted just now
                self._release()
            raise
        finally:
            del waiter  # if it has failed, it refers to this frame through its traceback

    def _evict(self, user: Hashable) -> None:
        longest = max(self._waiting, key=lambda name: len(self._waiting[name]), default=user)
        if len(self._waiting.get(longest, ())) <= len(self._waiting.get(user, ())) + 1:
            raise TooManyRequestsError
        last = self._waiting[longest].pop()
        self._count -= 1
        if not last.done():
            last.set_exception(TooManyRequestsError())

    def _release(self) -> None:
        """Hand the slot to the next waiter."""
        while self._waiting:
            user = next(iter(self._waiting))
            turns = self._waiting.pop(user)
            waiter = turns.popleft()
            self._count -= 1
            if turns:
                self._waiting[user] = turns  # move to the end
            if not waiter.done():
                waiter.set_result(None)
                return
        self._free += 1
