"""Starts threads, in ways that allow for a thread limit such as `pids.max`.

A blocking call that waits for the network, such as a DNS lookup, cannot be cancelled. In a thread
pool it would hold up the calls behind it, and the exit of the process. So it gets a daemon thread.
"""

import os
import sys
from collections.abc import Callable, Hashable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from threading import Thread
from typing import Any, Final

THREADS_MAX: Final = 1024
NO_THREAD: Final = "cannot start a thread; raise the limit on tasks (pids.max, ulimit -u) or memory"

_running: dict[Hashable, Future[Any]] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_running.clear)  # the child does not have the threads


def start_call[T](function: Callable[..., T], *arguments: Hashable) -> Future[T]:
    """Call `function` in a new daemon thread, or join an equal call that is still running.

    So retries add no threads. The future cannot be cancelled, since others may wait for it too.

    Raises:
        OSError: `THREADS_MAX` other calls are running.
    """
    key = function, arguments
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    if len(_running) >= THREADS_MAX and key not in _running:
        raise OSError(f"more than {THREADS_MAX} calls are waiting for DNS or the network")
    if (running := _running.setdefault(key, future)) is not future:
        return running

    def call() -> None:
        try:
            try:
                result = function(*arguments)
            finally:
                _running.pop(key, None)  # first, so that a retry does not get this outcome again
        except Exception as error:
            future.set_exception(error)
        else:
            future.set_result(result)

    start_or_call(call, "kvorum-network")
    return future


def start_or_call(work: Callable[[], None], name: str) -> Thread | None:
    """Start `work` on a daemon thread and return that. If none can be started, do the work now."""
    if not sys.is_finalizing():  # then a thread would never run
        thread = Thread(target=work, name=name, daemon=True)
        with suppress(RuntimeError):
            thread.start()
            return thread
    work()
    return None


def start_serial_executor(name: str) -> ThreadPoolExecutor:
    """Return an executor whose only thread is running, so that `submit` cannot fail.

    A pool that fails to start a thread in `submit` raises, and may still run the job later.

    Raises:
        OSError: No thread can be started.
    """
    executor = ThreadPoolExecutor(1, name)
    try:
        executor.submit(lambda: None)
    except RuntimeError:
        raise OSError(NO_THREAD) from None
    return executor
