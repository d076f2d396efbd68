"""Tracks which of the tasks that share a `Mutex` or an `Election` may release it.

The task that calls `acquire()` need not be the one that runs the coroutine: before Python 3.12,
`asyncio.wait_for` creates another. So the public methods are plain functions that record their
caller and return a coroutine.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from kvorum.client.concurrency.claims import Claim, Task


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
