"""Signal handling: clean up on SIGINT, SIGTERM and SIGHUP before the process exits.

cleanup_on_signal  for synchronous work: unwind the stack, then die of the signal
interrupt_event    for work on an event loop that stops gracefully
"""

import signal
import sys
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from types import FrameType
from typing import Any, Final
lazy import asyncio

from kvorum.cli import die_of, die_of_interrupts

_END_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
if sys.platform == "win32":
    _SIGNALS: Final = _END_SIGNALS
else:
    _SIGNALS: Final = (*_END_SIGNALS, signal.SIGHUP)
_BLOCKED_S: Final = 0.5


class _InterruptedError(KeyboardInterrupt):
    """Unwinds the stack past every `except Exception`.

    It is a KeyboardInterrupt because asyncio lets no other exception out of a callback.
    """

    def __init__(self, signal_number: int) -> None:
        super().__init__(signal_number)
        self.signal_number = signal_number


@contextmanager
def cleanup_on_signal() -> Iterator[None]:
    """Unwind the stack on SIGINT, SIGTERM or SIGHUP so that cleanup runs; then die of the signal.

    Without this they terminate the process at once. An ignored signal (`nohup`) stays ignored.

    An exception in the middle of asyncio's own code can lose a task's wake-up. That task then never
    ends, and `asyncio.run` waits for it for ever. So while an event loop runs, the exception comes
    from a callback. A loop that does not get to it is in a blocking call, which a timer interrupts.
    """
    pending: list[_InterruptedError] = []

    def raise_pending(*_: object) -> None:
        if pending:
            raise pending.pop()

    def on_signal(signal_number: int, _frame: FrameType | None) -> None:
        for signum in _SIGNALS:  # while the cleanup runs
            signal.signal(signum, signal.SIG_IGN)
        pending.append(_InterruptedError(signal_number))
        if sys.platform != "win32" and (loop := _running_loop()):
            loop.call_soon_threadsafe(raise_pending)
            signal.signal(signal.SIGALRM, raise_pending)
            signal.setitimer(signal.ITIMER_REAL, _BLOCKED_S)
        else:
            raise_pending()

    before = {signum: signal.getsignal(signum) for signum in _SIGNALS}
    for one, handler in before.items():
        if handler is not signal.SIG_IGN:
            signal.signal(one, on_signal)
    try:
        try:
            yield
        finally:
            raise_pending()  # the loop has ended before its callback
    except _InterruptedError as interrupted:
        die_of(interrupted.signal_number)
    finally:
        for one, handler in before.items():
            signal.signal(one, handler)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        loop: asyncio.AbstractEventLoop = sys.modules["asyncio"].get_running_loop()
    except KeyError, AttributeError, RuntimeError:  # asyncio is not imported, or no loop runs
        return None
    return loop


@asynccontextmanager
async def interrupt_event(grace_s: float | None = None) -> AsyncIterator[asyncio.Event]:
    """Yield an event that SIGINT or SIGTERM sets. A second signal has no further effect.

    If the loop still runs `grace_s` after the signal, the process dies of it.
    """
    loop, event = asyncio.get_running_loop(), asyncio.Event()

    def on_signal(number: int) -> None:
        event.set()
        if grace_s is not None:
            loop.call_later(grace_s, die_of, number)

    for signum in _END_SIGNALS:
        if sys.platform == "win32":  # its event loops have no signal handlers
            signal.signal(signum, lambda number, _: loop.call_soon_threadsafe(on_signal, number))
        else:
            loop.add_signal_handler(signum, on_signal, signum)
    try:
        yield event
    finally:
        for signum in _END_SIGNALS:
            if sys.platform == "win32":
                signal.signal(signum, signal.SIG_DFL)
            else:
                loop.remove_signal_handler(signum)
        die_of_interrupts()


async def unless_interrupted[T](event: asyncio.Event, work: Coroutine[Any, Any, T]) -> T | None:
    """Return the result of `work`, or cancel it and return None if `event` is set first."""
    task = asyncio.ensure_future(work)
    waiting = asyncio.ensure_future(event.wait())
    try:
        await asyncio.wait((task, waiting), return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            return task.result()
        return None
    finally:
        for future in (task, waiting):
            if not future.done():
                future.cancel()
                with suppress(asyncio.CancelledError):
                    await future
