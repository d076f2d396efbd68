"""Tracks which of the tasks that share a `Mutex` or an `Election` may release it.

The task that calls `acquire()` need not be the one that runs the coroutine: before Python 3.12,
`asyncio.wait_for` creates another. So the public methods are plain functions that record their
caller and return a coroutine. They are marked as coroutine functions, for mocks and decorators.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from kvorum.client.concurrency.claims import Claim, Task

FunctionT = TypeVar("FunctionT", bound=Callable[..., Coroutine[Any, Any, Any]])


def coroutine_function(function: FunctionT) -> FunctionT:
    """Make `iscoroutinefunction` true of a plain function that returns a coroutine."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(function)
    # 3.11 has no marker. It creates coroutines by an instruction, so the flag only describes.
    code = function.__code__
    function.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return function


def calling_task() -> Task | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # called outside the event loop
        return None


class Callers:
    """The tasks that have tried to acquire through one object."""

    def __init__(self) -> None:
        self._has_failed: WeakKeyDictionary[Task, bool] = WeakKeyDictionary()

    def add(self, task: Task | None, *, has_failed: bool = False) -> Task | None:
        if task is not None:
            self._has_failed[task] = has_failed
        return task

    @contextmanager
    def attempt(self, caller: Task | None) -> Iterator[None]:
        """Record whether the block, which acquires for `caller`, fails."""
        has_failed = True
        try:
            yield
            has_failed = False
        finally:
            for task in (caller, asyncio.current_task()):
                self.add(task, has_failed=has_failed)

    def permit_release(self, caller: Task | None, claim: Claim | None) -> bool:
        """Record a release by `caller`, and return whether it applies to `claim`.

        It does not if it follows a failed attempt, or repeats a release while another task is the
        holder. A task that never tried to acquire releases on behalf of the holder.
        """
        if caller is None or caller not in self._has_failed:
            return True
        has_failed, self._has_failed[caller] = self._has_failed[caller], False
        if claim is None or claim.task is caller:
            return True
        owner = claim.caller
        return not has_failed and (owner is None or owner is caller or owner.done())
