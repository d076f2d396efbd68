"""The sources of a watch's events: changes alone, a list and its changes, or an election."""

import asyncio
from collections import deque
from itertools import groupby
from typing import NamedTuple

from kvorum.client import Client, DeadlineExceededError, Watcher
from kvorum.client.calls.call import DEFAULT
from kvorum.client.calls.retry import Deadline
from kvorum.client.concurrency.queue import Queue
from kvorum.client.history import KnownHistory
from kvorum.client.list_watch import (
    Difference,
    ListWatch,
    detached,
    is_recoverable,
)
from kvorum.client.resume_checks import Version
from kvorum.errors import NoLeaderError, WireError
from kvorum.facade.resource import Context, log
from kvorum.facade.values import Event
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import WatchResponse


class Feed[T: str | bytes = str]:
    """The base of the sources. One that was stopped can be started again."""

    def __init__(self, context: Context[T], keys: tuple[bytes, bytes], prev_value: bool) -> None:
        self._client, self._codec, self._prev_value = context.client, context.codec, prev_value
        self.keys = keys
        self.events: deque[Event[T]] = deque()
        """The events that have not been delivered. A list adds its own."""

    @property
    def watcher(self) -> Watcher | None:
        raise NotImplementedError

    async def start(self) -> None:
        raise NotImplementedError

    def stop(self) -> asyncio.Task[None] | None:
        """Undo a start, however far it got. Return a task that the caller must stop."""
        raise NotImplementedError

    async def receive(self) -> WatchResponse | None:
        """Wait for a response. Return None if the watcher was replaced or stopped instead."""
        raise NotImplementedError

    def convert(self, response: WatchResponse) -> list[Event[T]]:
        """Return the events of a response. Each response must be converted, in order."""
        if self._prev_value:
            return self._codec.events_with_prev_values(response)
        return self._codec.events(response)


class ChangeFeed[T: str | bytes = str](Feed[T]):
    """The changes from a revision on. It raises if some are lost."""

    watcher: Watcher | None = None

    def __init__(
        self, context: Context[T], keys: tuple[bytes, bytes], prev_value: bool, start_revision: int
    ) -> None:
        super().__init__(context, keys, prev_value)
        self._start_revision = start_revision
        self._history = KnownHistory()
        self._retry: Deadline | None = None

    async def start(self) -> None:
        options = self._client.transport.options
        deadline = Deadline(options.timeout_s)
        while True:
            try:
                watcher = self._watch_from(self._start_revision)
                return await _wait_created(self._client, watcher, deadline.left_s())
            except NoLeaderError:
                delay_s, left_s = options.retry_delay_s_max, deadline.left_s()
                await asyncio.sleep(delay_s if left_s is None else min(delay_s, left_s))

    def stop(self) -> None:
        if self.watcher is not None:
            self.watcher.cancel()

    async def receive(self) -> WatchResponse | None:
        watcher = self.watcher
        assert watcher is not None
        try:
            return await anext(watcher, None)
        except NoLeaderError:
            await self._wait_for_leader(watcher)
        if watcher is self.watcher and not watcher.closed:
            self._watch_from(watcher.next_revision)
        return None

    def _watch_from(self, revision: int) -> Watcher:
        self.watcher = self._client.watch(
            *self.keys, start_revision=revision, prev_kv=self._prev_value, require_leader=True
        )
        self.watcher.history = self._history  # so that a restore is noticed across watchers
        return self.watcher

    async def _wait_for_leader(self, failed: Watcher) -> None:
        if self._retry is None:  # kept, so that short polls do not restart the delay
            if failed.first_response is not None:  # once for each outage
                log.warning("watch of %r: the member has no leader; trying again", self.keys[0])
            self._retry = Deadline(self._client.transport.options.retry_delay_s_max)
        if left_s := self._retry.left_s():
            await asyncio.sleep(left_s)
        self._retry = None


class _ListFeed[VersionT: Version, T: str | bytes](Feed[T]):
    """The base of the sources that begin with a list."""

    def __init__(self, context: Context[T], keys: tuple[bytes, bytes], prev_value: bool) -> None:
        super().__init__(context, keys, prev_value)
        self._source = self._new_source()

    @property
    def watcher(self) -> Watcher | None:
        return self._source.watcher

    async def start(self) -> None:
        self._source = self._new_source()
        await self._source.load(DEFAULT)
        assert self.watcher is not None
        timeout_s = self._client.transport.options.timeout_s
        try:
            await _wait_created(self._client, self.watcher, timeout_s)
        except WireError as error:
            if not (self.watcher.is_done and is_recoverable(error)):  # `receive` gets that one too
                raise

    def stop(self) -> asyncio.Task[None] | None:
        return self._source.stop()

    async def receive(self) -> WatchResponse | None:
        return await self._source.receive()

    def _new_source(self) -> ListWatch[VersionT]:
        raise NotImplementedError


