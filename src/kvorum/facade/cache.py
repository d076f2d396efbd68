"""`AsyncCache`: a local copy of a prefix, as a mapping that any thread may read."""

import asyncio
from collections import deque
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView

from kvorum.client.background import spawn, stop
from kvorum.client.cache import Change, PrefixCache
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.errors import ClientClosedError, DeadlineExceededError
from kvorum.errors import TransientError
from kvorum.facade.resource import Context, Resource, check_callback, keep_starting, log, notify
from kvorum.facade.values import Data, Event
from kvorum.proto.kv_pb2 import KeyValue


class AsyncCache[T: str | bytes = str](Resource, Mapping[T, T]):
    """A read-only mapping of the keys under a prefix, which a watch keeps up to date.

    Reads send no request, and may be stale during an outage. Once the cache can no longer be
    updated, because it is closed or its permission was revoked, they raise that error.
    """

    def __init__(
        self,
        context: Context[T],
        prefix: Data,
        callback: Callable[[Event[T]], object] | None,
        timeout_s: Timeout,
    ) -> None:
        super().__init__(context)
        self._codec = context.codec
        self._prefix = self._codec.name(prefix)
        self._timeout_s = timeout_s if timeout_s is DEFAULT else checked_timeout(timeout_s)
        self._source = PrefixCache(context.client, self._prefix)
        self._values: dict[bytes, T | None] = {}
        self._count = 0  # not `len(_values)`, which counts deleted keys during `_apply`
        self._error: Exception | None = None
        check_callback(callback)
        self._callback = callback
        self._events: deque[Event[T]] = deque()
        self._delivery: asyncio.Task[None] | None = None
        self._inherited: dict[bytes, T | None] | None = None
        """In a forked child: the parent's contents, which are served until the keys are loaded."""
        self._loading: asyncio.Task[None] | None = None

    def __getitem__(self, key: Data) -> T:
        if (value := self._contents().get(self._codec.key(key))) is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[T]:
        return iter(self.snapshot())

    def __len__(self) -> int:
        contents = self._contents()
        return self._count if contents is self._values else len(contents)

    def items(self) -> ItemsView[T, T]:
        return self.snapshot().items()

    def values(self) -> ValuesView[T]:
        return self.snapshot().values()

    def snapshot(self) -> dict[T, T]:
        """Return a copy in key order, as the store was at one revision."""
        contents, decode = self._contents().copy(), self._codec.decode_key
        return {
            decode(key): value for key in sorted(contents) if (value := contents[key]) is not None
        }

    async def sync(self, *, timeout_s: Timeout = DEFAULT) -> None:
        """Wait until the cache reflects every write that completed before this call."""
        if self._loading is not None:
            client = self._context.client
            deadline = Deadline(
                client.transport.options.timeout_s if timeout_s is DEFAULT else timeout_s
            )
            _, pending = await asyncio.wait([self._loading], timeout=deadline.left_s())
            if pending:
                raise DeadlineExceededError(",".join(client.endpoints))
            self._contents()  # raises if the load has failed
            timeout_s = deadline.left_s()
        await self._source.sync(timeout_s=timeout_s)

    async def close(self) -> None:
        """Stop following changes."""
        await self.__aexit__()

    def _new_source(self) -> PrefixCache:
        return PrefixCache(self._context.client, self._prefix, on_change=self._apply)

    async def _start(self) -> None:
        # An earlier start may have failed, and its clean-up closes its own source.
        self._source, self._values, self._count, self._error = self._new_source(), {}, 0, None
        try:
            await keep_starting(
                self._context.client,
                f"loading the cache of {self._prefix!r}",
                lambda timeout_s: self._source.start(timeout_s=timeout_s()),
                self._timeout_s if self._inherited is None else DEFAULT,
            )
        except TransientError as error:
            if self._inherited is None:
                raise
            log.warning(
                "the cache of %r serves the parent process's copy until it can be loaded: %s",
                self._prefix,
                error,
            )
            self._loading = spawn(self._load_later(), "kvorum-cache", self._fail)
        else:
            self._inherited = None

    async def _load_later(self) -> None:
        backoff = self._context.client.transport.backoff()
        await backoff.persist(f"loading the cache of {self._prefix!r}", self._source.start)
        self._inherited = None

    def _inherit(self, parent: AsyncCache[T]) -> None:
        """Take the contents that a parent process's cache served at the fork, if it served any."""
        if not parent._is_started or parent._has_ended or parent._error or parent._source._error:
            return
        contents = parent._values if parent._inherited is None else parent._inherited
        self._inherited = {key: value for key, value in contents.items() if value is not None}

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, ClientClosedError):
            log.error("the cache of %r has stopped: %s", self._prefix, error)
        self._error, self._inherited = error, None

    def _stop(self) -> asyncio.Task[None]:
        async def close(source: PrefixCache) -> None:
            await stop(self._loading)
            await source.close()
            if source is self._source:
                self._events.clear()

        if self._loading is not None:
            self._fail(ClientClosedError())
        self._events.clear()
        return self._context.client._cleanups.start(close(self._source))

    def _contents(self) -> dict[bytes, T | None]:
        """Return the dict to read, in which None is a deleted key. Raises if none is served."""
        if (inherited := self._inherited) is not None:
            return inherited
        if self._error is not None:
            raise self._error.with_traceback(None)
        len(self._source)  # raises if the cache has not started, or has stopped
        return self._values

    def _apply(self, changes: list[Change]) -> None:
        decode, outside = self._codec.decode, self._codec.namespace.prefix
        if self._prefix == outside:  # the key that equals the namespace would have an empty name
            changes = [change for change in changes if change.key != outside]
        try:
            update = {c.key: None if c.new is None else decode(c.new.value) for c in changes}
        except UnicodeError as error:  # the contents would be stale from now on
            self._error = error
            raise
        # Other threads read this dict without a lock, and must not see half a revision. One
        # `update` is atomic, but cannot delete. So deleted keys first get None, which readers treat
        # as missing, and are removed afterwards.
        self._values.update(update)
        for key, value in update.items():
            if value is None:
                del self._values[key]
        self._count, self._inherited = len(self._values), None
        if self._callback is None:
            return
        for change in changes:
            kv = change.new or KeyValue(key=change.key, mod_revision=self._source.revision)
            self._events.append(self._codec.event(kv, deleted=change.new is None))
        if self._delivery is None or self._delivery.done():
            self._delivery = spawn(self._deliver(self._callback), "kvorum-callback", self._report)

    async def _deliver(self, callback: Callable[[Event[T]], object]) -> None:
        while self._events:
            await notify(callback, self._events.popleft())

    def _report(self, error: Exception) -> None:
        log.error("the callback of a cache was interrupted, until the next change: %s", error)
