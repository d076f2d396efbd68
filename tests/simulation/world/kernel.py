"""Virtual time, processes and threads. The seed orders everything that they do.

A thread is a greenlet, and runs until it parks. Meanwhile its steps (`meter`) advance the clock of
its process. No thread of that process runs again before they are paid for, as under the GIL.
"""

import itertools
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from heapq import heappop, heappush
from math import inf
from random import Random
from types import FrameType
from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet

from tests.simulation.world.meter import step

EPOCH_S = 1_800_000_000
"""The Unix time at which a simulation starts."""
SPREAD = 2.0
"""The longest fsync or network delay, in multiples of the mean."""


def around(rng: Random, mean_s: float) -> float:
    """Draw a latency. It has a limit, from which `steady_load` derives its bounds."""
    return mean_s * min(0.5 + rng.expovariate(2), SPREAD)


class Violation(AssertionError):
    """A check has failed. `check` names it, so that shrinking can tell two failures apart."""

    def __init__(self, check: str, detail: str) -> None:
        super().__init__(f"{check}: {detail}")
        self.check = check


class Kernel:
    """The event queue and the timeline. Create and run it on one greenlet."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.now = 0.0
        self.thread: Thread = None
        """The running thread; None between threads."""
        self.timeline: list[tuple[float, str, tuple[object, ...]]] = []
        self.processes: list[Process] = []
        self.reached: Counter[str] = Counter()
        self.on_reach: Callable[[str, Any], object] = lambda name, machine: None
        self.hub = getcurrent()
        self.first_step = 0
        """The count of steps when the running thread began to run."""
        self._end_s = 0.0
        self._until: Callable[[], object] | None = None
        self._events: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._order = itertools.count()
        self._violation: BaseException | None = None

    def rng(self, name: str) -> Random:
        """Return a generator of its own: a change elsewhere leaves its draws as they are."""
        return Random(f"{self.seed}/{name}")

    def note(self, source: str, *parts: object) -> None:
        self.timeline.append((self.now, source, parts))

    def reach(self, situation: str, machine: Any = None) -> None:
        """Count one of the `situations`. A fault may be aimed at the machine that is in it."""
        self.reached[situation] += 1
        self.on_reach(situation, machine)

    def after(self, delay_s: float, callback: Callable[..., object], *arguments: Any) -> None:
        heappush(self._events, (self.now + delay_s, next(self._order), callback, arguments))

    def run(self, seconds: float, until: Callable[[], object] | None = None) -> bool:
        """Run for `seconds`, or until a condition holds. Returns whether it does."""
        events, self._until = self._events, until
        end_s = self._end_s = self.now + seconds
        while events and events[0][0] <= end_s:
            if until is not None and until():
                return True
            self.now, _, callback, arguments = heappop(events)
            callback(*arguments)
            if self._violation is not None:
                raise self._violation
        if until is not None and until():
            return True
        self.now = end_s
        return False

    def is_first(self, at_s: float) -> bool:
        """Return whether nothing else happens until a time."""
        if at_s > self._end_s or (self._events and self._events[0][0] <= at_s):
            return False
        return self._until is None or not self._until()

    @contextmanager
    def unmetered(self) -> Iterator[None]:
        """Charge nothing for the product's code that a check runs. It must not park."""
        steps = step() - self.first_step
        try:
            yield
        finally:
            self.first_step = step() - steps

    def fail(self, violation: BaseException) -> None:
        """End the run from any thread, past the exception handlers of the code under test."""
        self.note("FAILED", str(violation))
        if self.thread is None:
            raise violation
        self._violation = violation
        self.hub.switch()

    def check(self, condition: object, name: str, detail: Callable[[], str]) -> None:
        if not condition:
            self.fail(Violation(name, detail()))


