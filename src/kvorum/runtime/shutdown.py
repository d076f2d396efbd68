"""Shutdowns that complete although their caller is cancelled."""

import asyncio
import sys
from collections.abc import Awaitable
from contextlib import AbstractContextManager, nullcontext


async def run_to_completion[T](work: Awaitable[T]) -> T:
    """Wait for `work` although the caller is cancelled, and only then raise the cancellation.

    This is for a shutdown of several steps, which must end by itself. `asyncio.shield` is not
    enough: the caller would go on at once, and its event loop may end before the work has. Nor is
    one `except CancelledError`, because anyio cancels a task again at every await.
    """
    task = asyncio.ensure_future(work)
    cancellation: asyncio.CancelledError | None = None
    while not task.done():
        try:
            with nullcontext() if cancellation is None else _shield_from_anyio():
                await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = cancellation or error
    if cancellation is not None:
        raise cancellation from (None if task.cancelled() else task.exception())
    return task.result()


def _shield_from_anyio() -> AbstractContextManager[object]:
    """Keep anyio, if it is in use, from cancelling the task in every iteration of the loop."""
    anyio = sys.modules.get("anyio")
    return nullcontext() if anyio is None else anyio.CancelScope(shield=True)
