"""The thread that writes the log: everything that waits is written together, then synced once.

The loop hands over jobs and goes on; a job's `done` runs on the loop when its bytes are as durable
as it asked for. Jobs are finished in the order they were handed over.

Why a thread: a sync takes 0.1 ms on a good disk and 100 ms on a bad one, and heartbeats, reads and
watches must not wait for it. Python lets other threads run while the system call is under way.

Why not always: handing a lone entry to a thread and back takes as long as a quick disk's sync. So
while the disk has been quick and the thread has nothing to do, `write_now` writes it on the loop
(one client, p50 of a put, two runs each: 470 and 515 µs by the thread, 436 and 370 without). One
slow sync, and the thread has it again.

A busy machine takes long to wake two threads: p50 of a put 5.0, 6.4 and 8.1 ms by the thread, 3.0,
4.0 and 5.7 without (load average 15, syncs of 2 ms). A member that is alone holds up nothing else
with its loop while hardly anybody reads, and so it may wait for a slower disk (`LONE_SYNC_S`). One
of several must not: a disk that stalls for once would cost it the lead.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Any, Final

from kvorum.clock import monotonic_s
from kvorum.proto.raftpb import Entry, HardState
from kvorum.wal import Wal

QUICK_SYNC_S: Final = 0.0005
"""A disk whose writes take less than this on average may be waited for on the loop."""
LONE_SYNC_S: Final = 0.003
"""The same of a member that is alone, while there are hardly any reads beside the writes."""
READS_BESIDE_MAX: Final = 10
"""So many since the last lone write are hardly any: one client that reads what it writes."""
_WEIGHT: Final = 0.2  # of the newest write in the average
_SLOW_FACTOR: Final = 4  # one write that takes so many times QUICK_SYNC_S counts by itself


class AppendJob:
    """Entries and state to append, and what to do then."""

    __slots__ = ("done", "entries", "hard_state", "must_sync")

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


class DiskJob:
    """Work on the log's files that must come between appends: a snapshot, a release."""

    __slots__ = ("done", "work")

    def __init__(self, work: Callable[[], None], done: Callable[[], None]) -> None:
        self.work = work
        self.done = done


class DiskWriter:
    """Owns the log while the member runs.

    Args:
        wal: opened for appending.
        loop: where `done` runs.
        failed: called on the loop when a write failed. The log is not touched any more then:
            what a failed sync left on the disk is unknown, so the member has to stop.
    """

    def __init__(
        self,
        wal: Wal,
        loop: asyncio.AbstractEventLoop,
        failed: Callable[[BaseException], None],
    ) -> None:
        self._wal = wal
        self._save: Callable[..., None] = wal.save  # tests put a slow disk here
        self._loop = loop
        self._failed = failed
        self._queue: SimpleQueue[AppendJob | DiskJob | None] = SimpleQueue()
        self._handed_over = 0
        """Jobs whose `done` has not run. While there are any, the thread owns the log's files."""
        self.reads_count: Callable[[], int] | None = None
        """How many reads the member has answered. Set once; without it there may be many."""
        self._reads_seen = 0
        self._write_s = 2 * LONE_SYNC_S  # by the thread until the disk has shown itself quick
        self._begun_s = 0.0
        """When the work under way on the disk began; 0: there is none."""
        self._writer = threading.Thread(target=self._run, name="wal", daemon=True)
        self._writer.start()

    def submit(self, job: AppendJob | DiskJob) -> None:
        """Hand a job over. Its `done` runs on the loop."""
        self._handed_over += 1
        self._queue.put(job)

    def write_now(
        self, entries: Sequence[Entry], hard_state: HardState | None, *, is_alone: bool
    ) -> bool:
        """Write and sync on the calling thread, the loop's, where that is the quicker way.

        `is_alone`: the cluster has no other member.

        Returns:
            False: it was not done; hand it over.

        Raises:
            Exception: the write failed; the log must not be touched any more.
        """
        if self._handed_over or self._write_s > self._patience_s(is_alone):
            return False
        self._timed_save(hard_state, entries, True)
        return True

    def _patience_s(self, is_alone: bool) -> float:
        """How long the loop may wait for the disk."""
        if not is_alone or self.reads_count is None:
            return QUICK_SYNC_S
        seen, self._reads_seen = self._reads_seen, self.reads_count()
        return LONE_SYNC_S if self._reads_seen - seen <= READS_BESIDE_MAX else QUICK_SYNC_S

    def waited_s(self) -> float:
        """How long the disk has been at the work that is under way."""
        begun_s = self._begun_s
        return monotonic_s() - begun_s if begun_s else 0.0

    def is_stuck(self, limit_s: float) -> bool:
        """Whether the disk keeps the member from its work. Any thread may ask.

        It does while the loop waits for it in `write_now`, and when it has been at something for
        `limit_s`.
        """
        return self._begun_s > 0 and (not self._handed_over or self.waited_s() >= limit_s)

    def _timed_save(
        self, hard_state: HardState | None, entries: Sequence[Entry], must_sync: bool
    ) -> None:
        begun_s = self._begun_s = monotonic_s()
        self._save(hard_state, entries, must_sync=must_sync)
        took_s = monotonic_s() - begun_s
        self._begun_s = 0.0
        if took_s > _SLOW_FACTOR * QUICK_SYNC_S:
            self._write_s = took_s
        else:
            self._write_s += _WEIGHT * (took_s - self._write_s)

    async def stop(self, last_state: HardState | None) -> None:
        """Finish what was handed over, write `last_state` behind it, then close the log."""
        if last_state is not None:
            self.submit(AppendJob((), last_state, False, nothing))
        self._queue.put(None)
        await asyncio.to_thread(self._writer.join)

    def _run(self) -> None:
        try:
            while (job := self._queue.get()) is not None:
                if isinstance(job, DiskJob):
                    self._work(job)
                    continue
                jobs, other = self._append(job)
                for written in jobs:
                    self._call_on_loop(self._finish, written.done)
                if other is not None:
                    self._work(other)
        except BaseException as error:
            self._call_on_loop(self._failed, error)
        finally:
            self._wal.close()

    def _work(self, job: DiskJob) -> None:
        self._begun_s = monotonic_s()
        job.work()
        self._begun_s = 0.0
        self._call_on_loop(self._finish, job.done)

    def _append(self, first: AppendJob) -> tuple[list[AppendJob], DiskJob | None]:
        """Write `first` and every append that waits behind it, with one sync.

        Returns:
            What was written, and the job that ended the row and is still to be done.
        """
        jobs, other = [first], None
        while not self._queue.empty():
            job = self._queue.get()
            if isinstance(job, AppendJob):
                jobs.append(job)
                continue
            if job is None:
                self._queue.put(None)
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

    def _finish(self, done: Callable[[], None]) -> None:
        self._handed_over -= 1
        assert self._handed_over >= 0, "a job was finished twice"
        done()

    def _call_on_loop(self, callback: Callable[[Any], None], argument: object) -> None:
        try:
            self._loop.call_soon_threadsafe(callback, argument)
        except RuntimeError:
            # The loop is closed: the process is on its way out and nobody waits any more.
            return


def nothing() -> None:
    return
