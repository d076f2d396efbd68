"""A pytest plugin: with `--deadline=SECONDS`, a test that hangs fails and shows where.

Setup, call and teardown each get the full time. pytest-timeout has one alarm for all three and
disarms it at the first failure, but what hangs a test often hangs its teardown too.
"""

import asyncio
import faulthandler
import gc
import os
import signal
import sys
from collections.abc import Generator
from contextlib import contextmanager

import pytest

REPEAT_S = 1.0
"""The alarm repeats, because the task or `finally` block that it interrupts may swallow it."""
EXIT_AFTER_S = 60.0
"""After this much longer the process exits: native code that hangs runs no signal handler."""
_STDERR = pytest.StashKey[int]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--deadline", type=float, help="seconds for each phase of a test")


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_STDERR] = os.dup(2)  # captured output is lost at an exit


def _print_tasks() -> None:
    """Print the await chain of every pending task, of any event loop."""
    gc.unfreeze()
    for task in gc.get_objects():
        if issubclass(type(task), asyncio.Task) and not task.done():
            print(f"Task {task.get_name()}, cancelled {task.cancelling()} times:", file=sys.stderr)
            awaited = task.get_coro()
            while frame := getattr(awaited, "cr_frame", None):
                code = frame.f_code
                print(f"  {code.co_filename}:{frame.f_lineno} in {code.co_name}", file=sys.stderr)
                awaited = awaited.cr_await


@contextmanager
def _limited(item: pytest.Item) -> Generator[None]:
    limit_s = item.config.getoption("deadline")
    if not limit_s:
        yield
        return
    is_late = False

    def interrupt(*_: object) -> None:
        nonlocal is_late
        if not is_late:
            is_late = True
            faulthandler.dump_traceback(2)
            _print_tasks()
            signal.setitimer(signal.ITIMER_REAL, REPEAT_S, REPEAT_S)
        pytest.fail(f"no result after {limit_s:g} s")

    before = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, limit_s)
    stderr = item.config.stash[_STDERR]
    faulthandler.dump_traceback_later(limit_s + EXIT_AFTER_S, exit=True, file=stderr)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        faulthandler.cancel_dump_traceback_later()
    if is_late:
        pytest.fail(f"no result after {limit_s:g} s")


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    with _limited(item):
        return (yield)


pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call
