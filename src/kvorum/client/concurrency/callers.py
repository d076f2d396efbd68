"""Tells apart the threads and tasks that share a lock or an election object.

Any of them may release the object's current hold, whoever has acquired it. But a caller whose own
attempt has failed typically runs `finally: lock.release()` next, which would end the holder's
critical section. So a failed attempt records its caller as a *loser* of the current claim, and a
loser can neither release nor use that claim.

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
from weakref import WeakSet, ref

if TYPE_CHECKING:
    from kvorum.client.concurrency.claims import Claim

FunctionT = TypeVar("FunctionT", bound=Callable[..., Coroutine[Any, Any, Any]])


class Caller:
    """A task or a thread. Each `asyncio.to_thread` is a new one, because it has a new context."""

    def __init__(self, origin: object) -> None:
        self.origin = ref(origin)

    @property
    def is_running_task(self) -> bool:
        return isinstance(task := self.origin(), asyncio.Task) and not task.done()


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


@contextmanager
def competing(current: Callable[[], Claim | None]) -> Iterator[None]:
    """If the block fails to acquire, record that the caller has lost to the current claim."""
    caller = current_caller()
    try:
        yield
    except BaseException:
        if (claim := current()) is not None:
            claim.losers.add(caller)
        raise


def has_lost_to(claim: Claim) -> bool:
    caller = _caller.get()
    return caller is not claim.caller and caller in claim.losers


def spares(claim: Claim, competitors: WeakSet[Caller]) -> bool:
    """Return whether a release of a `Mutex` or an `Election` by this caller leaves `claim` alone.

    It does if the caller has lost to the claim. These two classes also allow a repeated release, by
    which time the next task may hold the lock. So a caller that has competed for the lock also
    spares the claim of any other task that is still running.
    """
    caller, owner = _caller.get(), claim.caller
    is_anothers = owner is not caller and owner.is_running_task
    return has_lost_to(claim) or (is_anothers and caller in competitors)
