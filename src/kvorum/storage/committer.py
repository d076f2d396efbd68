"""The thread that commits sealed batches, one at a time."""

from collections.abc import Callable
from queue import SimpleQueue
from threading import Event, Thread

from kvorum.base.histogram import SECONDS, Histogram
from kvorum.errors import KvorumError
from kvorum.storage.batch import Batch

LIVENESS_S = 1.0  # how often a waiting owner checks that the thread is alive


class CommitFailedError(KvorumError):
    """A backend commit failed, and no further one is attempted. Restart the member.

    Acknowledged writes are safe: a restart replays the WAL from the file's consistent index.
    """


class CommitMetrics:
    """Commit latency metrics since the file was opened."""

    __slots__ = ("commits_s", "rebalances_s", "spills_s", "writes_s")

    def __init__(self) -> None:
        self.commits_s = Histogram(SECONDS)
        self.spills_s = Histogram(SECONDS)
        """The phase that puts rows into pages."""
        self.writes_s = Histogram(SECONDS)
        """The phase that writes and fsyncs pages."""
        self.rebalances_s = Histogram(SECONDS)
        """Always empty: pages are merged while rows are put."""


class Committer:
    """Runs `write` for one batch at a time on its own thread.

    The thread sets `error`, and the owner reads it once the batch has finished. A single event
    signals that: with two, a wait for the next batch could return before it has started.
    """

    def __init__(self, write: Callable[[Batch], None], *, name: str) -> None:
        self._write = write
        self._jobs: SimpleQueue[Batch | None] = SimpleQueue()
        self._idle = Event()
        self._idle.set()
        self.error: BaseException | None = None
        # A daemon, so that an unclosed backend cannot block exit. Stopping it anywhere leaves the
        # file intact.
        self._thread = Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    @property
    def finished(self) -> bool:
        """Whether no batch is in flight."""
        return self._idle.is_set()

    def submit(self, batch: Batch) -> None:
        """Submit a batch. The previous one must have finished."""
        assert self.finished
        self.error = None
        self._idle.clear()
        self._jobs.put(batch)

    def wait_finished(self) -> None:
        """Block until the batch in flight is written or has failed.

        There is no timeout: a stalled disk must stop further writes.
        """
        while not self._idle.wait(LIVENESS_S):
            assert self._thread.is_alive()

    def finishes_within(self, timeout_s: float) -> bool:
        """Block for at most `timeout_s`, and return `finished`."""
        return self._idle.wait(timeout_s)

    def stop(self) -> None:
        """Finish the batch in flight and stop the thread."""
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (batch := self._jobs.get()) is not None:
            try:
                self._write(batch)
            except BaseException as error:
                self.error = error
            del batch  # or the rows would stay in memory until the next job
            self._idle.set()
