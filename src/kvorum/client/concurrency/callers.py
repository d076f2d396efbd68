"""Tells apart the threads and tasks that share a lock or an election object.

One that has never tried to acquire acts for the holder, as a helper task or a pool's thread does.
One that has tried is a competitor: its `finally: lock.release()` after a timeout, or a second
release, would end another's critical section. So it can neither release nor use

- the claim of another caller that is still running. One that has finished has handed it over.
- a claim that it has lost to, because that was current when its attempt failed.

The caller is kept in a context variable, so it stays the same in the tasks that `asyncio.wait_for`
and `asyncio.gather` create for it, and in the task that runs its blocking call.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, TypeVar, cast
from weakref import WeakKeyDictionary, ref

if TYPE_CHECKING:
    from kvorum.client.concurrency.claims import Claim

FunctionT = TypeVar("FunctionT", bound=Callable[..., Coroutine[Any, Any, Any]])


class Caller:
    """A task or a thread. Each `asyncio.to_thread` is a new one, because it has a new context."""

    def __init__(self, origin: object) -> None:
        self.origin = ref(origin)

    @property
    def is_running(self) -> bool:
        origin = self.origin()
        if isinstance(origin, asyncio.Task):
            return not origin.done()
        return origin in threading.enumerate()  # `is_alive` may raise for a greenlet's stand-in


_caller: ContextVar[Caller | None] = ContextVar("caller", default=None)


def current_caller() -> Caller:
    return _caller.get() or note_caller()


def note_caller() -> Caller:
    """Make the running task, or else this thread, the caller in its context."""
    origin: object = threading.current_thread()
    if asyncio._get_running_loop() is not None:
        origin = asyncio.current_task() or origin
    if (caller := _caller.get()) is None or caller.origin() is not origin:
        _caller.set(caller := Caller(origin))
    return caller


def notes_caller(method: FunctionT) -> FunctionT:
    """Decorate a coroutine function so that its caller is noted when it is called.

    The body would be too late: `asyncio.wait_for(lock.acquire(), 1)` may run it in a new task,
    whose context the caller never sees. So the wrapper is a plain function that returns the
    coroutine.
    """

    def call(*args: Any, **kwargs: Any) -> Any:
        note_caller()
        return method(*args, **kwargs)

    # Mocks and decorators ask `iscoroutinefunction`, so the wrapper must pass for one. Python 3.11
    # can say so only with the code flag. Setting it is harmless there, because a bytecode
    # instruction creates a coroutine, not the flag.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        code = call.__code__
        call.__code__ = code.replace(co_flags=code.co_flags | inspect.CO_COROUTINE)
    return cast("FunctionT", update_wrapper(call, method))


class Competitors:
    """The callers that have tried to acquire through one object. Any thread may ask about them."""

    def __init__(self) -> None:
        self._has_failed: WeakKeyDictionary[Caller, bool] = WeakKeyDictionary()

    @contextmanager
    def attempt(self, current: Callable[[], Claim | None]) -> Iterator[None]:
        """Record the caller, and whether the block fails to acquire."""
        caller = current_caller()
        self._has_failed.setdefault(caller, False)
        try:
            yield
        except BaseException:
            if (claim := current()) is not None:
                claim.losers.add(caller)
            self._has_failed[caller] = claim is None or claim.caller is not caller
            raise
        self._has_failed[caller] = False

    def add_failed(self, caller: Caller) -> None:
        self._has_failed[caller] = True

    def discard(self, caller: Caller) -> None:
        self._has_failed.pop(caller, None)

    def may_use(self, claim: Claim) -> bool:
        """Return whether the caller may release `claim`, and write under it."""
        caller = _caller.get()
        return caller is None or _permits(claim, caller, caller in self._has_failed)

    def may_see(self, claim: Claim) -> bool:
        """Like `may_use`, but also true for a former holder, which may be showing a status."""
        caller = _caller.get()
        return caller is None or _permits(claim, caller, self._has_failed.get(caller, False))


def _permits(claim: Claim, caller: Caller, is_rival: bool) -> bool:
    if caller is claim.caller:
        return True
    return caller not in claim.losers and not (is_rival and claim.caller.is_running)
