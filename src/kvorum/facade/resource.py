"""What leases, locks, watches and caches share: their client, and how they start and end."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, Generic, Self, TypeVar

from kvorum.client import Client, ClientClosedError, DeadlineExceededError
from kvorum.client.background import PerLoop
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.process import process_key
from kvorum.client.pages import Pages
from kvorum.errors import CompactedError, WireError
from kvorum.facade.values import Codec, T
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import ResponseHeader

R = TypeVar("R")

PAGED_READS_MAX: Final = 2
"""If compactions overtake this many, the range is read in one request."""

log = logging.getLogger("kvorum.client")


class Context(Generic[T]):
    """The state of one `AsyncEtcd`."""

    def __init__(self, client: Client, codec: Codec[T]) -> None:
        self.client = client
        self.codec = codec
        self.resources: dict[int, Resource] = {}
        """By `id`, because a cache is not hashable."""
        self._cleanups = PerLoop(set[asyncio.Task[None]])
        self._waits = PerLoop(set[asyncio.Timeout])
        self._is_closed = False

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` in the background, so that cancelling the caller does not interrupt it."""
        task, cleanups = asyncio.create_task(work, name="kvorum-clean-up"), self._cleanups.get()
        cleanups.add(task)
        task.add_done_callback(cleanups.discard)
        return task

    def discard_lease(self, lease_id: int) -> None:
        """Revoke a lease in the background, unless it has keys."""

        async def discard() -> None:
            with suppress(WireError):  # it expires anyway
                if not (await self.client.leases.time_to_live(lease_id, keys=True)).keys:
                    await self.client.leases.revoke(lease_id)

        self.clean_up(discard())

    async def close(self) -> None:
        try:
            self._is_closed, waits = True, self._waits.get()
            while waits:
                waits.pop().reschedule(0)
            for resource in list(self.resources.values()):
                resource._abandon()
            await asyncio.gather(*self._cleanups.get())
        finally:
            await self.client.close()

    @asynccontextmanager
    async def until_closed(self) -> AsyncIterator[None]:
        """Interrupt the block with `ClientClosedError` when the client is closed."""
        if self._is_closed:
            raise ClientClosedError
        waits = self._waits.get()
        try:
            async with asyncio.timeout(None) as limit:
                waits.add(limit)
                try:
                    yield
                finally:
                    waits.discard(limit)
        except (TimeoutError, WireError):
            if not self._is_closed:
                raise
            raise ClientClosedError from None

    @asynccontextmanager
    async def time_limit(self) -> AsyncIterator[None]:
        """Apply the default request timeout to the block."""
        limit = asyncio.timeout(self.client.transport.options.timeout_s)
        try:
            async with limit:
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise DeadlineExceededError(",".join(self.client.endpoints)) from None

    async def read(
        self, key: bytes, end: bytes, timeout_s: Timeout = DEFAULT
    ) -> tuple[list[KeyValue], ResponseHeader]:
        """Read a range in pages, all at the revision of the returned header."""
        for _ in range(PAGED_READS_MAX):
            pages = Pages(self.client, key, end, 0, timeout_s)
            first = await pages.read()
            kvs = list(first.kvs)
            with suppress(CompactedError):  # start again, at the current revision
                while not pages.is_done:
                    kvs += (await pages.read()).kvs
                return kvs, first.header
        whole = await self.client.kv.get(key, end, timeout_s=timeout_s)
        return list(whole.kvs), whole.header


class Resource:
    """Starts on `await` or `async with`, and ends with the block or with its client."""

    def __init__(self, context: Context[Any]) -> None:
        self._context = context
        self._is_started = False
        self._starting = asyncio.Lock()
        self._process = 0

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        async with self._starting:
            if not self._is_started:
                self._is_started, self._process = True, process_key()
                self._context.resources[id(self)] = self
                try:
                    await self._start()
                except BaseException:
                    self._abandon()
                    raise
        return self

    async def __aexit__(self, *_: object) -> None:
        if (task := self._abandon()) is not None:
            await asyncio.shield(task)

    def _abandon(self) -> asyncio.Task[None] | None:
        """End the resource in the background, unless it has ended or is a parent process's."""
        if self._process != process_key() or self._context.resources.pop(id(self), None) is None:
            return None
        return self._context.clean_up(self._stop())

    def _started(self, state: R | None) -> R:
        if state is None:
            raise RuntimeError(f"{type(self).__name__} has not started: use await or async with")
        return state

    async def _start(self) -> None:
        raise NotImplementedError

    async def _stop(self) -> None:
        raise NotImplementedError


def check_callback(callback: object) -> None:
    if callback is not None and not callable(callback):
        raise TypeError(f"callback must be callable, not {type(callback).__name__}")


async def notify(callback: Callable[[R], object], argument: R) -> None:
    """Call a function or a coroutine function, and log its exception."""
    task = asyncio.current_task()
    try:
        if inspect.isawaitable(result := callback(argument)):
            await result
    except BaseException as error:
        # The callback may have awaited another task, which was cancelled.
        is_foreign = isinstance(error, asyncio.CancelledError) and task and not task.cancelling()
        if not (isinstance(error, Exception) or is_foreign):
            raise
        log.exception("callback failed")
