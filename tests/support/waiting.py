"""Waiting for conditions. A timeout only ends a test that would hang, so it is generous."""

import asyncio
import inspect
import time
from collections.abc import Callable, Iterator
from typing import Any

Message = str | Callable[[], object]

TIMEOUT_S = 60.0
FIRST_PAUSE_S = 0.001
PAUSE_S_MAX = 0.05


def wait_until[T](
    condition: Callable[[], T | None],
    message: Message = "",
    *,
    timeout_s: float = TIMEOUT_S,
    interval_s: float | None = None,
) -> T:
    """Poll `condition` until its result is true, and return that result.

    Args:
        message: explains a timeout; a callable is evaluated only then.
        interval_s: a fixed pause between polls. By default it grows from 1 ms to 50 ms.
    """
    pauses = _pauses(condition, message, timeout_s, interval_s)
    while not (result := condition()):
        time.sleep(next(pauses))
    assert not inspect.isawaitable(result), "use async_wait_until"
    return result


async def async_wait_until(
    condition: Callable[[], Any],
    message: Message = "",
    *,
    timeout_s: float = TIMEOUT_S,
    interval_s: float | None = None,
) -> Any:
    """`wait_until` on the event loop. `condition` may be a coroutine function."""
    pauses = _pauses(condition, message, timeout_s, interval_s)
    while True:
        result = condition()
        if inspect.isawaitable(result):
            result = await result
        if result:
            return result
        await asyncio.sleep(next(pauses))


def _pauses(
    condition: Callable[[], object], message: Message, timeout_s: float, interval_s: float | None
) -> Iterator[float]:
    deadline = time.monotonic() + timeout_s
    pause_s = FIRST_PAUSE_S
    while time.monotonic() < deadline:
        yield pause_s if interval_s is None else interval_s
        pause_s = min(1.5 * pause_s, PAUSE_S_MAX)
    detail = message() if callable(message) else message
    raise AssertionError(f"timed out after {timeout_s:g} s: {detail or condition}")
