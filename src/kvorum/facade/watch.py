"""`AsyncWatch`: the events of a key or a prefix, by iteration or callback."""

import asyncio
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from kvorum.client import Watcher
from kvorum.client.background import spawn, stop
from kvorum.client.calls.process import process_key
from kvorum.facade.feeds import Feed
from kvorum.facade.resource import Context, Resource, check_callback, log, notify, wait_at_most
from kvorum.facade.values import Event


class AsyncWatch[T: str | bytes = str](Resource):
    """An iterator over changes, each delivered once and in order.

    Iteration ends when the watch is cancelled. It raises if events are lost, most often
    `CompactedError`. With `initial`, it lists the keys again instead, and reports the difference.
    A watch without a callback is cancelled when it is garbage collected.
    """

    def __init__(
        self, context: Context[T], feed: Feed[T], callback: Callable[[Event[T]], object] | None
    ) -> None:
        check_callback(callback)
        super().__init__(context)
        self._feed = feed
        self._events = feed.events
        self._callback = callback
        self._delivery: asyncio.Task[None] | None = None
        self._error: Exception | None = None
        """What has ended the delivery to the callback, or the conversion of events."""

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

    @property
    def _watcher(self) -> Watcher:
        return self._started(self._feed.watcher)

    async def _start(self) -> None:
        await self._feed.start()
        if self._callback is not None:
            self._delivery = spawn(self._deliver(self._callback), "kvorum-callback", self._fail)

    def _stop(self) -> asyncio.Task[None] | None:
        return _stop_feed(self._context, self._feed)

    def _reference(self) -> Callable[[], Resource | None]:
        if self._callback is not None:
            return super()._reference()
        context, feed, key, process = self._context, self._feed, id(self), self._process
        loop = asyncio.get_running_loop()

        def on_collected(_dead_reference: object) -> None:  # in any thread
            if process == process_key() and context.resources.pop(key, None) is not None:
                with suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(_stop_feed, context, feed)

        return weakref.ref(self, on_collected)

    async def _fill(self, timeout_s: float | None) -> None:
        """Wait for events, for a caller that takes them from `_events`."""
        if self._callback is not None:
            raise RuntimeError("the events of this watch go to its callback")
        if not (self._is_started or self._has_ended):
            await self
        await (self._receive() if timeout_s is None else wait_at_most(self._receive, timeout_s))

    async def _receive(self) -> None:
        while not self._events and not self._has_ended:
            self._events.extend(await self._next_events())

    async def _next_events(self) -> list[Event[T]]:
        """Wait for the next response, which may have no events."""
        if self._error is not None:
            raise self._error
        response = await self._feed.receive()
        if response is None or self._has_ended:
            return []
        try:
            return self._feed.convert(response)
        except UnicodeError as error:  # later events would hide that these are lost
            self._fail(error)
            raise

    async def _deliver(self, callback: Callable[[Event[T]], object]) -> None:
        while not self._has_ended:
            await self._receive()
            if self._events:
                await notify(callback, self._events.popleft())

    def _fail(self, error: Exception) -> None:
        if self._error is None and not self._has_ended:
            self._error = error
            self._feed.stop()
            log.error("watch of %r has ended: %s", self._feed.keys[0], error)


def _stop_feed[T: str | bytes](context: Context[T], feed: Feed[T]) -> asyncio.Task[None] | None:
    """Stop a watch's source. Return the wait for its cancelled task, if it had one."""
    feed.events.clear()
    if (recovery := feed.stop()) is None:
        return None
    recovery.cancel()
    return context.client._cleanups.start(stop(recovery))
