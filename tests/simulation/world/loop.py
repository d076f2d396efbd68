"""An asyncio event loop on a simulated thread."""

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from heapq import heappop, heappush
from math import inf
from typing import Any

from tests.simulation.world.kernel import Thread
from tests.simulation.world.transport import Transport

ITERATION_S = 1e-5
"""The least time between two iterations of a busy loop, in which other threads run."""


class Handle:
    """`asyncio.Handle` and `TimerHandle`, without their costly support for debugging."""

    __slots__ = ("arguments", "callback", "context", "due_s")

    def __init__(self, callback: Any, arguments: tuple[Any, ...], context: Context | None) -> None:
        self.callback, self.arguments = callback, arguments
        self.context = copy_context() if context is None else context

    def cancel(self) -> None:
        self.callback = self.arguments = None

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.due_s


class Loop(asyncio.AbstractEventLoop):
    def __init__(self, thread: Thread) -> None:
        self.thread = thread
        self.process = thread.process
        self.time = thread.process.monotonic
        self._ready: deque[Handle] = deque()
        self._timers: list[tuple[float, int, Handle]] = []
        self._order = itertools.count()
        self._is_idle = False
        self._task: asyncio.Task[Any] | None = None

    def run_until_complete(self, main: Coroutine[Any, Any, Any]) -> Any:
        thread, ready, timers, rate = self.thread, self._ready, self._timers, self.process.rate
        thread.loop = self
        asyncio._set_running_loop(self)
        task = self.create_task(main)
        while not task.done():
            if ready:
                thread.park(ITERATION_S + self.process.wait_for_cpu_s())
            else:
                while timers and timers[0][2].callback is None:
                    heappop(timers)
                self._is_idle = True
                thread.park(max(timers[0][0] - self.time(), 0) / rate + 1e-6 if timers else inf)
                self._is_idle = False
            now_s = self.time()
            while timers and timers[0][0] <= now_s:
                ready.append(heappop(timers)[2])
            for _ in range(len(ready)):
                handle = ready.popleft()
                try:
                    if handle.callback is not None:
                        handle.context.run(handle.callback, *handle.arguments)
                except (Exception, asyncio.CancelledError) as error:
                    self.call_exception_handler({"exception": error})
        asyncio._set_running_loop(None)
        thread.loop = None
        return task.result()

    # asyncio keeps the running loop and task per OS thread, which all greenlets share.

    def suspended(self) -> Loop:
        return self

    def __enter__(self) -> None:
        self._task = None if self._is_idle else asyncio.current_task(self)
        if self._task is not None:
            asyncio._leave_task(self, self._task)
        asyncio._set_running_loop(None)

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            asyncio._set_running_loop(self)
            if self._task is not None:
                asyncio._enter_task(self, self._task)

    # The part of the event loop's interface that the server uses.

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        handle = Handle(callback, args, context)
        self._ready.append(handle)
        if self._is_idle:
            self._is_idle = False
            self.thread.wake()
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        handle = Handle(callback, args, context)
        handle.due_s = when
        heappush(self._timers, (when, next(self._order), handle))
        return handle

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=self, **options)
        self.process.tasks[task] = None
        task.add_done_callback(self.process.tasks.pop)
        return task

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        future = self.create_future()

        def settle(outcome: Callable[[Any], None], value: object) -> None:
            if not future.cancelled():
                outcome(value)

        def job() -> None:
            process = self.process
            process.kernel.thread.sleep(process.host.disk.latency_s * process.rng.expovariate(1))
            try:
                self.call_soon(settle, future.set_result, func(*args))
            except Exception as error:
                self.call_soon(settle, future.set_exception, error)

        (self.process.spawn if executor is None else executor.submit)(job)
        return future

    def add_reader(self, socket: Any, callback: Callable[..., object], *args: Any) -> None:
        def poll() -> None:
            if socket.is_readable and socket.on_readable is poll_soon:
                callback(*args)
                poll_soon()

        def poll_soon() -> None:
            if socket.is_readable:
                self.call_soon(poll)

        socket.on_readable = poll_soon
        poll_soon()

    def remove_reader(self, socket: Any) -> None:
        socket.on_readable = lambda: None

    async def create_connection(self, make_protocol: Any, sock: Any) -> tuple[Transport, Any]:
        protocol = make_protocol()
        return Transport(self, sock, protocol), protocol

    connect_accepted_socket = create_connection

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.process.is_alive:
            self.process.host.on_uncaught(context.get("exception") or Exception(context["message"]))

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True
