"""Background tasks that report their end, and state that belongs to one event loop."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Literal

from kvorum.client.calls.classify import Kind, kind_of
from kvorum.client.errors import CRASHED, ClientClosedError, DeadlineExceededError
from kvorum.errors import Code, StatusError, WireError


def spawn(
    work: Coroutine[Any, Any, None], name: str, on_failure: Callable[[WireError], None]
) -> asyncio.Task[None]:
    """Run `work` in a task, and call `on_failure` if it raises or is cancelled."""

    def on_done(task: asyncio.Task[None]) -> None:
        error = ClientClosedError() if task.cancelled() else task.exception()
        if isinstance(error, WireError):
            on_failure(error)
        elif error is not None:
            failure = StatusError(Code.INTERNAL, f"{CRASHED} {name} failed: {error!r}")
            failure.__cause__ = error
            on_failure(failure)

    task = asyncio.create_task(work, name=name)
    task.add_done_callback(on_done)
    return task


async def stop(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks, and wait for those of this event loop, discarding their exceptions."""
    loop, own = asyncio.get_running_loop(), []
    for task in filter(None, tasks):
        if task.get_loop() is loop:
            task.cancel()
            own.append(task)
        elif not task.done():
            with suppress(RuntimeError):  # its loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)
    await asyncio.gather(*own, return_exceptions=True)


async def result_of[T](task: asyncio.Task[T]) -> T:
    """Wait for a task of the client, which goes on if the caller is cancelled."""
    await asyncio.wait([task])
    if task.cancelled():
        raise ClientClosedError
    return task.result()


async def race[T](slow: Awaitable[T], others: Awaitable[T]) -> T:
    """Return the first response to a slow attempt or to the attempts after it.

    Raises:
        WireError: One was rejected for good, or both have failed.
    """
    tasks = asyncio.ensure_future(slow), asyncio.ensure_future(others)
    try:
        while True:
            running = [task for task in tasks if not task.done()]
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            errors = {task: task.exception() for task in tasks if task.done()}
            for task in sorted(errors, key=lambda task: errors[task] is not None):  # success first
                error = errors[task]
                if not isinstance(error, WireError) or kind_of(error) is Kind.FINAL:  # no retry
                    return task.result()
            if len(errors) == len(tasks):
                # Prefer the timeout of `slow`: the others' error may say that nothing was sent.
                is_late = isinstance(errors[tasks[0]], DeadlineExceededError)
                return tasks[0 if is_late else 1].result()
    finally:
        await stop(*tasks)


class PerLoop[T]:
    """One object for each event loop: a second `asyncio.run` and a forked child get their own."""

    def __init__(self, new: Callable[[], T]) -> None:
        self._new = new
        self._objects: dict[asyncio.AbstractEventLoop, T] = {}

    def get(self) -> T:
        loop = asyncio.get_running_loop()
        if loop not in self._objects:
            for other in tuple(self._objects):
                if other.is_closed():
                    self._objects.pop(other, None)
            self._objects[loop] = self._new()
        return self._objects[loop]


class Cleanups:
    """Clean-ups that outlast a cancelled caller. The client waits for them before it closes."""

    def __init__(self) -> None:
        self._tasks = PerLoop(set[asyncio.Task[None]])

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task, tasks = asyncio.create_task(work, name="kvorum-clean-up"), self._tasks.get()
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    async def wait(self) -> None:
        while tasks := self._tasks.get():
            await asyncio.wait(tasks)


class LoopEvent(asyncio.Event):
    """An event that raises if it is awaited on another loop, where the wait would never end."""

    def __init__(self) -> None:
        super().__init__()
        self._owner = asyncio.get_running_loop()

    def wait(self) -> Coroutine[Any, Any, Literal[True]]:
        if asyncio.get_running_loop() is not self._owner and not self.is_set():
            raise RuntimeError("a watch, lease or cache belongs to the event loop that started it")
        return super().wait()

    def set(self) -> None:
        try:
            super().set()
        except RuntimeError:  # a waiter was left behind in a closed loop
            if not self._owner.is_closed():
                raise