class Process:
    """Threads that share a clock, and that are paused and killed together.

    Args:
        rate: the speed of its clock.
        jitter_s: the mean time that a woken thread waits for a CPU.

    Attributes:
        step_s: the CPU time of a step.
        busy_until_s: when its steps so far are paid for.
        suspended_s: the time that its monotonic clock has missed.
    """

    def __init__(self, kernel: Kernel, name: str, rate: float = 1.0, jitter_s: float = 0.0) -> None:
        self.kernel = kernel
        self.name = name
        self.rate = rate
        self.jitter_s = jitter_s
        self.step_s = self.busy_until_s = self.suspended_s = 0.0
        self.pid = 1 + sum(other.name == name for other in kernel.processes)
        self.rng = kernel.rng(f"{name}/{self.pid}")
        self.is_alive = True
        self.pauses = 0
        self.deferred: list[Callable[[], None]] = []
        self.threads: dict[Thread, None] = {}
        self.tasks: dict[object, None] = {}
        """Its asyncio tasks. Without a reference, those of a killed process would be finalized."""
        self.resources: dict[object, Callable[[], object]] = {}
        """What the operating system releases at its exit, and how."""
        self.host: Any = None
        """The machine that it runs on."""
        self.worker: Any = None
        """Its pipes, if it is a worker."""
        self._offset_s = self.rng.uniform(1_000, 10_000)
        kernel.processes.append(self)

    def monotonic(self) -> float:
        return self.since_boot() - self.suspended_s * self.rate

    def since_boot(self) -> float:
        self._offset_s += 1e-9  # no two readings of a real clock are equal
        return self._offset_s + self.now_s() * self.rate

    def now_s(self) -> float:
        """Return the kernel's time, plus that of the steps that are not paid for yet."""
        kernel = self.kernel
        if not self.step_s:
            return kernel.now
        if kernel.thread is not None and kernel.thread.process is self:
            return kernel.now + (step() - kernel.first_step) * self.step_s
        return max(kernel.now, self.busy_until_s)

    def wait_for_cpu_s(self) -> float:
        return self.jitter_s * self.rng.expovariate(1)

    def spawn(self, target: Callable[[], object]) -> Thread:
        thread = Thread(self, target)
        thread.wake()
        return thread

    def resume(self) -> None:
        """End one pause."""
        self.pauses -= 1
        deferred, self.deferred = self.deferred, []
        for resume in deferred:
            self.kernel.after(1e-4 * self.rng.random(), resume)

    def kill(self) -> None:
        """Abandon the threads where they are: as after SIGKILL, no `finally` block runs."""
        if self.is_alive:
            self.is_alive = False
            resources, self.resources = self.resources, {}
            for release in resources.values():
                release()


