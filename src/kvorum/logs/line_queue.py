"""The bounded queue and the writer thread of one log output.

Whoever logs never waits for a reader or a disk. A line that finds the queue full, or cannot be
written, is dropped and counted. Each output has its own queue, so a blocked one affects no other.
"""

import atexit
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from queue import SimpleQueue
from threading import RLock, Thread
from typing import Final, Protocol

MAX_QUEUED_BYTES: Final = 8 * 1024 * 1024
ATOMIC_BYTES: Final = 4096
"""PIPE_BUF: a longer write to a pipe may be interleaved with those of other writers."""
FLUSH_POLL_S: Final = 0.002
EXIT_WAIT_S: Final = 2.0
"""How long an exit waits for all outputs together. With `audit.CLOSE_WAIT_S` that makes 3 s."""

_queues: set[LineQueue] = set()


class Destination(Protocol):
    """Takes the lines of a queue, on its thread. Both methods may block, and raise OSError."""

    def write(self, data: bytes, /) -> None: ...
    def close(self) -> None: ...


class LineQueue:
    """Writes lines to `destination`, in order. Any thread may add them.

    Args:
        name: The output's label in the metric of dropped lines.
        batch_bytes: Lines are joined up to this size, since each write costs a wait for the GIL.
        gather_s: How long to wait for further lines before a write.
    """

    def __init__(
        self,
        name: str,
        destination: Destination,
        *,
        batch_bytes: int = ATOMIC_BYTES,
        gather_s: float = 0.0,
    ) -> None:
        self.name = name
        self.dropped = 0
        self.describe_drops: Callable[[int], bytes] | None = None
        """Returns the line that tells the reader how many it has missed."""
        self._destination = destination
        self._batch_bytes = batch_bytes
        self._gather_s = gather_s
        # Both are reentrant: a finalizer may log in the middle of `put`.
        self._lines: SimpleQueue[bytes] = SimpleQueue()
        self._lock = RLock()
        self._queued_bytes = 0
        self._reported = 0
        self._is_closing = False
        self._thread = Thread(target=self._run, name="kvorum-log", daemon=True)
        self._thread.start()
        _queues.add(self)

    def put(self, line: bytes) -> None:
        with self._lock:
            if self._queued_bytes > MAX_QUEUED_BYTES:
                self.dropped += 1
                return
            self._queued_bytes += len(line)
        self._lines.put(line)

    def close(self) -> None:
        """Have the thread write the queued lines, close the destination and end. Does not wait."""
        self._is_closing = True
        self._lines.put(b"")  # wakes the thread

    def flush(self, timeout_s: float) -> bool:
        """Wait until the queue is empty and, after `close`, closed. Return False on a timeout."""
        deadline_s = time.monotonic() + timeout_s
        while self._thread.is_alive() and (self._queued_bytes or self._is_closing):
            if time.monotonic() >= deadline_s:
                return False
            self._thread.join(FLUSH_POLL_S)
        return True

    def _run(self) -> None:
        while not (self._is_closing and self._lines.empty()):
            lines = [self._lines.get()]
            if self._gather_s and not self._is_closing:
                time.sleep(self._gather_s)
            lines += [self._lines.get() for _ in range(self._lines.qsize())]
            self._write(lines)
            with self._lock:
                self._queued_bytes -= sum(map(len, lines))
            lines.clear()
        with suppress(OSError):
            self._destination.close()
        _queues.discard(self)

    def _write(self, lines: list[bytes]) -> None:
        is_writable = False
        for batch in _batches(lines, self._batch_bytes):
            is_writable = self._try_write(batch)
            if not is_writable:
                with self._lock:
                    self.dropped += len(batch)
        missed, describe = self.dropped - self._reported, self.describe_drops
        if is_writable and missed and describe and self._try_write([describe(missed)]):
            self._reported += missed

    def _try_write(self, batch: list[bytes]) -> bool:
        try:
            self._destination.write(b"".join(batch))
        except OSError, MemoryError:
            return False
        return True


def _batches(lines: list[bytes], max_bytes: int) -> Iterator[list[bytes]]:
    batch: list[bytes] = []
    size = 0
    for line in filter(None, lines):
        if batch and size + len(line) > max_bytes:
            yield batch
            batch, size = [], 0
        batch.append(line)
        size += len(line)
    if batch:
        yield batch


def count_dropped_lines() -> Counter[str]:
    """Return the number of dropped lines of each open output of this process."""
    counts = Counter[str]()
    for queue in tuple(_queues):
        counts[queue.name] += queue.dropped
    return counts


@atexit.register
def flush_logs() -> None:
    """Wait up to `EXIT_WAIT_S` for all outputs. Call it before the process kills itself."""
    deadline_s = time.monotonic() + EXIT_WAIT_S
    for _ in range(2):  # the journal's thread passes the lines that it cannot send on to stderr
        for queue in tuple(_queues):
            if not queue.flush(deadline_s - time.monotonic()):
                _queues.discard(queue)  # the exit must not wait for it a second time
