"""Work with a store, on a thread that nobody waits for at the end: a store may hang."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import TypeVar

T = TypeVar("T")


async def apart(work: Callable[..., T], *arguments: object) -> T:
    """As `asyncio.to_thread`, but the program can end while the thread still runs."""
    loop = asyncio.get_running_loop()
    result = loop.create_future()

    def run() -> None:
        try:
            found, error = work(*arguments), None
        except Exception as raised:  # who waits gets it
            found, error = None, raised
        with suppress(RuntimeError):  # the program is ending
            loop.call_soon_threadsafe(tell, found, error)

    def tell(found: T | None, error: Exception | None) -> None:
        if result.done():
            return  # who waited was cancelled
        if error is None:
            result.set_result(found)
        else:
            result.set_exception(error)

    Thread(target=run, daemon=True).start()
    found: T = await result
    return found
