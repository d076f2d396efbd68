"""A semaphore that serves its waiters round-robin by user or by connection.

Whoever floods it therefore delays only its own work. A brute-force attack, for example, delays only
the logins of the attacked users.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Hashable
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
        self._waiting: OrderedDict[Hashable, OrderedDict[asyncio.Future[None], None]] = (
            OrderedDict()
        )
        """By user, in round-robin order."""

    @asynccontextmanager
    async def acquire(self, user: Hashable) -> AsyncIterator[None]:
        """Acquire a slot for the duration of the context.

        Raises:
            TooManyRequestsError: the queue is full, and this user has the most waiters.
        """
        await self._take(user)
        try:
            yield
        finally:
            self._release()

    async def run[T](self, user: Hashable, start: Callable[[], asyncio.Future[T]]) -> T:
        """Start work in a slot, and return its result. Raises the errors of `acquire`.

        Once started, the work goes on and keeps its slot even if the caller is cancelled. A thread
        cannot be stopped, so callers that time out and retry would otherwise start ever more.
        """
        await self._take(user)
        try:
            work = start()
        except BaseException:
            self._release()
            raise
        work.add_done_callback(self._on_done)
        try:
            await asyncio.wait((work,))
            return work.result()
        finally:
            del work  # if it has failed, it refers to this frame through its traceback

    async def run_on_thread[T](self, user: Hashable, work: Callable[[], T]) -> T:
        """Like `run`, for a blocking function."""
        return await self.run(user, lambda: asyncio.get_running_loop().run_in_executor(None, work))

    def _on_done[T](self, work: asyncio.Future[T]) -> None:
        if not work.cancelled():
            work.exception()  # mark as retrieved: the caller may have gone
        self._release()

    async def _take(self, user: Hashable) -> None:
        if self._free:
            self._free -= 1
            return
        if self._count >= self._waiting_max:
            self._evict(user)
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(user, OrderedDict())[waiter] = None
        self._count += 1
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter in self._waiting.get(user, ()):
                self._remove(user, waiter)  # it would fill the queue, and use up its user's turn
            elif not waiter.cancelled() and waiter.exception() is None:
                self._release()  # the slot was granted just now
            raise
        finally:
            del waiter  # as in `run`

    def _remove(self, user: Hashable, waiter: asyncio.Future[None]) -> None:
        del self._waiting[user][waiter]
        self._count -= 1
        if not self._waiting[user]:
            del self._waiting[user]

    def _evict(self, user: Hashable) -> None:
        """Fail the newest waiter of the longest queue, or raise if `user`'s would be as long."""
        longest = max(self._waiting, key=lambda name: len(self._waiting[name]), default=user)
        if len(self._waiting.get(longest, ())) <= len(self._waiting.get(user, ())) + 1:
            raise TooManyRequestsError
        last = next(reversed(self._waiting[longest]))
        self._remove(longest, last)
        if not last.done():
            last.set_exception(TooManyRequestsError())

    def _release(self) -> None:
        """Hand the slot to the next user's oldest waiter, or free it if nobody waits."""
        while self._waiting:
            user, turns = next(iter(self._waiting.items()))
            self._waiting.move_to_end(user)
            waiter = next(iter(turns))
            self._remove(user, waiter)
            if not waiter.done():
                waiter.set_result(None)
                return
        self._free += 1
