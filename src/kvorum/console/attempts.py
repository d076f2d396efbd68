"""Finds out what has become of a write whose reply was lost.

A browser repeats a request if its connection closes without a reply, and so does a user. The repeat
would meet the first one's change as a conflict. So a page names each write, and a repeat gets the
first result. If the member's reply was lost, only the keys can tell.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from kvorum.errors import KvorumError

KEPT_MAX = 32
"""Few, because an error refers to its request, which may have megabytes."""

Result = dict[str, Any]
Outcome = Result | KvorumError
Write = Callable[[], Awaitable[Result]]
Find = Callable[[], Awaitable[Result | None]]
"""Returns the result of a write, if the keys show its effect."""


class UnknownOutcomeError(KvorumError):
    """A write may have been applied, or still may be. `cause` is the latest failure."""

    def __init__(self, cause: KvorumError) -> None:
        super().__init__(str(cause))
        self.cause = cause


class Attempts:
    """The most recent writes, by name."""

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[Outcome]] = {}

    async def run(self, name: str, write: Write, find: Find) -> Result:
        """Write, unless that has succeeded under this name. It goes on if the caller is cancelled.

        Raises:
            UnknownOutcomeError: this attempt or an earlier one may have been applied.
            KvorumError: the write has failed.
        """
        task = asyncio.create_task(_attempt(self._tasks.pop(name, None), write, find))
        self._tasks[name] = task
        if len(self._tasks) > KEPT_MAX:
            del self._tasks[next(iter(self._tasks))]
        if isinstance(outcome := await asyncio.shield(task), KvorumError):
            raise outcome
        return outcome


async def _attempt(earlier: asyncio.Task[Outcome] | None, write: Write, find: Find) -> Outcome:
    """Return the result of the `earlier` attempt, or else write. An error is returned too."""
    earlier_outcome = await earlier if earlier else None
    if isinstance(earlier_outcome, dict):
        return earlier_outcome
    try:
        return await write()
    except UnknownOutcomeError as error:
        unknown = error
    except KvorumError as error:
        if not isinstance(earlier_outcome, UnknownOutcomeError):
            return error
        # The earlier attempt may have been applied, and may be why this one has failed.
        unknown = UnknownOutcomeError(error)
    with suppress(KvorumError):
        return await find() or unknown
    return unknown
