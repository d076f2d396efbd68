"""The commands: etcd, etcdctl, etcdutl, kvorum.

Ctrl-C ends them as it ends any program: by the signal. Python would print a traceback, so its own
handler goes here, in the first lines of ours that run: what is imported next takes most of a start.

The kernel gives PID 1, a container's first process, only the signals that it has a handler for.
There a command exits with 128 + the signal's number, which is how a shell reports that death.

Source: pid_namespaces(7); PEP 538 and PEP 540, for `ignore_locale`.
"""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]  # `signal` imports `enum`: several ms
import os
import sys

TYPE_CHECKING = False  # see kvorum.cli.shared
if TYPE_CHECKING:
    from typing import NoReturn

_COERCED_LOCALES = ("C.UTF-8", "C.utf8", "UTF-8")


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


def ignore_locale() -> None:
    """Make arguments, variables and paths keep their bytes, as in Go. It may restart the process.

    Python decodes them by the locale, whereas all our code encodes text as UTF-8. Only an option of
    the interpreter changes that, and the first line of a script that pip installs cannot have one.
    """
    # In the C locale, Python sets LC_CTYPE for itself. Children must get only what the user set.
    if os.environ.get("LC_CTYPE") in _COERCED_LOCALES and (given := _proc("environ")) is not None:
        del os.environ["LC_CTYPE"]
        for entry in given:
            if entry.startswith(b"LC_CTYPE="):
                os.environ["LC_CTYPE"] = os.fsdecode(entry.partition(b"=")[2])
    if sys.getfilesystemencoding() == "utf-8":
        return
    # A program that calls `main` with other arguments, or was read from stdin, cannot be repeated.
    is_command = sys.argv[0] not in {"", "-"} and sys.argv[1:] == _last_words(len(sys.argv) - 1)
    if is_command and sys.orig_argv[1:3] != ["-X", "utf8"]:
        # In a multibyte locale such as GBK, Python cannot encode all that it has decoded.
        python, *words = _proc("cmdline") or [*map(os.fsencode, sys.orig_argv)]
        os.execv(sys.executable, [python, b"-X", b"utf8", *words])


def _last_words(count: int) -> list[str]:
    return sys.orig_argv[len(sys.orig_argv) - count :]


def _proc(name: str) -> list[bytes] | None:
    """Return the arguments or variables that this process was started with; None without /proc."""
    try:
        with open(f"/proc/self/{name}", "rb", buffering=0) as file:
            return file.read().split(b"\0")[:-1]
    except OSError:
        return None


# "-m": by `python -m kvorum.cli.etcdctl`. A program that imports us keeps the handler it has.
if sys.argv[0].rpartition("/")[2] in {"-m", "etcd", "etcdctl", "etcdutl", "kvorum"}:
    die_of_interrupts()