class _Version(NamedTuple):
    mod_revision: int
    value_hash: int
    """A restored cluster can have another value at the same revision."""
    value: bytes | None
    """Kept only for `Event.prev_value`."""


class InitialFeed[T: str | bytes = str](_ListFeed[_Version, T]):
    """The existing keys, and then their changes."""

    def convert(self, response: WatchResponse) -> list[Event[T]]:
        events = super().convert(response)
        for event in response.events:
            self._source.apply(event)
        return events

    def _new_source(self) -> ListWatch[_Version]:
        return ListWatch(
            self._client, self.keys, self._version, self._on_list, prev_kv=self._prev_value
        )

    def _version(self, kv: KeyValue) -> _Version:
        value = kv.value
        return _Version(kv.mod_revision, hash(value), value if self._prev_value else None)

    def _on_list(self, difference: Difference[_Version]) -> None:
        events = []
        for key, old, new in difference:
            # The revision of a missed deletion is unknown, so its event has that of the list.
            kv = new or KeyValue(key=key, mod_revision=self._source.revision)
            events.append(event := self._codec.event(kv, deleted=new is None))
            if old is not None and old.value is not None:
                event.prev_value = self._codec.decode(old.value)
        if self._source.lists_count > 1:  # missed changes go by revision; the first list by key
            events.sort(key=lambda event: (event.revision, event.deleted))
        self.events.extend(events)


class LeaderFeed[T: str | bytes = str](_ListFeed[KeyValue, T]):
    """An election as if it were one key, whose value is the leader's."""

    def __init__(self, context: Context[T], name: bytes) -> None:
        self._queue = Queue(name)
        super().__init__(context, self._queue.keys, prev_value=False)
        self._leader: KeyValue | None = None

    async def start(self) -> None:
        self._leader = None
        await super().start()

    def convert(self, response: WatchResponse) -> list[Event[T]]:
        for change in response.events:  # an undecodable value must raise before any is applied
            if self._queue.is_waiter(change.kv):
                self._codec.decode(change.kv.value)
        events = []
        for _, changes in groupby(response.events, lambda change: change.kv.mod_revision):
            may_matter = False  # a write to one of many other keys must not cost a scan of all
            for change in changes:
                self._source.apply(change)
                is_leaders = self._leader is not None and change.kv.key == self._leader.key
                may_matter |= is_leaders or self._queue.is_waiter(change.kv)
            if may_matter:
                events += self._update_leader()
        return events

    def _new_source(self) -> ListWatch[KeyValue]:
        return ListWatch(
            self._client, self.keys, detached, lambda _: self.events.extend(self._update_leader())
        )

    def _update_leader(self) -> list[Event[T]]:
        """Return an event if the leader or its value has changed."""
        waiters = filter(self._queue.is_waiter, self._source.contents.values())
        leader = min(waiters, key=lambda kv: kv.create_revision, default=None)
        if leader == self._leader:
            return []
        self._leader, decode = leader, self._codec.decode
        name = self._codec.decode_key(self._queue.name)
        value = decode(b"" if leader is None else leader.value)
        return [Event(name, value, deleted=leader is None, revision=self._source.revision)]


def range_feed[T: str | bytes](
    context: Context[T],
    keys: tuple[bytes, bytes],
    initial: bool,
    start_revision: int,
    prev_value: bool,
) -> Feed[T]:
    if not initial:
        return ChangeFeed(context, keys, prev_value, start_revision)
    if start_revision:
        raise ValueError("initial and start_revision exclude each other")
    return InitialFeed(context, keys, prev_value)


async def _wait_created(client: Client, watcher: Watcher, timeout_s: float | None) -> None:
    """Wait for the start of a watch. The timeout restarts whenever another one starts."""
    since_s = asyncio.get_running_loop().time()
    while True:
        try:
            async with asyncio.timeout_at(
                None if timeout_s is None else since_s + timeout_s
            ) as limit:
                return await watcher.wait_created()
        except TimeoutError:
            if not limit.expired():
                raise
            if watcher.stream.started_s <= since_s:
                raise DeadlineExceededError(",".join(client.endpoints)) from None
            since_s = watcher.stream.started_s
