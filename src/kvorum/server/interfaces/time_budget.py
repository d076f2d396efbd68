"""The one time budget of an event loop's long work: small requests go first.

Lists, watch catch-up, compaction, hashes, index saves and the sending of large responses run in
steps, which queue here round-robin. A turn runs steps for `TIME_SLICE_S`, however many clients
wait. The next turn starts once an iteration of the loop has found nothing else to do. So a request,
which takes several iterations, waits for one turn instead of one per iteration, and long work gets
all the idle time. On a saturated loop callbacks get a third, so that a watcher still catches
up, and a task gets one step per turn.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.clock import monotonic_s

TIME_SLICE_S: Final = 0.00025
SLICES_MAX: Final = 40
"""The longest turn, after other work has kept the loop busy."""
IDLE_ITERATION_S: Final = 0.00005
"""An iteration this short has served no request."""
BUSY_S_MAX: Final = 0.004
"""How long other work can delay a turn."""

_Step = Callable[[], object] | asyncio.Future[None]

_active: dict[asyncio.AbstractEventLoop, deque[_Step]] = {}
"""The queue of each loop that has long work."""


def call_in_turn(step: _Step) -> None:
    """Queue one step of long work: a callback, or a Future that wakes a task."""
    loop = asyncio.get_running_loop()
    if loop not in _active:
        for closed in [other for other in tuple(_active) if other.is_closed()]:
            _active.pop(closed, None)
        _active[loop] = deque()
        loop.call_soon(_turn, loop, TIME_SLICE_S)
    _active[loop].append(step)


def has_long_work() -> bool:
    """Return whether the running loop has long work."""
    return bool(_active) and asyncio.get_running_loop() in _active


async def next_turn() -> None:
    """Wait until a task may take one step of long work. Always yields to the loop."""
    waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    call_in_turn(waiter)
    await waiter


def _turn(loop: asyncio.AbstractEventLoop, slice_s: float) -> None:
    queue, until_s = _active[loop], monotonic_s() + slice_s
    try:
        while queue:
            step = queue.popleft()
            if not isinstance(step, asyncio.Future):
                step()
            elif not step.done():
                step.set_result(None)
                break  # its step runs in the next iteration, where no clock stops a second one
            if monotonic_s() >= until_s:
                break
    finally:
        loop.call_soon(_give_way, loop, None, 0.0)


def _give_way(loop: asyncio.AbstractEventLoop, since_s: float | None, last_s: float) -> None:
    """Time each iteration after a turn, until one is idle."""
    now_s = monotonic_s()
    if since_s is None:
        loop.call_soon(_give_way, loop, now_s, now_s)
    elif not _active[loop]:
        del _active[loop]
    elif now_s - last_s > IDLE_ITERATION_S and now_s - since_s < BUSY_S_MAX:
        loop.call_soon(_give_way, loop, since_s, now_s)
    else:
        _turn(loop, min(max(TIME_SLICE_S, (now_s - since_s) / 2), SLICES_MAX * TIME_SLICE_S))
