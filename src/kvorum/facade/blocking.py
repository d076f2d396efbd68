"""Runs the asynchronous classes for blocking callers, on one background loop per process.

No lock is waited for: one could be held during a `fork`, or be created before gevent's patching.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import queue
import selectors
import sys
import threading
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar, copy_context
from copy import copy
from functools import partial
from typing import Any, ClassVar, Final, Self

from kvorum.client.calls.direct import DirectCalls
from kvorum.client.calls.retry import Deadline
from kvorum.errors import WireError
from kvorum.facade.resource import R, check_callback, log
from kvorum.proto.rpc_pb2 import WatchResponse

CLEANUP_S_MAX: Final = 2.0
READ_AHEAD_MAX: Final = 16
"""The responses that a watch converts before its caller has taken the earlier events."""
UNARY_METHODS: Final = frozenset(
    {"get", "get_entry", "get_prefix", "leader", "put", "put_if_not_exists", "replace"}
    | {"delete", "delete_prefix", "transaction"}
)
"""The methods of `AsyncEtcd` that await only unary calls, and so can run in the caller's thread."""

_tasks: Final[Any] = asyncio.tasks
"""For a private function that has no type stub."""
_loops: dict[int, _Loop] = {}
"""By process ID. A child keeps its parent's objects: finalizers could write to shared sockets."""
_inbox: ContextVar[queue.SimpleQueue[Any]] = ContextVar("inbox")
"""The queue on which the current task's blocking caller waits."""


