"""`AsyncWatch`: the events of a key or a prefix, by iteration or callback."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Generic, Self

from kvorum.client import Watcher
from kvorum.client.background import result_of, spawn, stop
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.history import KnownHistory
from kvorum.client.pages import read_range
from kvorum.errors import CompactedError, NoLeaderError
from kvorum.facade.listing import Listing
from kvorum.facade.resource import Context, Resource, check_callback, log, notify
from kvorum.facade.values import Event, T
from kvorum.proto.rpc_pb2 import WatchResponse


class AsyncWatch(Resource, Generic[T]):
    """An iterator over changes, each delivered once and in order.

    Iteration ends when the watch is cancelled. It raises if events are lost, most often
    `CompactedError`. With `initial`, it lists the keys again instead, and reports the difference.
    """

    def __init__(
        self,
        context: Context[T],
        keys: tuple[bytes, bytes],
        initial: bool,
        start_revision: int,
        prev_value: bool,
        callback: Callable[[Event[T]], object] | None,
    ) -> None:
        if initial and start_revision:
            raise ValueError("initial and start_revision exclude each other")
        check_callback(callback)
        super().__init__(context)
        self._keys = keys
        self._initial = initial
        self._start_revision = start_revision
        self._prev_value = prev_value
        self._callback = callback
        codec = context.codec
        self._decode = codec.events_with_prev_values if prev_value else codec.events
        self._listing: Listing[T] | None = None
        self._relisting: asyncio.Task[None] | None = None
        self._events: deque[Event[T]] = deque()
        self._watcher: Watcher | None = None
        self._delivery: asyncio.Task[None] | None = None
        self._error: Exception | None = None
        """What has ended the delivery to the callback, or the conversion of events."""
        self._history = KnownHistory()
        self._retry: Deadline | None = None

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
            self._listing = Listing(self._context.codec, keeps_values=self._prev_value)
            listed, revision = await self._list(DEFAULT)
            self._events.extend(listed)
        async with self._context.time_limit():
            while True:
                try:
                    await self._watch_from(revision).wait_created()
                    break
                except NoLeaderError:
                    await self._wait_for_leader()
                except CompactedError:
                    if not self._initial:
                        raise
                    break  # `_next_events` gets the error too
        if self._callback is not None:
            self._delivery = spawn(self._deliver(self._callback), "kvorum-callback", self._fail)

    def _stop(self) -> asyncio.Task[None] | None:
        self._events.clear()
        if self._watcher is not None:
            self._watcher.cancel()
        if self._relisting is None:
            return None
        self._relisting.cancel()
        return self._context.client._cleanups.start(stop(self._relisting))

    async def _list(self, timeout_s: Timeout) -> tuple[list[Event[T]], int]:
        """Return what has changed since the last event, and the revision to watch from."""
        kvs, header = await read_range(self._context.client, *self._keys, timeout_s=timeout_s)
        self._history = KnownHistory()  # the old one may be that of a cluster before its restore
        self._history.add(header)
        return self._started(self._listing).replace(kvs, header.revision), header.revision + 1

    async def _relist(self) -> None:
        backoff = self._context.client.transport.backoff()
        await asyncio.sleep(backoff.next_delay_s())  # compactions may overtake every list
        events, revision = await backoff.persist("the list of a watch", lambda: self._list(None))
        self._events.extend(sorted(events, key=lambda event: event.revision))
        self._watch_from(revision)

    async def _wait_relisted(self) -> None:
        """List again in a task of its own, or each short `poll` would have to start over."""
        if self._relisting is None:
            self._relisting = asyncio.create_task(self._relist(), name="kvorum-list")
        relisting = self._relisting
        await asyncio.wait([relisting])
        if not self._has_ended:
            await result_of(relisting)

    def _watch_from(self, revision: int, *, resumes: bool = False) -> Watcher:
        """Start a watcher. With `initial`, it resumes one revision early.

        A member accepts a watch from the very revision that it has compacted, but no longer has
        the previous values, and old members also drop that revision's deletions. One revision
        earlier it reports the compaction, and the keys are listed again.
        """
        overlap = 1 if self._initial else 0
        first = revision - overlap if resumes else revision
        self._watcher = self._context.client.watch(
            *self._keys, start_revision=first, prev_kv=self._prev_value, require_leader=True
        )
        self._watcher.next_revision, self._watcher.overlap = revision, overlap
        self._watcher.history = self._history  # so that a restore is noticed across watchers
        self._relisting = None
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
        if not (self._is_started or self._has_ended):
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
        while not self._events and not self._has_ended:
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
            if watcher is self._watcher and not self._has_ended:
                self._watch_from(watcher.next_revision, resumes=True)
            return []
        except CompactedError:
            if self._listing is None:
                raise
            if watcher is self._watcher and not self._has_ended:
                await self._wait_relisted()
            return []
        if response is None or self._has_ended:
            return []
        try:
            return self._convert(response)
        except UnicodeError as error:  # later events would hide that these are lost
            self._fail(error)
            raise

    def _convert(self, response: WatchResponse) -> list[Event[T]]:
        events = self._decode(response)
        if self._listing is not None:
            self._listing.apply(response)
        return events

    async def _deliver(self, callback: Callable[[Event[T]], object]) -> None:
        while not self._has_ended:
            await self._receive()
            if self._events:
                await notify(callback, self._events.popleft())

    def _fail(self, error: Exception) -> None:
        if self._error is None and not self._has_ended:
            self._error = error
            self._started(self._watcher).cancel()
            log.error("watch of %r has ended: %s", self._keys[0], error)
