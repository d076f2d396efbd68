"""Signal handling: clean up on SIGINT, SIGTERM and SIGHUP before the process exits.

cleanup_on_signal  for synchronous work: unwind the stack, then die of the signal
interrupt_event    for work on an event loop that stops gracefully
"""

from __future__ import annotations

import signal
import sys
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

from kvorum.cli import die_of, die_of_interrupts

if TYPE_CHECKING:
    import asyncio

_END_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
if sys.platform == "win32":
    _SIGNALS: Final = _END_SIGNALS
else:
    _SIGNALS: Final = (*_END_SIGNALS, signal.SIGHUP)
T = TypeVar("T")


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
    """
    before = {signum: signal.getsignal(signum) for signum in _SIGNALS}
    for one, handler in before.items():
        if handler is not signal.SIG_IGN:
            signal.signal(one, _interrupt)
    try:
        yield
    except _InterruptedError as interrupted:
        die_of(interrupted.signal_number)
    finally:
        for one, handler in before.items():
            signal.signal(one, handler)


def _interrupt(signal_number: int, frame: FrameType | None) -> NoReturn:
    # Ignore further signals while the cleanup runs.
    for signum in _SIGNALS:
        signal.signal(signum, signal.SIG_IGN)
    raise _InterruptedError(signal_number)


@asynccontextmanager
async def interrupt_event(grace_s: float | None = None) -> AsyncIterator[asyncio.Event]:
    """Yield an event that SIGINT or SIGTERM sets. A second signal has no further effect.

    If the loop still runs `grace_s` after the signal, the process dies of it.
    """
    import asyncio  # noqa: PLC0415 - etcdutl runs without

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


async def unless_interrupted(event: asyncio.Event, work: Coroutine[Any, Any, T]) -> T | None:
    """Return the result of `work`, or cancel it and return None if `event` is set first."""
    import asyncio  # noqa: PLC0415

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
