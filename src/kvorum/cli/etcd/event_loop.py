"""The server's event loop, which keeps working when no further thread can be started."""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import uvloop


class _ThreadPool(ThreadPoolExecutor):
    """At a thread limit, a job waits for one of the threads that the pool already has."""

    def _adjust_thread_count(self) -> None:
        try:
            super()._adjust_thread_count()
        except RuntimeError:  # `submit` has queued the job by now
            if not self._threads:
                raise


def run_loop(main: Coroutine[Any, Any, int]) -> int:
    """Run `main`, as `uvloop.run` does."""
    pool = _ThreadPool(thread_name_prefix="asyncio")
    with suppress(RuntimeError):  # then the member fails to start, and says why
        pool.submit(lambda: None)  # starts its first thread
    runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
    runner.get_loop().set_default_executor(pool)
    try:
        return runner.run(main)
    finally:
        with suppress(RuntimeError):  # it starts a thread to join the pool's
            runner.close()
