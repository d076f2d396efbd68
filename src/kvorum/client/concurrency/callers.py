"""Tells apart the threads and tasks that share a lock or an election object.

docs/internals/client.md, "Locks", gives the rules. They are frozen: add no case.

Two context variables serve them. The `Caller` is whoever last tried to acquire in this context. The
`User` is whoever makes the present call, which may be a helper that has inherited the context. Both
stay the same in the task that `asyncio.wait_for` or a blocking call creates to run a method.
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
from weakref import WeakKeyDictionary, WeakSet, ref

if TYPE_CHECKING:
    from kvorum.client.concurrency.claims import Claim

FunctionT = TypeVar("FunctionT", bound=Callable[..., Coroutine[Any, Any, Any]])


def _task_or_thread() -> object:
    task = None if asyncio._get_running_loop() is None else asyncio.current_task()
    return task or threading.current_thread()


def _current_place() -> object:
    """Return the running task, or else the job of a `ThreadPoolExecutor`, or else the thread."""
    origin = _task_or_thread()
    frame = inspect.currentframe() if isinstance(origin, threading.Thread) else None
    while frame is not None:
        if frame.f_code.co_qualname == "_WorkItem.run":
            return frame.f_locals.get("self") or origin
        frame = frame.f_back
    return origin


def _unreleased(claims: frozenset[ref[Claim]]) -> frozenset[ref[Claim]]:
    return frozenset(one for one in claims if (claim := one()) and not claim.is_releasing)


class User:
    """The task, job or thread that makes a call, and the losses that its context was told of."""

    def __init__(self, place: object, previous: User | None) -> None:
        self.place = ref(place)
        self._losses: frozenset[ref[Claim]] = previous._losses if previous else frozenset()

    def add_loss(self, claim: Claim) -> None:
        self._losses = _unreleased(self._losses | {ref(claim)})

    def knows_loss(self, claim: Claim) -> bool:
        return ref(claim) in self._losses


class Caller:
    """A task, job or thread that acquires. It succeeds the `previous` caller of its context."""

    def __init__(self, place: ref[object], previous: Caller | None) -> None:
        self.place = place
        self.origin = ref(_task_or_thread())
        self._is_job = place() is not self.origin()
        self._job_claims: frozenset[ref[Claim]] = frozenset()
        """What the jobs of this context have acquired: a task may make each call in a new job."""
        self.failures: WeakKeyDictionary[Competitors, Caller] = WeakKeyDictionary()
        """For each object whose last attempt in this context has failed, who made that attempt."""
        if previous is None:
            return
        if self._is_job:
            self._job_claims = previous._job_claims
        for key in previous.failures.keyrefs():  # unlike `copy`, safe beside another thread
            if (competitors := key()) and (loser := previous.failures.get(competitors)):
                self.failures[competitors] = loser

    def add_claim(self, claim: Claim) -> None:
        if self._is_job:
            self._job_claims = _unreleased(self._job_claims | {ref(claim)})

    def has_acquired(self, claim: Claim) -> bool:
        return claim.caller is self or ref(claim) in self._job_claims

    def is_holder(self, claim: Claim) -> bool:
        """Like `has_acquired`, but a job on another thread may be a rival of the holder's job."""
        return self.has_acquired(claim) and self.origin() is claim.caller.origin()

    @property
    def is_running(self) -> bool:
        origin = self.origin()
        if isinstance(origin, asyncio.Task):
            return not origin.done()
        return origin in threading.enumerate()  # `is_alive` may raise for a greenlet's stand-in


_caller: ContextVar[Caller | None] = ContextVar("caller", default=None)
_user: ContextVar[User | None] = ContextVar("user", default=None)
is_blocking_call: ContextVar[bool] = ContextVar("is_blocking_call", default=False)
"""Whether the running task serves a blocking call, whose thread has already noted its user."""


def current_caller() -> Caller:
    return _caller.get() or note_caller()


def current_user() -> User:
    return _user.get() or _replace_user()


def note_caller() -> Caller:
    """Make the running task, job or thread the caller and the user in its context."""
    place = _replace_user().place
    if (caller := _caller.get()) is None or caller.place() is not place():
        _caller.set(caller := Caller(place, caller))
    return caller


def note_user() -> User:
    """Make the running task, job or thread the user in its context."""
    return current_user() if is_blocking_call.get() else _replace_user()


def _replace_user() -> User:
    place = _current_place()
    if (user := _user.get()) is None or user.place() is not place:
        _user.set(user := User(place, user))
    return user


def notes_caller(method: FunctionT) -> FunctionT:
    return _with_note(method, lambda _: note_caller())


def notes_user(method: FunctionT) -> FunctionT:
    return _with_note(method, lambda _: note_user())


def notes_user_of_guard(method: FunctionT) -> FunctionT:
    return _with_note(method, lambda kwargs: kwargs.get("guard") and note_user())


def _with_note(method: FunctionT, note: Callable[[dict[str, Any]], object]) -> FunctionT:
    """Wrap a coroutine function so that `note` gets the keyword arguments when it is called.

    The body would be too late: `asyncio.wait_for(lock.acquire(), 1)` may run it in a new task,
    whose context the caller never sees. So the wrapper is a plain function that returns the
    coroutine.
    """

    def call(*args: Any, **kwargs: Any) -> Any:
        note(kwargs)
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
        self._callers: WeakSet[Caller] = WeakSet()

    @contextmanager
    def attempt(self, current: Callable[[], Claim | None]) -> Iterator[None]:
        """Record the caller, and whether the block fails to acquire."""
        caller = current_caller()
        self._callers.add(caller)
        try:
            yield
        except BaseException:
            if (claim := current()) is not None:
                claim.losers.add(caller)
            if claim is None or not caller.is_holder(claim):
                self.add_failed(caller)
            raise
        caller.failures.pop(self, None)

    def add_failed(self, caller: Caller) -> None:
        caller.failures[self] = caller

    def discard(self, caller: Caller) -> None:
        self._callers.discard(caller)

    def may_use(self, claim: Claim, *, only_looks: bool = False) -> bool:
        """Return whether the user may release `claim`, and write under it.

        With `only_looks` this is also true for a former holder, which may be showing a status.
        """
        caller = _caller.get()
        if caller is None or caller is claim.caller:
            return True
        is_helper = current_user().place is not caller.place
        if is_helper and caller.is_holder(claim):
            return True
        competitor = caller.failures.get(self, caller)
        if competitor is claim.caller:  # it has tried again
            competitor = caller
        if competitor in claim.losers:
            return False
        has_failed = competitor.failures.get(self) is competitor
        has_held = caller in self._callers and not (is_helper or only_looks)
        return not ((has_failed or has_held) and claim.caller.is_running)
