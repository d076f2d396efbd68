"""Which of the tasks or threads that share a lock or an election may use and release its hold.

The holder may. A caller that has itself tried to acquire through the same object may not: it is a
competitor. One that never tried acts for the holder, as a helper task or a pool's thread does.

The task that calls `acquire()` need not be the one that runs the coroutine: before Python 3.12,
`asyncio.wait_for` creates another. So `notes_caller` records the caller before the coroutine runs.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, TypeVar, cast
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    from kvorum.client.concurrency.claims import Claim

FunctionT = TypeVar("FunctionT", bound=Callable[..., Coroutine[Any, Any, Any]])


class ThreadCaller:
    """A thread or greenlet that makes blocking calls. Each `asyncio.to_thread` is a new one."""

    def __init__(self) -> None:
        self.thread = threading.current_thread()

    def done(self) -> bool:
        return self.thread not in threading.enumerate()


Caller = asyncio.Task[Any] | ThreadCaller

_thread: ContextVar[ThreadCaller] = ContextVar("thread")
_acting: ContextVar[Caller | None] = ContextVar("acting", default=None)
_ancestor: ContextVar[Caller | None] = ContextVar("ancestor", default=None)
"""The task that last tried to acquire in this context, which new tasks inherit."""


def current_caller() -> Caller | None:
    """Return the task or thread on whose behalf this code runs."""
    try:
        return _acting.get() or asyncio.current_task()
    except RuntimeError:  # called outside the event loop
        return None


def calling_thread() -> ThreadCaller:
    caller = _thread.get(None)
    if caller is None or caller.thread is not threading.current_thread():
        _thread.set(caller := ThreadCaller())
    return caller


@contextmanager
def acting_for(caller: Caller | None) -> Iterator[None]:
    token = _acting.set(caller)
    try:
        yield
    finally:
        with suppress(ValueError):  # the garbage collector closes a coroutine in another context
            _acting.reset(token)


def notes_caller(method: FunctionT, *, acquires: bool = False) -> FunctionT:
    """Make a coroutine function run on behalf of the task that calls it."""

    async def run(caller: Caller | None, args: Any, kwargs: Any) -> Any:
        with acting_for(caller):
            return await method(*args, **kwargs)

    def call(*args: Any, **kwargs: Any) -> Any:
        caller = current_caller()
        if acquires:
            _ancestor.set(caller)
        coroutine: Any = run(caller, args, kwargs)
        coroutine.__qualname__ = method.__qualname__  # for "was never awaited"
        return coroutine

    # Mocks and decorators ask `iscoroutinefunction`.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:  # 3.11 creates coroutines by an instruction, so the flag only describes
        code = call.__code__
        call.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return cast("FunctionT", update_wrapper(call, method))


def notes_competitor(method: FunctionT) -> FunctionT:
    """Like `notes_caller`, for a method that acquires."""
    return notes_caller(method, acquires=True)


class Callers:
    """The tasks and threads that have tried to acquire through one object."""

    def __init__(self) -> None:
        self._has_failed: WeakKeyDictionary[Caller, bool] = WeakKeyDictionary()

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Record whether the block, which acquires, fails."""
        callers = [one for one in (current_caller(), asyncio.current_task()) if one is not None]
        self._has_failed.update(dict.fromkeys(callers, False))
        try:
            yield
        except BaseException:
            self._has_failed.update(dict.fromkeys(callers, True))
            raise

    def permit_use(self, claim: Claim) -> bool:
        """Return whether the caller is the holder of `claim`, or acts for it."""
        caller = current_caller()
        if isinstance(caller, asyncio.Task) and caller not in self._has_failed:
            caller = _ancestor.get()  # `gather` and `wait_for` write in tasks of their own
        return self._permits(caller, claim)

    def _permits(self, caller: Caller | None, claim: Claim) -> bool:
        owner = claim.caller
        if caller is None or caller not in self._has_failed or caller in (claim.task, owner):
            return True
        return not self._has_failed[caller] and (owner is None or owner.done())

    def permit_release(self, claim: Claim | None) -> bool:
        """Record a release by the caller, and return whether it applies to `claim`."""
        caller = current_caller()
        is_permitted = claim is None or self._permits(caller, claim)
        if caller is not None and self._has_failed.get(caller):
            self._has_failed[caller] = False
            # A task may have started several attempts. This release is that of the failed one.
            if claim is not None and isinstance(caller, asyncio.Task):
                return claim.task is caller
        return is_permitted
