"""Exhausts this process's threads, descriptors or disk. It needs no cgroup, and works for root."""

import os
import resource
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def no_thread_left() -> Iterator[None]:
    """Make each start of a thread fail: its stack would exceed the address space."""
    previous = threading.stack_size(1 << 60)
    try:
        yield
    finally:
        threading.stack_size(previous)


@contextmanager
def no_file_left() -> Iterator[None]:
    """This process can open nothing."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    held = [os.dup(0)]
    resource.setrlimit(resource.RLIMIT_NOFILE, (held[0] + 1, limits[1]))
    try:
        with suppress(OSError):
            while True:
                held.append(os.dup(0))
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for file in held:
            os.close(file)


@contextmanager
def no_file_above(size: int) -> Iterator[None]:
    """As a full disk would, the kernel refuses to let a file grow."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
