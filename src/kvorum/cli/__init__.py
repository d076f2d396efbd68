"""The commands: etcd, etcdctl, etcdutl, kvorum.

Ctrl-C ends them as it ends any program: by the signal. Python would print a traceback, so its own
handler goes here, in the first lines of ours that run: what is imported next takes most of a start.

The kernel gives PID 1, a container's first process, only the signals that it has a handler for.
There a command exits with 128 + the signal's number, which is how a shell reports that death.

Source: pid_namespaces(7); PEP 686, for `require_utf8`.
"""

import _signal as signal  # type: ignore[import-not-found]  # `signal` imports `enum`: several ms
import os
import sys
lazy from typing import NoReturn


def is_init() -> bool:
    """Return whether this process is PID 1."""
    return os.getpid() == 1


def die_of(signal_number: int, _frame: object = None) -> NoReturn:
    """End the process at once, as the signal's default action does."""
    if not is_init():
        signal.signal(signal_number, signal.SIG_DFL)
        os.kill(os.getpid(), signal_number)
    os._exit(128 + signal_number)


def die_of_interrupts() -> None:
    """Let SIGINT, SIGTERM and SIGHUP end the process, unless they are handled or ignored.

    Call it again after an event loop has removed its handlers.
    """
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if sys.platform != "win32" and is_init():
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, die_of)


def require_utf8() -> None:
    """Exit unless arguments, variables and paths keep their bytes, as in Go.

    With PYTHONUTF8=0, Python decodes them by the locale, whereas our code encodes text as UTF-8.
    """
    if sys.getfilesystemencoding() != "utf-8":
        sys.exit("Error: Python's UTF-8 mode is off; unset PYTHONUTF8, or set LC_ALL=C.UTF-8")


# "-m": by `python -m kvorum.cli.etcdctl`. A program that imports us keeps the handler it has.
if sys.argv[0].rpartition("/")[2] in {"-m", "etcd", "etcdctl", "etcdutl", "kvorum"}:
    die_of_interrupts()
