"""Tells apart the threads and tasks that share a lock or an election object.

Such an object acts on its current hold, whoever has acquired it, with one exception: a caller
cannot release or use the very hold that it lost to. Otherwise a `finally: lock.release()` after a
timeout would end the holder's critical section.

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
    """Note the caller of a coroutine function at the call, since another task may run it."""

    def call(*args: Any, **kwargs: Any) -> Any:
        note_caller()
        return method(*args, **kwargs)

    # Mocks and decorators ask `iscoroutinefunction`.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:  # 3.11 creates coroutines by an instruction, so the flag only describes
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

    These two also allow a competitor to release twice, which must not end the next task's hold.
    """
    caller, owner = _caller.get(), claim.caller
    is_anothers = owner is not caller and owner.is_running_task
    return has_lost_to(claim) or (is_anothers and caller in competitors)
