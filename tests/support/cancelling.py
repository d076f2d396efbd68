"""Cancellation as anyio, and so Starlette and FastAPI, deliver it."""

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any


def cancel_repeatedly(task: asyncio.Task[Any]) -> None:
    """Cancel `task` in every iteration of the event loop, until it has ended."""
    if task.cancel():
        task.get_loop().call_soon(cancel_repeatedly, task)


class _Suspensions:
    """Runs a coroutine, and cancels its task at the suspension with a given number."""

    def __init__(self, work: Coroutine[Any, Any, None], number: int, how: str) -> None:
        self._work, self._number, self._how = work, number, how
        self.count = 0

    def __await__(self) -> Generator[Any]:
        task, error = asyncio.current_task(), None
        cancel = (lambda one: one.cancel()) if self._how == "once" else cancel_repeatedly
        while True:
            try:
                awaited = self._work.send(None) if error is None else self._work.throw(error)
            except StopIteration:
                return
            self.count += 1
            if self.count == self._number and self._how == "late" and awaited is not None:
                awaited.add_done_callback(lambda _: cancel(task))  # before the task wakes up
            elif self.count == self._number:
                cancel(task)
            try:
                error = yield awaited
            except BaseException as raised:
                error = raised


async def is_cancelled_at(work: Coroutine[Any, Any, None], number: int, how: str) -> bool:
    """Run `work` in a task, and return False if it has ended before that suspension.

    `how` is `once` or `repeatedly`, from the start of the suspension, or `late`: repeatedly, from
    the moment that the awaited result is there.
    """
    suspensions = _Suspensions(work, number, how)
    task = asyncio.ensure_future(suspensions)
    await asyncio.wait([task], timeout=60)
    if suspensions.count < number:
        task.result()
        return False
    assert task.cancelled(), task
    return True
