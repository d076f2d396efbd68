"""The WAL thread: writes all queued appends together, with one fsync (group commit).

The event loop submits jobs and continues. A job's `done` runs on the loop once its bytes are as
durable as requested. Jobs complete in submission order.

The event loop never writes, although the handoff to the thread takes as long as a fast disk's
fsync. Any fsync may be the one that stalls, and heartbeats, renewals and liveness probes must not
wait for it.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Sequence
from queue import SimpleQueue
from typing import Any, Final

from kvorum.proto.raftpb import Entry, HardState
from kvorum.runtime.clock import monotonic_s
from kvorum.wal import Wal
from kvorum.wal.writer import WalFailedError

LIVENESS_S: Final = 0.1
"""How often a barrier checks that the thread is alive."""


class AppendJob:
    """Entries and HardState to append, and the completion callback."""

    __slots__ = ("done", "entries", "hard_state", "must_sync", "written")

    def __init__(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        must_sync: bool,
        done: Callable[[], None],
    ) -> None:
        self.entries = entries
        self.hard_state = hard_state
        self.must_sync = must_sync
        self.done = done
        self.written: threading.Event | None = None
        """Set by the WAL thread, for a waiter that cannot rely on the event loop."""


class WalJob:
    """Other work on the WAL's files, ordered between appends: a snapshot or a release."""

    __slots__ = ("done", "work")

    def __init__(self, work: Callable[[], None], done: Callable[[], None]) -> None:
        self.work = work
        self.done = done


class WalWriter:
    """Owns the WAL while the member runs.

    Args:
        wal: opened for appending.
        loop: runs the `done` callbacks.
        failed: called on the loop if a write fails. The WAL is not touched again: the disk's state
            after a failed fsync is unknown, so the member must stop.
    """

    def __init__(
        self,
        wal: Wal,
        loop: asyncio.AbstractEventLoop,
        failed: Callable[[BaseException], None],
    ) -> None:
        self._wal = wal
        self._save: Callable[..., None] = wal.save  # tests substitute a slow disk
        self._loop = loop
        self._failed = failed
        self._queue: SimpleQueue[AppendJob | WalJob | None] = SimpleQueue()
        self._jobs_in_flight = 0
        """Jobs whose `done` has not run."""
        self._last_barrier: Callable[[], None] | None = None
        """Set by `stop`, after which the thread would never reach another one."""
        self._started_s = 0.0
        """When the current disk operation started; 0 if idle."""
        self._writer = threading.Thread(target=self._run, name="wal", daemon=True)
        self._writer.start()

    def submit(self, job: AppendJob | WalJob) -> None:
        self._jobs_in_flight += 1
        self._queue.put(job)

    def barrier(self) -> Callable[[], None]:
        """Return a function that blocks until the jobs submitted so far are written.

        Any thread may call that function. It raises WalFailedError if they never will be.
        """
        if self._last_barrier is not None:
            return self._last_barrier
        if not self._jobs_in_flight:
            return noop
        job = AppendJob((), None, False, noop)  # empty; a WalJob would split a group commit
        job.written = written = threading.Event()
        self.submit(job)

        def wait() -> None:
            while not written.wait(LIVENESS_S):
                if not (self._writer.is_alive() or written.is_set()):
                    raise WalFailedError("the WAL could not be written")

        return wait

    def waited_s(self) -> float:
        """Return how long the current disk operation has been running. Thread-safe."""
        started_s = self._started_s
        return monotonic_s() - started_s if started_s else 0.0

    def _timed_save(
        self, hard_state: HardState | None, entries: Sequence[Entry], must_sync: bool
    ) -> None:
        self._started_s = monotonic_s()
        self._save(hard_state, entries, must_sync=must_sync)
        self._started_s = 0.0

    def stop(self, last_state: HardState | None) -> Awaitable[None]:
        """Finish the submitted jobs, write `last_state` and close the WAL."""
        if last_state is not None:
            self.submit(AppendJob((), last_state, must_sync=False, done=noop))
        self._last_barrier = self.barrier()
        self._queue.put(None)  # ends the thread
        return asyncio.to_thread(self._writer.join)

    def _run(self) -> None:
        try:
            while (job := self._queue.get()) is not None:
                if isinstance(job, WalJob):
                    self._work(job)
                    continue
                jobs, other = self._append(job)
                for append in jobs:
                    if append.written is not None:
                        append.written.set()
                self._call_on_loop(self._finish, [append.done for append in jobs])
                if other is not None:
                    self._work(other)
        except BaseException as error:
            self._call_on_loop(self._failed, error)
        finally:
            self._started_s = 0.0
            self._wal.close()

    def _work(self, job: WalJob) -> None:
        self._started_s = monotonic_s()
        job.work()
        self._started_s = 0.0
        self._call_on_loop(self._finish, [job.done])

    def _append(self, first: AppendJob) -> tuple[list[AppendJob], WalJob | None]:
        """Write `first` and all appends queued after it, with one fsync.

        Returns:
            The written jobs, and the dequeued job of another kind that is still to be run.
        """
        jobs, other = [first], None
        while not self._queue.empty():
            job = self._queue.get()
            if isinstance(job, AppendJob):
                jobs.append(job)
                continue
            if job is None:
                self._queue.put(None)  # `_run` must see the stop
            else:
                other = job
            break
        if len(jobs) == 1:
            self._timed_save(first.hard_state, first.entries, first.must_sync)
            return jobs, other
        state = None
        for job in jobs:
            state = job.hard_state or state
        entries = [entry for job in jobs for entry in job.entries]
        self._timed_save(state, entries, any(job.must_sync for job in jobs))
        return jobs, other

    def _finish(self, callbacks: list[Callable[[], None]]) -> None:
        for done in callbacks:
            self._jobs_in_flight -= 1
            assert self._jobs_in_flight >= 0, "a job was finished twice"
            done()

    def _call_on_loop(self, callback: Callable[[Any], None], argument: object) -> None:
        try:
            self._loop.call_soon_threadsafe(callback, argument)
        except RuntimeError:
            # The loop is closed: the process is exiting and nothing waits.
            return


def noop() -> None:
    return
