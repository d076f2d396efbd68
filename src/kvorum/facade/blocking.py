"""The bases of the blocking classes, which call their asynchronous twins on the background loop."""

from __future__ import annotations

import os
import queue
import sys
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, ClassVar, Final, Self

from kvorum.client.calls.direct import DirectCalls
from kvorum.client.calls.process import process_key
from kvorum.client.calls.retry import Deadline
from kvorum.client.concurrency.callers import acting_for, calling_thread
from kvorum.errors import WireError
from kvorum.facade.loop import Loop, run
from kvorum.facade.resource import R
from kvorum.facade.settings import describe_endpoints
from kvorum.proto.rpc_pb2 import WatchResponse

READ_AHEAD_MAX: Final = 16
"""The responses that a watch converts before its caller has taken the earlier events."""
UNARY_METHODS: Final = frozenset(
    {"get", "get_entry", "get_prefix", "leader", "put", "put_if_not_exists", "replace"}
    | {"delete", "delete_prefix", "transaction"}
)
"""The methods of `AsyncEtcd` that await only unary calls, and so can run in the caller's thread."""
CLOSING_METHODS: Final = frozenset({"__aexit__", "cancel", "close"})
"""They do nothing at interpreter shutdown, when the loop's thread has stopped."""


class Blocking:
    """The base of a blocking class. Its methods call those of an asynchronous twin."""

    _survives_fork: ClassVar[bool] = True
    """Whether a forked child gets a new twin. Otherwise it cannot use the object."""

    def __init__(self, new_twin: Callable[[], Any]) -> None:
        self._new_twin = new_twin
        self._twins = {process_key(): new_twin()}
        self._entered_in: set[int] = set()

    def __enter__(self) -> Self:
        self._acquire("__aenter__")
        self._entered_in.add(process_key())
        return self

    def __exit__(self, *details: object) -> None:
        if process_key() in self._entered_in:  # a child may leave a block that its parent entered
            self._call("__aexit__", *details)

    @property
    def _twin(self) -> Any:
        if (twin := self._twins.get(process_key())) is not None:
            return twin
        if not self._survives_fork:
            raise RuntimeError(f"this {type(self).__name__} belongs to the parent process")
        return self._twins.setdefault(process_key(), self._new_twin())

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        if name in CLOSING_METHODS and sys.is_finalizing():
            return None
        return run(partial(getattr(self._twin, name), *args, **kwargs))

    def _acquire(self, name: str) -> None:
        """Call a method whose effect must be undone if the caller is interrupted."""
        run(getattr(self._twin, name), self._twin._abandon)


class BlockingLock(Blocking):
    """The base of `Lock`. Its holder is the calling thread, not a task of the loop."""

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        with acting_for(calling_thread()):
            return super()._call(name, *args, **kwargs)

    def _acquire(self, name: str) -> None:
        with acting_for(calling_thread()):
            super()._acquire(name)

    def _read(self, name: str) -> Any:
        with acting_for(calling_thread()):
            return getattr(self._twin, name)


def guard_of(argument: object) -> Any:
    """Return the claim with which a `Lock` guards the calling thread's write."""
    if not isinstance(argument, BlockingLock):
        return argument
    with acting_for(calling_thread()):
        return argument._twin._guard()


class BlockingClient(Blocking):
    """The base of `Etcd`."""

    def __init__(self, new_twin: Callable[[], Any]) -> None:
        super().__init__(new_twin)
        self._inlines: dict[int, _Inline] = {}

    def __repr__(self) -> str:
        return f"{type(self).__name__}({describe_endpoints(self._twin.client)!r})"

    def __getstate__(self) -> dict[str, Any]:
        """Return the arguments. The copy connects anew, like the client of a forked child."""
        return vars(self) | {"_twins": {}, "_entered_in": set(), "_inlines": {}}

    def __copy__(self) -> Self:
        other = object.__new__(type(self))
        vars(other).update(vars(self))
        return other

    def __enter__(self) -> Self:
        self._entered_in.add(process_key())
        return self

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        if name in UNARY_METHODS:
            return (self._inlines.get(process_key()) or self._start()).call(name, args, kwargs)
        if name in CLOSING_METHODS and sys.is_finalizing():
            return None
        inline = self._inlines.get(process_key()) or self._start()
        try:
            return super()._call(name, *args, **kwargs)
        finally:
            if self._twin.client.transport.closed:
                inline.direct.close()
                inline.background.leave(inline)

    def _open(self) -> Any:
        """Return the twin, which from its first use lives as long as this object."""
        if process_key() not in self._inlines:
            self._start()
        return self._twin

    def _start(self) -> _Inline:
        twin = self._twin
        new = _Inline(twin)
        inline = self._inlines.setdefault(process_key(), new)
        if inline is new:
            new.background.spawn(twin.__aenter__)
            weakref.finalize(self, _close, twin, new, process_key()).atexit = False
        else:
            new.background.leave(new)
        return inline


class _Inline:
    """A copy of an `AsyncEtcd` whose unary calls block, so that its coroutines never suspend."""

    def __init__(self, twin: Any) -> None:
        self.background = Loop.enter(self)
        loop = self.background.loop
        self.direct = DirectCalls(twin.client.transport, loop, run)
        client = twin.client
        services = {
            name: _changed(getattr(client, name), _transport=self.direct)
            for name in ("kv", "leases")
        }
        client = _changed(client, **services)

        def discard(lease_id: int) -> None:
            with suppress(RuntimeError):  # another thread has closed the client
                loop.call_soon_threadsafe(twin._context.discard_lease, lease_id)

        context = _changed(twin._context, client=client, discard_lease=discard)
        self._twin = _changed(twin, client=client, _context=context)

    def call(self, name: str, args: tuple[object, ...], kwargs: dict[str, object]) -> Any:
        self.background.check_caller()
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


def _close(twin: Any, inline: _Inline, process: int) -> None:
    """Close a collected client, unless that would end a lease, a lock or a watch."""

    async def close() -> None:
        await twin.close()
        inline.background.leave(inline, wait=False)

    if process == process_key() and not twin._context.resources:
        with suppress(RuntimeError):  # the loop has ended
            inline.background.spawn(close)
    else:
        inline.background.strong_references.add(twin)


class BlockingWatch(Blocking):
    """The base of `Watch`. The caller takes events itself, so an interruption cannot lose one."""

    _survives_fork = False
    _background: Loop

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
        waiter: queue.SimpleQueue[None] = queue.SimpleQueue()
        background = self._background
        background.check_caller()
        try:
            self._waiters.add(waiter)
            if self._is_reading_ahead and not twin._events:
                background.receive(waiter, timeout_s)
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
            self._background = Loop.running()
            self._is_reading_ahead = True
            self._background.start(self._read_ahead(twin))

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
        except (WireError, UnicodeError):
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
        self._entered_in.add(process_key())
        return self

    def _call(self, name: str, /, *args: object, **kwargs: object) -> Any:
        if name == "sync":
            self._load()
        return super()._call(name, *args, **kwargs)

    def _load(self) -> Any:
        twin = self._twin
        if not twin._is_loaded:
            try:
                run(twin.__aenter__, twin._abandon)
            except BaseException:
                self._twins.pop(process_key(), None)  # the next read tries again
                raise
        return twin
