"""Daemon threads for blocking calls that wait for the network, such as DNS lookups.

Such a call cannot be cancelled. In a thread pool it would hold up the calls behind it, and the exit
of the process.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread
from typing import Any, Final, TypeVar

T = TypeVar("T")

THREADS_MAX: Final = 1024

_running: dict[Hashable, Future[Any]] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_running.clear)  # the child does not have the threads


def start_call(function: Callable[..., T], *arguments: Hashable) -> Future[T]:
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

    if not sys.is_finalizing():  # then a thread would never run
        with suppress(RuntimeError):  # no thread can be started
            Thread(target=call, name="kvorum-network", daemon=True).start()
            return future
    call()
    return future
