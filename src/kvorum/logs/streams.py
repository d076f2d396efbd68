"""Log output to file descriptors, and the process's queues for stdout and stderr.

Python's buffered files are avoided: a thread that is blocked in one holds its lock, which the
interpreter needs to shut down.
"""

import io
import os
import select
import sys
from functools import cache

from kvorum.logs.line_queue import LineQueue


class Stream:
    """A file, pipe, socket or terminal."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def write(self, data: bytes) -> None:
        while data:
            try:
                data = data[os.write(self._fd, data) :]
            except BlockingIOError:  # another process has set O_NONBLOCK on a shared pipe
                poller = select.poll()
                poller.register(self._fd, select.POLLOUT)
                poller.poll()

    def close(self) -> None:
        os.close(self._fd)


@cache
def standard_queue(name: str) -> LineQueue:
    """Return the queue of `stdout` or `stderr`. It is never closed."""
    stream = sys.__stdout__ if name == "stdout" else sys.__stderr__
    # If the parent has closed the stream, its number may be that of a WAL segment by now.
    return LineQueue(name, Stream(-1 if stream is None else stream.fileno()))


def encode_line(line: str) -> bytes:
    return line.encode(errors="backslashreplace")


class QueuedStderr(io.TextIOBase):
    """A `sys.stderr` that never blocks, for what Python and libraries print themselves."""

    def __init__(self) -> None:
        self._queue = standard_queue("stderr")
        self._unfinished = ""

    def write(self, text: str) -> int:
        *lines, self._unfinished = (self._unfinished + text).split("\n")
        for line in lines:
            self._queue.put(encode_line(f"{line}\n"))
        return len(text)
