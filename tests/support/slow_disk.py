"""Slow fsyncs for any program, Go's included, which LD_PRELOAD does not reach.

    python tests/support/slow_disk.py DELAY_FILE PROGRAM [ARGUMENT …]

The program keeps the pid. A seccomp filter sends each fsync and fdatasync of it and its descendants
to a supervisor process, which answers after the number of seconds in DELAY_FILE. Other system calls
cost nothing extra, unlike under strace.

The delay replaces the call, so that it does not depend on what else writes to the machine's disk.
Only a power loss could tell the difference.

Source: Linux manual pages seccomp(2) and seccomp_unotify(2).
"""

import contextlib
import ctypes
import fcntl
import functools
import heapq
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

NOT_HERE = "this machine cannot delay fsyncs with seccomp"
"""The start of a skip reason that tests/support/tiers.py allows."""

_SYSTEM_CALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
"""The numbers of seccomp, fsync and fdatasync."""
_PR_SET_NO_NEW_PRIVS = 38
_SECCOMP_SET_MODE_FILTER = 1
_SECCOMP_FILTER_FLAG_NEW_LISTENER = 1 << 3
# Linux 5.19. Without it, each of the signals that preempt goroutines would restart the delay.
_SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV = 1 << 5
_SECCOMP_RET_USER_NOTIF, _SECCOMP_RET_ALLOW = 0x7FC0_0000, 0x7FFF_0000
_SECCOMP_IOCTL_NOTIF_RECV, _SECCOMP_IOCTL_NOTIF_SEND = 0xC050_2100, 0xC018_2101
_BPF_LD_W_ABS, _BPF_JEQ_K, _BPF_RET_K = 0x20, 0x15, 0x06
_INSTRUCTION = struct.Struct("HBBI")
_NOTIFICATION = struct.Struct("Q72x")
_SUCCESS = struct.Struct("Q16x")


class SlowDisk:
    """The disk of the programs that are started with `command`."""

    def __init__(self, delay_file: Path, fsync_s: float) -> None:
        self._delay_file = delay_file
        self.set_fsync_time(fsync_s)

    def set_fsync_time(self, fsync_s: float) -> None:
        """Takes effect with the next fsync, also of a running program."""
        new = self._delay_file.with_suffix(".new")
        new.write_text(str(fsync_s))
        new.replace(self._delay_file)

    def command(self) -> list[str]:
        """Return the prefix of a command line."""
        return _command(self._delay_file)


@functools.cache
def why_not() -> str | None:
    """Return why this machine has no slow disks, or None if it has."""
    probe = [*_command(Path(os.devnull)), "true"]
    error = subprocess.run(probe, capture_output=True, text=True, check=False).stderr
    assert not error or error.startswith(NOT_HERE), error
    return error.strip() or None


def _command(delay_file: Path) -> list[str]:
    return [sys.executable, "-I", "-S", __file__, str(delay_file)]


def _install_filter() -> int:
    """Return the descriptor that receives the fsyncs of this process from now on."""
    if (machine := os.uname().machine) not in _SYSTEM_CALLS:
        sys.exit(f"{NOT_HERE}: the system call numbers of {machine} are unknown")
    seccomp, *syncs = _SYSTEM_CALLS[machine]
    code = _INSTRUCTION.pack(_BPF_LD_W_ABS, 0, 0, 0)  # the number of the call
    for number in syncs:
        code += _INSTRUCTION.pack(_BPF_JEQ_K, 0, 1, number)
        code += _INSTRUCTION.pack(_BPF_RET_K, 0, 0, _SECCOMP_RET_USER_NOTIF)
    code += _INSTRUCTION.pack(_BPF_RET_K, 0, 0, _SECCOMP_RET_ALLOW)
    buffer = ctypes.create_string_buffer(code)
    program = struct.pack("HP", len(code) // _INSTRUCTION.size, ctypes.addressof(buffer))
    flags = _SECCOMP_FILTER_FLAG_NEW_LISTENER | _SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(*map(ctypes.c_ulong, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
    listener = libc.syscall(
        *map(ctypes.c_long, (seccomp, _SECCOMP_SET_MODE_FILTER, flags)), program
    )
    if listener < 0:
        sys.exit(f"{NOT_HERE}: {os.strerror(ctypes.get_errno())}")
    return int(listener)


def _supervise(listener: int, delay_file: Path) -> None:
    """Answer each call when it is due, until no process has the filter."""
    poll = select.poll()
    poll.register(listener, select.POLLIN)
    calls: list[tuple[float, int]] = []
    while True:
        # Unlike poll, select does not round the timeout up to milliseconds.
        select.select([listener], [], [], max(0, calls[0][0] - time.monotonic()) if calls else None)
        with contextlib.suppress(FileNotFoundError):  # ENOENT: the caller has been killed
            for _, events in poll.poll(0):
                if events & select.POLLHUP:
                    return
                data = fcntl.ioctl(listener, _SECCOMP_IOCTL_NOTIF_RECV, bytes(_NOTIFICATION.size))
                due_s = time.monotonic() + float(delay_file.read_text())
                heapq.heappush(calls, (due_s, *_NOTIFICATION.unpack(data)))
            while calls and calls[0][0] <= time.monotonic():
                _, call_id = heapq.heappop(calls)
                fcntl.ioctl(listener, _SECCOMP_IOCTL_NOTIF_SEND, _SUCCESS.pack(call_id))


def main(delay_file: str, *command: str) -> None:
    # The supervisor is forked before the filter exists, or it would wait for its own exit. It is
    # forked twice, so that tests do not take it for a worker of the program.
    ours, theirs = socket.socketpair()
    if (child := os.fork()) == 0:
        if os.fork() == 0:
            ours.close()
            for listener in socket.recv_fds(theirs, 1, 1)[1]:
                _supervise(listener, Path(delay_file))
        os._exit(0)
    os.waitpid(child, 0)
    socket.send_fds(ours, [b"\0"], [_install_filter()])
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    os.execvp(command[0], command)


if __name__ == "__main__":
    main(*sys.argv[1:])