class Thread:
    def __init__(self, process: Process, target: Callable[[], object]) -> None:
        self.process = process
        self.kernel = process.kernel
        self.is_done = False
        self.loop: Any = None
        """Its event loop, if it runs one."""
        self._target = target
        self._ticket = 0
        """Counts the times that it ran. A wake-up for an earlier time is ignored."""
        self._joiners = WaitQueue(self.kernel)
        self._greenlet = greenlet(self._main, self.kernel.hub)
        process.threads[self] = None

    @property
    def frame(self) -> FrameType | None:
        """Where it is parked."""
        return self._greenlet.gr_frame

    def wake(self) -> None:
        self.kernel.after(self.process.wait_for_cpu_s(), self._resume, self._ticket)

    def park(self, timeout_s: float = inf) -> None:
        """Let others run, until `wake` or for `timeout_s` of virtual time."""
        kernel, process = self.kernel, self.process
        now_s = process.busy_until_s = process.now_s()
        if timeout_s != inf:
            if process.is_alive and not process.pauses and kernel.is_first(now_s + timeout_s):
                kernel.now, kernel.first_step = now_s + timeout_s, step()  # saves two switches
                self._ticket += 1
                return
            kernel.after(now_s - kernel.now + timeout_s, self._resume, self._ticket)
        if self.loop is None:
            kernel.hub.switch()
        else:
            with self.loop.suspended():
                kernel.hub.switch()

    def sleep(self, seconds: float) -> None:
        end_s = self.kernel.now + seconds
        self.park(seconds)
        while self.kernel.now < end_s:
            self.park(end_s - self.kernel.now + 1e-9)

    def join(self) -> None:
        self._joiners.wait(lambda: self.is_done)

    def _resume(self, ticket: int) -> None:
        kernel, process = self.kernel, self.process
        if ticket != self._ticket or not process.is_alive or self.is_done:
            return
        if process.pauses:
            process.deferred.append(lambda: self._resume(ticket))
            return
        if kernel.now < process.busy_until_s:
            kernel.after(process.busy_until_s - kernel.now + 1e-9, self._resume, ticket)
            return
        self._ticket += 1
        kernel.thread, kernel.first_step = self, step()
        try:
            self._greenlet.switch()
        finally:
            kernel.thread = None

    def _main(self) -> None:
        try:
            self._target()
        except Exception as error:
            if self.kernel.thread is self:
                self.process.host.on_uncaught(error)
        self.is_done = True
        self.process.busy_until_s = self.process.now_s()
        self.process.threads.pop(self, None)
        if self.kernel.thread is self:  # and not `unwind`
            self._joiners.notify()

    def unwind(self) -> None:
        """Free its stack, once the simulation is over."""
        for _ in range(100):  # a handler may catch the exception, and park again
            if self._greenlet:
                self._greenlet.throw(GreenletExit)


class WaitQueue:
    """A condition variable, from which the other primitives are built."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._waiters: list[Thread] = []

    def wait(self, condition: Callable[[], object], timeout_s: float | None = None) -> bool:
        kernel = self._kernel
        end_s = inf if timeout_s is None else kernel.now + timeout_s
        while not condition():
            if kernel.now >= end_s:
                return False
            park = kernel.thread.park  # fails in a thread that `unwind` ends
            self._waiters.append(kernel.thread)
            park(end_s - kernel.now + 1e-9)
        return True

    def notify(self) -> None:
        waiters, self._waiters = self._waiters, []
        for thread in waiters:
            thread.wake()


class StdlibThread:
    """`threading.Thread`."""

    def __init__(
        self, kernel: Kernel, *, target: Callable[..., object], args: tuple = (), **_: object
    ) -> None:
        self._kernel, self._target = kernel, lambda: target(*args)

    def start(self) -> None:
        self._thread = self._kernel.thread.process.spawn(self._target)

    def join(self) -> None:
        self._thread.join()

    def is_alive(self) -> bool:
        return not self._thread.is_done


class Event(WaitQueue):
    """`threading.Event`."""

    _is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self.notify()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        return super().wait(self.is_set, timeout)


class Lock(WaitQueue):
    """`threading.Lock`."""

    _is_held = False

    def __enter__(self) -> None:
        self.wait(lambda: not self._is_held)
        self._is_held = True

    def __exit__(self, *_: object) -> None:
        self._is_held = False
        self.notify()


class Queue(WaitQueue):
    """`queue.SimpleQueue`."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self._items: deque[Any] = deque()

    def empty(self) -> bool:
        return not self._items

    def put(self, item: object) -> None:
        self._items.append(item)
        self.notify()

    def get(self) -> Any:
        self.wait(self._items.__len__)
        return self._items.popleft()


class SerialExecutor:
    """A `ThreadPoolExecutor` with one thread."""

    def __init__(self, kernel: Kernel, *_: object) -> None:
        self._jobs = Queue(kernel)
        kernel.thread.process.spawn(self._run)

    def submit(self, function: Callable[..., object], *arguments: object) -> None:
        self._jobs.put((function, arguments))

    def shutdown(self, wait: bool) -> None:
        self._jobs.put(None)

    def _run(self) -> None:
        while job := self._jobs.get():
            job[0](*job[1])
