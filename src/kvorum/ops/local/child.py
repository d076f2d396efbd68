"""Starts a program that the kernel kills when this process ends, however that happens.

This file is also the launcher, which asks for that and then execs the program. A `preexec_fn` would
need a real fork, which is unsafe in a process with threads.

Source: PR_SET_PDEATHSIG(2const).
"""

import ctypes
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import IO, Final

PR_SET_PDEATHSIG: Final = 1
_ORDER: Final = "KVORUM_CHILD"
"""A variable, not arguments: the process must not look like the program before it is."""


def start_bound_child(
    command: Sequence[str], env: Mapping[str, str], output: IO[bytes]
) -> subprocess.Popen[bytes]:
    """Start `command` in a new session. It gets SIGKILL when this process ends."""
    started: Future[subprocess.Popen[bytes]] = Future()
    order = json.dumps([os.getpid(), command])
    utf8_mode = int(sys.getfilesystemencoding() == "utf-8")  # so that it encodes `command` as we do

    def be_parent() -> None:
        # For the kernel the parent is a thread, and the caller's may end long before its process.
        try:
            process = subprocess.Popen(
                [sys.executable, "-X", f"utf8={utf8_mode}", "-I", "-S", __file__],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**env, _ORDER: order},
                start_new_session=True,
            )
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(process)
        with suppress(ChildProcessError):  # already reaped
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

    threading.Thread(target=be_parent, name="kvorum-member-parent", daemon=True).start()
    return started.result()


def _launch() -> None:
    parent, command = json.loads(os.environ.pop(_ORDER))
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
        sys.exit(f"prctl: {os.strerror(ctypes.get_errno())}")
    if os.getppid() != parent:
        sys.exit("the parent has already ended")
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and that is inherited
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"{command[0]}: {error.strerror}")


if __name__ == "__main__":
    _launch()
