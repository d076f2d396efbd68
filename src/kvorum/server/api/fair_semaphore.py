"""Places for work that takes long, given to each user in turn.

So whoever tries passwords by the thousand delays the logins of the users whose names he tries, and
nobody else's. Names that are no user's count as one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import final

from kvorum.errors import TooManyRequestsError


@final
class Turns:
    """See the module.

    Args:
        places: how many may work at a time.
        waiting_max: how many may wait. One more, and somebody of the user with the most goes.
    """

    def __init__(self, places: int, waiting_max: int) -> None:
        self._free = places
        self._waiting_max = waiting_max
        self._count = 0
        self._waiting: dict[bytes, deque[asyncio.Future[None]]] = {}
        """By user; whose turn is next comes first."""

    @asynccontextmanager
    async def place(self, user: bytes) -> AsyncIterator[None]:
        """Wait for a place, and have it.

        Raises:
            TooManyRequestsError: too many wait, and of them most are this user's.
        """
        if self._free:
            self._free -= 1
        else:
            await self._wait(user)
        try:
            yield
        finally:
            self._pass_on()

    async def _wait(self, user: bytes) -> None:
        if self._count >= self._waiting_max:
            self._make_room(user)
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(user, deque()).append(turn)
        self._count += 1
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():  # it had come just now
                self._pass_on()
            raise

    def _make_room(self, user: bytes) -> None:
        longest = max(self._waiting, key=lambda one: len(self._waiting[one]), default=user)
        if len(self._waiting.get(longest, ())) <= len(self._waiting.get(user, ())) + 1:
            raise TooManyRequestsError
        last = self._waiting[longest].pop()
        self._count -= 1
        if not last.done():
            last.set_exception(TooManyRequestsError())

    def _pass_on(self) -> None:
        """Let the next one have the place."""
        while self._waiting:
            user = next(iter(self._waiting))
            turns = self._waiting.pop(user)
            turn = turns.popleft()
            self._count -= 1
            if turns:
                self._waiting[user] = turns  # behind all others
            if not turn.done():
                turn.set_result(None)
                return
        self._free += 1
