"""Waiting for a condition, up to a deadline, or for the first of several coroutines."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from kvorum.ops.operation.errors import OperationError, ProgressCallback
from kvorum.runtime.clock import monotonic_s

POLL_INTERVAL_S: Final = 0.25


class WaitTimeoutError(OperationError):
    """A condition has not come true in time."""

    def __init__(self, failure: str, timeout_s: float, reason: str) -> None:
        super().__init__(f"{failure} in {timeout_s:g} s ({reason})")
        self.reason = reason


async def poll_until[T](
    look: Callable[[], Awaitable[T | str]],
    timeout_s: float,
    failure: str,
    on_change: ProgressCallback | None = None,
) -> T:
    """Return the first result of `look` that is not a string.

    A string says why the wait goes on. `on_change` gets each new one, and the last follows
    `failure` in the WaitTimeoutError.
    """
    deadline_s, reported = monotonic_s() + timeout_s, ""
    while isinstance(seen := await look(), str):
        if monotonic_s() > deadline_s:
            raise WaitTimeoutError(failure, timeout_s, seen)
        if on_change and seen != reported:
            on_change(reported := seen)
        await asyncio.sleep(POLL_INTERVAL_S)
    return seen


async def race[T](*work: Coroutine[Any, Any, T]) -> T:
    """Return or raise the outcome of the first coroutine to finish; cancel and await the rest."""
    tasks = [asyncio.create_task(coroutine) for coroutine in work]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
