"""Work on long lists that yields to the event loop between steps."""

from collections.abc import AsyncIterator, Generator, Hashable, Iterable
from heapq import merge
from itertools import islice
from typing import Any, Final

from kvorum.server.scheduling.time_budget import next_turn

STEP_ITEMS: Final = 2000
"""Items per step: a few milliseconds."""


async def in_steps[T: Any](items: Iterable[T]) -> AsyncIterator[list[T]]:
    """Yield the items in batches. Other requests are served between two of them."""
    remaining = iter(items)
    while batch := list(islice(remaining, STEP_ITEMS)):
        yield batch
        if len(batch) == STEP_ITEMS:
            await next_turn()


async def sorted_in_steps[T: Any](items: Iterable[T]) -> list[T]:
    """Sort without blocking the event loop. `items` must not change meanwhile."""
    runs = [sorted(batch) async for batch in in_steps(items)]
    return [item async for batch in in_steps(merge(*runs)) for item in batch]


async def run_steps[T: Any](steps: Generator[None, None, T], owner: Hashable) -> T:
    """Run a generator to its result, one step per turn of `owner`."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        await next_turn(owner)
