"""What leases, locks, watches and caches share: their client, and how they start and end."""

import asyncio
import inspect
import logging
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, Self

from kvorum.client import Client, ClientClosedError
from kvorum.client.background import PerLoop, result_of
from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.calls.process import process_key
from kvorum.client.calls.retry import Deadline, checked_timeout
from kvorum.client.errors import DeadlineExceededError
from kvorum.errors import LeaseNotFoundError, TransientError, WireError
from kvorum.facade.values import Codec

START_SLACK_S: Final = 0.5
"""Lets the last request of a start time out by itself, because its error names the cause."""

log = logging.getLogger("kvorum.client")


class Interrupts:
    """Blocks of any tasks, which end early and without an error when `fire` is called."""

    def __init__(self) -> None:
        self._scopes: dict[asyncio.Timeout, tuple[asyncio.AbstractEventLoop, float]] = {}

    @asynccontextmanager
    async def scope(self, delay_s: float = 0.0) -> AsyncIterator[None]:
        """Cancel the block `delay_s` after a `fire`. Check for an earlier one inside the block."""
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._scopes[limit] = asyncio.get_running_loop(), delay_s
                try:
                    yield
                finally:
                    del self._scopes[limit]
        except TimeoutError:
            if not limit.expired():
                raise

    def fire(self) -> None:
        """End the open blocks. It takes no lock, so any thread or signal handler may call it."""
        for limit, (loop, delay_s) in self._scopes.copy().items():
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._interrupt, limit, loop.time() + delay_s)

    def _interrupt(self, limit: asyncio.Timeout, when_s: float) -> None:
        if limit in self._scopes and limit.when() is None:
            limit.reschedule(when_s)


class Context[T: str | bytes = str]:
    """The state of one `AsyncEtcd`."""

    def __init__(self, client: Client, codec: Codec[T]) -> None:
        self.client = client
        self.codec = codec
        self.resources: dict[int, Callable[[], Resource | None]] = {}
        """What `close` must end, held weakly for some watches. By `id`: a cache is not hashable."""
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

    _is_unawaited = False

    def __init__(self, context: Context[Any]) -> None:
        self._context = context
        self._is_started = self._has_ended = False
        self._starting = asyncio.Lock()
        self._process = 0

    def __del__(self) -> None:
        if self._is_unawaited:
            text = f"{type(self).__name__} was never started: use await or async with"
            warnings.warn(text, RuntimeWarning, stacklevel=2, source=self)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        self._is_unawaited = False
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
        self._is_unawaited = False
        if (cleanup := self._abandon()) is not None:
            await result_of(cleanup)

    def _warn_unless_awaited(self) -> Self:
        """Warn like a coroutine, if the caller drops this resource without starting it."""
        self._is_unawaited = True
        return self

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


async def keep_starting(
    client: Client,
    activity: str,
    attempt: Callable[[Callable[[], float | None]], Awaitable[None]],
    timeout_s: Timeout,
) -> None:
    """Repeat `attempt` through outages and alarms until `timeout_s`. By default, try it once.

    The argument of `attempt` returns the timeout of its next request.
    """
    if timeout_s is DEFAULT:
        return await attempt(lambda: client.transport.options.timeout_s)
    deadline, backoff = Deadline(timeout_s), client.transport.backoff()
    limit = asyncio.timeout(None if timeout_s is None else timeout_s + START_SLACK_S)
    try:
        async with limit:
            while True:
                try:
                    return await attempt(deadline.left_s)
                except (TransientError, LeaseNotFoundError) as error:
                    delay_s, left_s = backoff.next_delay_s(), deadline.left_s()
                    if left_s is not None and left_s <= delay_s:
                        raise
                    backoff.report(activity, error)
                await asyncio.sleep(delay_s)
    except TimeoutError:
        if not limit.expired():
            raise
        raise DeadlineExceededError(",".join(client.endpoints)) from None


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