class _Loop:
    """An event loop in a daemon thread, which under gevent is a greenlet."""

    def __init__(self) -> None:
        # Not epoll or kqueue, whose state a forked child would share.
        selector: Any = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        selector.select = partial(self._select, selector.select)
        self.loop = asyncio.SelectorEventLoop(selector)
        self.thread_id = 0
        self.strong_references: set[object] = set()
        """Tasks and clients that nothing else refers to."""
        self._submitted: deque[Callable[[], object]] = deque()
        self._is_woken = False
        self._pid = os.getpid()
        self._outer: asyncio.AbstractEventLoop | None = None
        self._outer_task: object = None

    @staticmethod
    def current() -> _Loop:
        if (registered := _loops.get(os.getpid())) is None:
            new = _Loop()
            registered = _loops.setdefault(os.getpid(), new)
            if registered is new:
                threading.Thread(target=new._run, name="kvorum-client", daemon=True).start()
            else:
                new.loop.close()
        return registered

    def check_caller(self) -> None:
        if self.thread_id == threading.get_ident():
            raise RuntimeError("a blocking call on the client's own event loop would never return")

    def _run(self) -> None:
        self.thread_id = threading.get_ident()
        self._suspend_outer(None)
        self.loop.run_forever()

    def _select(self, select: Callable[[float | None], R], timeout: float | None) -> R:
        # Greenlets share the running loop, and Django refuses blocking calls if it sees one.
        asyncio._set_running_loop(self._outer)
        if self._outer_task is not None:
            _tasks._swap_current_task(self._outer, self._outer_task)
        ready = select(timeout)
        if os.getpid() != self._pid:  # a greenlet survives a fork, and must not read our sockets
            threading.Event().wait()
        self._suspend_outer(self.loop)
        return ready

    def _suspend_outer(self, loop: asyncio.AbstractEventLoop | None) -> None:
        """Replace the running loop of another greenlet by `loop`, until the next `_select`."""
        self._outer, self._outer_task = asyncio._get_running_loop(), None
        if sys.version_info >= (3, 14) and self._outer is not None:  # one current task per thread
            self._outer_task = _tasks._swap_current_task(self._outer, None)
        asyncio._set_running_loop(loop)

    def spawn(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Start `work` from any thread, without waiting for it."""
        self.loop.call_soon_threadsafe(lambda: self.start(work()))

    def start(self, work: Coroutine[Any, Any, object]) -> None:
        """Start `work` from the loop's own thread."""
        task = self.loop.create_task(work)
        self.strong_references.add(task)
        task.add_done_callback(self.strong_references.discard)

    def submit(self, callback: Callable[[], object]) -> None:
        """Schedule a callback from any thread. Concurrent ones share one wake-up of the loop."""
        self._submitted.append(callback)
        if not self._is_woken:
            self._is_woken = True
            self.loop.call_soon_threadsafe(self.run_submitted)

    def run_submitted(self) -> None:
        self._is_woken = False
        while self._submitted:
            self._submitted.popleft()()


def run(work: Callable[[], Awaitable[R]], undo: Callable[[], object] | None = None) -> R:
    """Run `work` on the background loop, and wait for its result.

    An exception in the waiting thread, such as KeyboardInterrupt, cancels the work and waits for
    its cleanup. If it succeeds nevertheless, `undo` is called on the loop.
    """
    background = _Loop.current()
    background.check_caller()
    loop, context = background.loop, copy_context()
    inbox: queue.SimpleQueue[Any] = queue.SimpleQueue()
    tasks: list[asyncio.Task[None]] = []
    results: list[R] = []

    async def main() -> None:
        _inbox.set(inbox)
        try:
            results.append(await work())
        except BaseException as error:
            inbox.put(error)
        else:
            inbox.put(None)

    def abandon() -> None:
        background.run_submitted()  # the interruption may have come before the wake-up
        for task in tasks:
            loop.call_soon(task.cancel)  # after its first step, so that a release still happens
            task.add_done_callback(lambda _: results and undo and undo())
        if all(task.done() for task in tasks):  # never submitted, or its outcome was taken
            loop.call_soon(inbox.put, None)

    try:
        background.submit(lambda: tasks.append(loop.create_task(main(), context=context)))
        while isinstance(message := inbox.get(), tuple):
            function, future = message
            loop.call_soon_threadsafe(_resolve, future, function())
    except BaseException:
        loop.call_soon_threadsafe(abandon)
        with suppress(queue.Empty):  # the program may exit next, and leave a lock's key behind
            inbox.get(timeout=CLEANUP_S_MAX)
        raise
    if message is not None:
        raise message
    return results[0]


def _resolve(future: asyncio.Future[R], result: R) -> None:
    if not future.done():
        future.set_result(result)


def in_caller(function: Callable[[Any], object]) -> Callable[[Any], Awaitable[Any]]:
    """Wrap `function`, so that it runs in the thread that waits for the current call."""

    def call(argument: object) -> Awaitable[Any]:
        future = asyncio.get_running_loop().create_future()
        _inbox.get().put((partial(function, argument), future))
        return future

    return call


def in_thread(callback: Callable[[Any], object] | None) -> Callable[[Any], Awaitable[Any]] | None:
    """Wrap `callback`, so that it runs in its own thread, where it may block and use the client."""
    if callback is None:
        return None
    check_callback(callback)
    if inspect.iscoroutinefunction(callback):
        raise TypeError("callback must be a plain function; an async one needs AsyncEtcd")
    calls: queue.SimpleQueue[tuple[object, asyncio.Future[None]] | None] = queue.SimpleQueue()

    def serve() -> None:
        while (item := calls.get()) is not None:
            argument, future = item
            try:
                callback(argument)
            except BaseException:
                log.exception("callback failed")
            future.get_loop().call_soon_threadsafe(_resolve, future, None)

    def call(argument: object) -> Awaitable[None]:
        future = asyncio.get_running_loop().create_future()
        calls.put((argument, future))
        return future

    threading.Thread(target=serve, name="kvorum-callback", daemon=True).start()
    weakref.finalize(call, calls.put, None).atexit = False
    return call


class Blocking:
    """The base of a blocking class. Its methods call those of an asynchronous twin."""

    _survives_fork: ClassVar[bool] = True
    """Whether a forked child gets a new twin. Otherwise it cannot use the object."""

    def __init__(self, new_twin: Callable[[], Any]) -> None:
        self._new_twin = new_twin
        self._twins = {os.getpid(): new_twin()}
        self._entered_in: set[int] = set()

    def __enter__(self) -> Self:
        self._acquire("__aenter__")
        self._entered_in.add(os.getpid())
        return self

    def __exit__(self, *details: object) -> None:
        if os.getpid() in self._entered_in:  # a child may leave a block that its parent entered
            self._call("__aexit__", *details)

    @property
    def _twin(self) -> Any:
        if (twin := self._twins.get(os.getpid())) is not None:
            return twin
        if not self._survives_fork:
            raise RuntimeError(f"this {type(self).__name__} belongs to the parent process")
        return self._twins.setdefault(os.getpid(), self._new_twin())

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        return run(partial(getattr(self._twin, name), *args, **kwargs))

    def _acquire(self, name: str) -> None:
        """Call a method whose effect must be undone if the caller is interrupted."""
        run(getattr(self._twin, name), self._twin._abandon)


class BlockingClient(Blocking):
    """The base of `Etcd`."""

    def __init__(self, new_twin: Callable[[], Any]) -> None:
        super().__init__(new_twin)
        self._inlines: dict[int, _Inline] = {}

    def __enter__(self) -> Self:
        self._entered_in.add(os.getpid())
        return self

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        inline = self._inlines.get(os.getpid()) or self._start()
        if name in UNARY_METHODS:
            return inline.call(name, args, kwargs)
        try:
            return super()._call(name, *args, **kwargs)
        finally:
            if self._twin.client.transport.closed:
                inline.direct.close()

    def _open(self) -> Any:
        """Return the twin, which from its first use lives as long as this object."""
        if os.getpid() not in self._inlines:
            self._start()
        return self._twin

    def _start(self) -> _Inline:
        twin = self._twin
        new = _Inline(twin)
        inline = self._inlines.setdefault(os.getpid(), new)
        if inline is new:
            _Loop.current().spawn(twin.__aenter__)
            weakref.finalize(self, _close, twin, os.getpid()).atexit = False
        return inline


class _Inline:
    """A copy of an `AsyncEtcd` whose unary calls block, so that its coroutines never suspend."""

    def __init__(self, twin: Any) -> None:
        self._background = _Loop.current()
        self.direct = DirectCalls(twin.client.transport, self._background.loop, run)
        client = twin.client
        services = {
            name: _changed(getattr(client, name), _transport=self.direct)
            for name in ("kv", "leases")
        }
        client = _changed(client, **services)
        self._twin = _changed(twin, client=client, _context=_changed(twin._context, client=client))

    def call(self, name: str, args: tuple[object, ...], kwargs: dict[str, object]) -> Any:
        self._background.check_caller()
        try:
            getattr(self._twin, name)(*args, **kwargs).send(None)
        except StopIteration as done:
            return done.value
        raise AssertionError(f"{name} awaits more than unary calls")


def _changed(original: R, **attributes: object) -> R:
    other = copy(original)
    for name, value in attributes.items():
        setattr(other, name, value)
    return other


def _close(twin: Any, pid: int) -> None:
    """Close a collected client, unless that would end a lease, a lock or a watch."""
    if pid == os.getpid() and not twin._context.resources:
        _Loop.current().spawn(twin.close)
    else:
        _loops[pid].strong_references.add(twin)


class BlockingWatch(Blocking):
    """The base of `Watch`. The caller takes events itself, so an interruption cannot lose one."""

    _survives_fork = False

    def __init__(self, new_twin: Callable[[], Any]) -> None:
        super().__init__(new_twin)
        self._is_reading_ahead = False
        self._ahead_count = self._filling_count = 0
        self._waiters: set[queue.SimpleQueue[None]] = set()
        self._ready: deque[Any] | None = None
        """The twin's events once they are known to be the caller's, unless this is a child."""

    def _poll(self, timeout_s: float | None) -> Any:
        twin = self._twin
        deadline = None
        while True:
            if twin._events and twin._callback is None:
                try:
                    return twin._events.popleft()
                except IndexError:  # another thread was first
                    pass
            if twin._is_cancelled or (deadline and deadline.passed):
                return None
            deadline = deadline or Deadline(timeout_s)
            if self._is_reading_ahead:
                self._wait(twin, deadline.left_s())
            else:
                run(partial(self._fill, twin, deadline.left_s()))

    def _wait(self, twin: Any, timeout_s: float | None) -> None:
        _Loop.current().check_caller()
        waiter: queue.SimpleQueue[None] = queue.SimpleQueue()
        try:
            self._waiters.add(waiter)
            if self._is_reading_ahead and not twin._events:
                waiter.get(timeout=timeout_s and min(timeout_s, threading.TIMEOUT_MAX))
        except queue.Empty:
            pass
        finally:
            self._waiters.discard(waiter)

    async def _fill(self, twin: Any, timeout_s: float | None) -> None:
        """Wait for events, and then read ahead. The two would take each other's responses."""
        if self._is_reading_ahead:
            return
        self._filling_count += 1
        try:
            await twin._fill(timeout_s)
        finally:
            self._filling_count -= 1
        self._ready = twin._events
        _read_watches.add(self)
        if not self._filling_count:
            self._is_reading_ahead = True
            _Loop.current().start(self._read_ahead(twin))

    async def _read_ahead(self, twin: Any) -> None:
        """Convert responses while the caller keeps up, so that it need not wake the loop."""
        is_behind = False
        try:
            while not is_behind and not twin._is_cancelled:
                twin._watcher.take = partial(self._take, twin)
                events = await twin._next_events()
                is_behind = bool(twin._events)
                twin._events.extend(events)
                self._wake()
        except WireError:
            pass  # `_fill` raises it again, once the caller has taken the events
        finally:
            twin._watcher.take = None
            self._is_reading_ahead = False
            self._wake()

    def _take(self, twin: Any, response: WatchResponse) -> bool:
        """Hand a response straight to the caller, which saves an iteration of the loop."""
        self._ahead_count = self._ahead_count + 1 if twin._events else 0
        if self._ahead_count >= READ_AHEAD_MAX:
            return False
        try:
            twin._events.extend(twin._context.codec.events(response))
        except UnicodeError:  # must not end the other watches of the stream
            return False
        self._wake()
        return True

    def _wake(self) -> None:
        for waiter in tuple(self._waiters):
            waiter.put(None)


_read_watches: weakref.WeakSet[BlockingWatch] = weakref.WeakSet()


def _forget_ready_events() -> None:
    for watch in _read_watches:
        watch._ready = None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_ready_events)


class BlockingCache(Blocking):
    """The base of `Cache`. A forked child loads its own copy on first use."""

    def __enter__(self) -> Self:
        self._load()
        self._entered_in.add(os.getpid())
        return self

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        twin = self._load() if name == "sync" else self._twin
        return run(partial(getattr(twin, name), *args, **kwargs))

    def _load(self) -> Any:
        twin = self._twin
        if not twin._is_loaded:
            try:
                run(twin.__aenter__, twin._abandon)
            except BaseException:
                self._twins.pop(os.getpid(), None)  # the next read tries again
                raise
        return twin


def twin_of(argument: object) -> Any:
    return argument._twin if isinstance(argument, Blocking) else argument
