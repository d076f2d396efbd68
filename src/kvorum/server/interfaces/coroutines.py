"""Coroutines for the compiled modules, which must not define any (docs/internals/hot-path.md)."""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Any, NoReturn

from kvorum.errors import WireError, drop_tracebacks


class Deferred[T]:
    """Calls `start` when it is awaited. Unlike a coroutine, it may be dropped without a warning."""

    __slots__ = ("_start",)

    def __init__(self, start: Callable[[], Awaitable[T]]) -> None:
        self._start = start

    def __await__(self) -> Generator[Any, None, T]:
        return self._start().__await__()


def discard_error(future: asyncio.Future[Any]) -> None:
    """Retrieve the error of a done future that nobody awaits, so that it is in no reference cycle.

    A task also keeps its CancelledError until then, whose frames may refer to the task.
    """
    with suppress(asyncio.CancelledError):
        drop_tracebacks(future.exception())


def cancel_and_forget(future: asyncio.Future[Any]) -> None:
    """Cancel a future that nobody will await."""
    if future.cancel():
        future.add_done_callback(discard_error)


async def shared_result[T](future: asyncio.Future[T]) -> T:
    """Await a future that goes on if the caller is cancelled.

    `asyncio.shield` prints a traceback if it fails after that.
    """
    future.add_done_callback(lambda done: done.cancelled() or done.exception())
    await asyncio.wait((future,))
    return future.result()


async def completion_of(start: Callable[[], object]) -> None:
    """Call `start`, and wait for its result if that is a Future."""
    result = start()
    if isinstance(result, asyncio.Future):
        await result


async def raise_after(
    start: Callable[[], asyncio.Future[Any]] | None, error: WireError
) -> NoReturn:
    """Raise `error` once the work has succeeded or failed. A cancellation leaves it running."""
    if start is not None:
        with suppress(WireError):
            await shared_result(start())
    raise error
