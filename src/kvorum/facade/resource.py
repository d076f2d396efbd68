"""What leases, locks, watches and caches share: their client, and how they start and end."""

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager
from typing import Any, Self

from kvorum.client import Client, ClientClosedError
from kvorum.client.background import PerLoop, result_of
from kvorum.client.calls.process import process_key
from kvorum.client.calls.retry import checked_timeout
from kvorum.errors import WireError
from kvorum.facade.values import Codec

log = logging.getLogger("kvorum.client")


class Context[T: str | bytes = str]:
    """The state of one `AsyncEtcd`."""

    def __init__(self, client: Client, codec: Codec[T]) -> None:
        self.client = client
        self.codec = codec
        self.resources: dict[int, Callable[[], Resource | None]] = {}
        """References, weak for some watches. By `id`, because a cache is not hashable."""
        self.is_closed = False
        self._waits = PerLoop(set[asyncio.Timeout])

    async def close(self) -> None:
        # Nothing is awaited before `Client.close`, so no cancellation can skip a step.
        self.is_closed, waits = True, self._waits.get()
        while waits:
            waits.pop().reschedule(0)
        for reference in list(self.resources.values()):
            if (resource := reference()) is not None:
                resource._abandon()
        await self.client.close()

    @asynccontextmanager
    async def until_closed(self) -> AsyncIterator[None]:
        """Interrupt the block with `ClientClosedError` when the client is closed."""
        if self.is_closed:
            raise ClientClosedError
        waits = self._waits.get()
        try:
            async with asyncio.timeout(None) as limit:
                waits.add(limit)
                try:
                    yield
                finally:
                    waits.discard(limit)
        except TimeoutError, WireError:
            if not self.is_closed:
                raise
            raise ClientClosedError from None


class Resource:
    """Starts on `await` or `async with`, and ends with the block or with its client.

    A start that has failed or was cancelled leaves nothing behind, and can be tried again.
    """

    def __init__(self, context: Context[Any]) -> None:
        self._context = context
        self._is_started = self._has_ended = False
        self._starting = asyncio.Lock()
        self._process = 0

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        async with self._starting:
            if self._context.is_closed:
                raise ClientClosedError
            if self._has_ended:
                raise RuntimeError(f"this {type(self).__name__} has ended: create a new one")
            if self._is_started:
                return self
            self._process = process_key()
            self._context.resources[id(self)] = self._reference()
            try:
                await self._start()
                self._is_started = True
            finally:
                if self._has_ended or not self._is_started:  # another task may have ended it
                    self._context.resources.pop(id(self), None)
                    self._stop()
        return self

    async def __aexit__(self, *_: object) -> None:
        if (cleanup := self._abandon()) is not None:
            await result_of(cleanup)

    def _abandon(self) -> asyncio.Task[None] | None:
        """End the resource without waiting, unless it has ended or is a parent process's."""
        if self._process != process_key() or self._context.resources.pop(id(self), None) is None:
            return None
        self._has_ended = True
        return self._stop()

    def _reference(self) -> Callable[[], Resource | None]:
        """Return the client's reference, by which the resource lives on if its caller drops it."""
        return lambda: self

    def _started[R](self, state: R | None) -> R:
        if state is None:
            raise RuntimeError(f"{type(self).__name__} has not started: use await or async with")
        return state

    async def _start(self) -> None:
        raise NotImplementedError

    def _stop(self) -> asyncio.Task[None] | None:
        """Undo a start, however far it got. Return the clean-up, if some of that takes time."""
        raise NotImplementedError


async def wait_at_most(wait: Callable[[], Awaitable[object]], timeout_s: float | None) -> None:
    """Run `wait`, and cancel it after `timeout_s`."""
    limit = asyncio.timeout(checked_timeout(timeout_s))
    try:
        async with limit:
            await wait()
    except TimeoutError:
        if not limit.expired():
            raise


def check_callback(callback: object) -> None:
    if callback is not None:
        check_function("callback", callback)


def check_function(name: str, function: object) -> None:
    if not callable(function):
        raise TypeError(f"{name} must be callable, not {type(function).__name__}")


async def notify[R](callback: Callable[[R], object], argument: R) -> None:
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
