"""Blocking store I/O on daemon threads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import TypeVar

T = TypeVar("T")


async def to_daemon_thread(work: Callable[..., T], *arguments: object) -> T:
    """Run a blocking call in a daemon thread, so that a hung store cannot block process exit."""
    loop = asyncio.get_running_loop()
    result = loop.create_future()

    def run() -> None:
        try:
            value, error = work(*arguments), None
        except Exception as raised:  # re-raised in the awaiting task
            value, error = None, raised
        with suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(on_done, value, error)

    def on_done(value: T | None, error: Exception | None) -> None:
        if result.done():
            return  # the awaiting task was cancelled
        if error is None:
            result.set_result(value)
        else:
            result.set_exception(error)

    Thread(target=run, daemon=True).start()
    value: T = await result
    return value
