"""A pytest plugin: a test fails if it opens a socket or file, and drops it without closing it.

Python warns of that in a finalizer, which for a reference cycle can run in any later test. So each
test's garbage is collected at its end, and what was open before its start is never held against it.
What survives is frozen: scanning all modules and tests again would cost more than most tests do.
`PYTHONTRACEMALLOC=20` adds where the socket or file was opened.

A test also fails if code in its file drops a coroutine without awaiting it.
"""

import gc
import os
import re
import socket
import sys
import time
import tracemalloc
from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import Generator
from contextlib import suppress
from typing import Any

import pytest

YOUNG_OBJECTS_MAX = 50_000
_UNCLOSED = re.compile(r"unclosed (?:<\S+ fd=|file <\S+ name=)(?:(?P<fd>\d+)|.*?'(?P<path>.*?)')")
_ORIGIN = re.compile(r'File "(.*)", line (\d+)')

_accept_connection = BaseSelectorEventLoop._accept_connection2
_exempt: set[str] = set()
_leaks: list[str] = []
_unawaited: list[tuple[str, str]] = []


def _open_files() -> dict[str, str]:
    """Return the path of each file descriptor; that of a socket or pipe has its inode."""
    paths = {}
    with suppress(OSError):  # a test may have used up the descriptors
        for fd in os.listdir("/proc/self/fd"):
            with suppress(FileNotFoundError):
                paths[fd] = os.readlink(f"/proc/self/fd/{fd}").removesuffix(" (deleted)")
    return paths


def _is_all_closed() -> bool:
    """Give a thread that is ending a moment. That only saves a collection, and decides nothing."""
    for _ in range(20):
        if _exempt.issuperset(_open_files().values()):
            return True
        time.sleep(0.001)
    return False


def _on_unraisable(unraisable: Any) -> None:
    """Other errors of finalizers are dropped, since nothing tells which test has caused them."""
    if unclosed := _UNCLOSED.match(str(unraisable.exc_value)):
        fd, path = unclosed.groups()
        if (_open_files().get(fd) if fd else os.path.realpath(path)) not in _exempt:
            _leaks.append(unclosed.string)
            if origin := tracemalloc.get_object_traceback(unraisable.object):
                _leaks.extend(origin.format())
    elif "was never awaited" in str(unraisable.exc_value):
        _unawaited.extend(_ORIGIN.findall(str(unraisable.exc_value))[-1:])


def _accept_exempt(
    loop: Any, factory: Any, accepted: socket.socket, *more: Any, **named: Any
) -> Any:
    """A server of asyncio drops what it accepts just as it closes, which no test can prevent."""
    _exempt.add(os.readlink(f"/proc/self/fd/{accepted.fileno()}"))
    return _accept_connection(loop, factory, accepted, *more, **named)


def pytest_configure(config: pytest.Config) -> None:
    # Hypothesis finds no owner of its own generator: `gc.get_referrers` skips frozen objects.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, Any, Any]:
    sys.unraisablehook = _on_unraisable
    BaseSelectorEventLoop._accept_connection2 = _accept_exempt
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    gc.freeze()
    _exempt.clear()
    _exempt.update(_open_files().values())
    _leaks.clear()
    _unawaited.clear()
    sys.set_coroutine_origin_tracking_depth(1)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Function) -> Generator[None]:
    yield
    item.funcargs.clear()
    # An embedded member unfreezes everything into the oldest generation, so spare that if possible.
    gc.collect(1)
    if not _is_all_closed():
        gc.collect()
    for path, line in _unawaited:
        if path == str(item.path):
            _leaks.append(f"{path}:{line}: this coroutine was never awaited")
    if _leaks:
        pytest.fail("\n".join(_leaks), pytrace=False)
