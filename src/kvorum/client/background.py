"""Background tasks that report their failure to a callback."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from kvorum.client.errors import ClientClosedError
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
            failure = StatusError(Code.INTERNAL, f"background task {name} failed: {error!r}")
            failure.__cause__ = error
            on_failure(failure)

    task = asyncio.create_task(work, name=name)
    task.add_done_callback(on_done)
    return task


async def stop(*tasks: asyncio.Task[Any] | None) -> None:
    """Cancel the tasks and wait for them, discarding their exceptions."""
    running = [task for task in tasks if task is not None]
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)
