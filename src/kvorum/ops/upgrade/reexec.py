"""A helper process, started by `replace_binary`, that stops a member and execs its successor.

It drops privileges itself. `subprocess` would need a real fork for that, which is unsafe in a
process with threads.
"""

import ctypes
import json
import os
import select
import signal
from contextlib import suppress
from typing import Final

ORDER: Final = "KVORUM_SUCCESSOR"
"""The environment variable with the instructions. Arguments would be visible to all users."""

PIDFD_SEND_SIGNAL: Final = 424
PIDFD_OPEN: Final = 434
PIDFD_GETFD: Final = 438
"""Source: Linux, include/uapi/asm-generic/unistd.h."""


def system_call(*numbers: int) -> int:
    """Make a Linux system call by number; raise OSError if it fails.

    No Python has `pidfd_getfd`, and some builds lack all pidfd calls.
    """
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, numbers))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _main() -> None:
    order = json.loads(os.environ[ORDER])
    folder = order["folder"]  # a descriptor of the running member's, or a path from the journal
    if isinstance(folder, int):
        os.fchdir(folder)
        os.close(folder)
    if os.geteuid() == 0:
        os.setgroups(order["Groups"])
        os.setgid(order["Gid"][0])
        os.setuid(order["Uid"][0])
    if isinstance(folder, str):  # only now, with no more than the member's permissions
        os.chdir(folder)
        for number, path in enumerate(order["logs"], start=1):
            with suppress(OSError):
                fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOCTTY | os.O_NONBLOCK)
                os.dup2(fd, number)
                os.close(fd)
    for pidfd in order["pidfds"]:
        with suppress(ProcessLookupError):
            system_call(PIDFD_SEND_SIGNAL, pidfd, signal.SIGTERM, 0, 0)  # no siginfo, no flags
        select.select([pidfd], [], [])  # readable once the process has exited
        os.close(pidfd)
    try:
        os.execvpe(order["words"][0], order["words"], order["variables"])
    except OSError as error:
        raise SystemExit(f"kvorum: cannot start {order['words'][0]}: {error.strerror}") from None


if __name__ == "__main__":
    _main()
