"""`AsyncWatch`: the events of a key or a prefix, by iteration or callback."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Generic, Self

from kvorum.client import Watcher
from kvorum.client.background import spawn
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.history import History
from kvorum.errors import NoLeaderError
from kvorum.facade.resource import Context, Resource, check_callback, log, notify
from kvorum.facade.values import Event, T


class AsyncWatch(Resource, Generic[T]):
    """An iterator over changes, each delivered once and in order.

    Iteration ends when the watch is cancelled. It raises if events are lost, most often
    `CompactedError`.
    """

    def __init__(
        self,
        context: Context[T],
        keys: tuple[bytes, bytes],
        initial: bool,
        start_revision: int,
        callback: Callable[[Event[T]], object] | None,
    ) -> None:
        if initial and start_revision:
            raise ValueError("initial and start_revision exclude each other")
        check_callback(callback)
        super().__init__(context)
        self._keys = keys
        self._initial = initial
        self._start_revision = start_revision
        self._callback = callback
        self._events: deque[Event[T]] = deque()
        self._watcher: Watcher | None = None
        self._delivery: asyncio.Task[None] | None = None
        self._error: Exception | None = None
        """What has ended the delivery to the callback, or the conversion of events."""
        self._history = History()
        self._retry: Deadline | None = None
        self._is_cancelled = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event[T]:
        if self._events and self._callback is None:
            return self._events.popleft()
        if (event := await self.poll()) is None:
            raise StopAsyncIteration
        return event

    async def poll(self, timeout_s: float | None = None) -> Event[T] | None:
        """Return the next event, or None after `timeout_s` or once the watch is cancelled."""
        if self._callback or not self._events:
            await self._fill(timeout_s)
        return self._events.popleft() if self._events else None

    async def wait(self) -> None:
        """Wait until a watch with a callback is cancelled, or raise the error that ended it."""
        if self._delivery is None:
            raise RuntimeError("only a started watch with a callback can be waited for")
        if self._delivery.get_loop() is asyncio.get_running_loop():
            await asyncio.wait([self._delivery])
        elif not self._delivery.done():
            raise RuntimeError("a watch belongs to the event loop that started it")
        if self._error is not None:
            raise self._error

    async def cancel(self) -> None:
        """End the watch, and discard the events that have not been delivered."""
        await self.__aexit__()

    async def _start(self) -> None:
        revision = self._start_revision
        if self._initial:
            kvs, header = await self._context.read(*self._keys)
            self._events.extend(map(self._context.codec.event, kvs))
            self._history.add(header)
            revision = header.revision + 1
        async with self._context.time_limit():
            while True:
                try:
                    await self._watch_from(revision).wait_created()
                    break
                except NoLeaderError:
                    await self._wait_for_leader()
        if self._callback is not None:
            self._delivery = spawn(self._deliver(self._callback), "kvorum-callback", self._fail)

    async def _stop(self) -> None:
        self._is_cancelled = True
        self._events.clear()
        if self._watcher is not None:
            self._watcher.cancel()

    def _watch_from(self, revision: int) -> Watcher:
        self._watcher = self._context.client.watch(
            *self._keys, start_revision=revision, require_leader=True
        )
        self._watcher.history = self._history  # so that a restore is noticed across watchers
        return self._watcher

    async def _wait_for_leader(self) -> None:
        if self._retry is None:  # kept, so that short polls do not restart the delay
            if self._started(self._watcher).first_response is not None:  # once for each outage
                log.warning("watch of %r: the member has no leader; trying again", self._keys[0])
            self._retry = Deadline(self._context.client.transport.options.retry_delay_s_max)
        if left_s := self._retry.left_s():
            await asyncio.sleep(left_s)
        self._retry = None

    async def _fill(self, timeout_s: float | None) -> None:
        """Wait for events, for a caller that takes them from `_events`."""
        if self._callback is not None:
            raise RuntimeError("the events of this watch go to its callback")
        if self._watcher is None:
            await self
        if timeout_s is None:
            return await self._receive()
        limit = asyncio.timeout(checked_timeout(timeout_s))
        try:
            async with limit:
                await self._receive()
        except TimeoutError:
            if not limit.expired():
                raise

    async def _receive(self) -> None:
        while not self._events and not self._is_cancelled:
            self._events.extend(await self._next_events())

    async def _next_events(self) -> list[Event[T]]:
        """Wait for the next response, which may have no events."""
        watcher = self._started(self._watcher)
        if self._error is not None:
            raise self._error
        try:
            response = await anext(watcher, None)
        except NoLeaderError:
            await self._wait_for_leader()
            if watcher is self._watcher and not self._is_cancelled:
                self._watch_from(watcher.next_revision)
            return []
        if response is None or self._is_cancelled:
            return []
        try:
            return self._context.codec.events(response)
        except UnicodeError as error:  # later events would hide that these are lost
            self._fail(error)
            raise

    async def _deliver(self, callback: Callable[[Event[T]], object]) -> None:
        while not self._is_cancelled:
            await self._receive()
            if self._events:
                await notify(callback, self._events.popleft())

    def _fail(self, error: Exception) -> None:
        if self._error is None and not self._is_cancelled:
            self._error = error
            self._started(self._watcher).cancel()
            log.error("watch of %r has ended: %s", self._keys[0], error)
