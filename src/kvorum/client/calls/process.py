"""Tells a process from its ancestors, whose objects it inherits by `fork`."""

import os
lazy import threading

_forks_count = 0


def process_key() -> int:
    """Return a number that no ancestor had.

    The process ID alone may be that of one that has exited. The count alone misses a fork by C
    code, such as uWSGI's.
    """
    return _forks_count << 32 | os.getpid()


def check_process(owner: int, what: str) -> None:
    """Raise RuntimeError in a child of the process `owner`, where nothing updates its objects."""
    if owner != process_key():
        raise RuntimeError(f"this {what} belongs to the parent process")


def leave_inherited_wait() -> None:
    """Keep a forked child from continuing a wait of its parent, whose sockets it shares.

    Raises:
        RuntimeError: The caller has forked, as from a signal handler. Any other caller is the
            copy of a greenlet, which must not run twice, and is suspended like a thread.
    """
    if threading.current_thread() is not threading.main_thread():
        threading.Event().wait()
    raise RuntimeError("this call belongs to the parent process")


def _count_fork() -> None:
    global _forks_count  # noqa: PLW0603
    _forks_count += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
