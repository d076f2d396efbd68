"""Long reads: they run in the steps of `time_budget`, within a budget of memory.

The manual calls them "large reads".

Reading 400,000 keys takes a second of CPU time. Done at once, it would block all requests and cost
the member its leadership. So a read that is not answered inline runs in steps (`mvcc.long_reads`),
in its connection's share of the time. Its reads of one stage (below) form a *lane*, and take turns.

**Slots.** The size of a read is not estimated, because an estimate can be far too low. Every read
starts at once, so a short one never waits for the end of a long one. But a hundred large lists that
all advance would fill the memory with half-built responses. So only a few reads may grow large:
those with a *slot*. The others may hold `STARTING_BYTES_MAX` together. Beyond that, the largest of
them needs a slot. If none is free, it drops what it has read, and queues for one.

    STARTING ──▶ done ──▶ response, held until its receiver releases it
       │ largest     ▲
       ▼             │
    QUEUED ──────▶ IN_SLOT

**Memory.** All reads and their unreleased responses share `bytes_max`. Responses that take half of
it shrink to their row keys (`unsent`), and those of one connection get no more than half. When the
memory runs out all the same, only the oldest read in a slot continues. It waits only for memory
that sending will free, never for an unfinished read, so reads cannot deadlock and one response may
exceed the budget. Small reads continue too: they wait only for their own connection's responses.

**Coalescing.** A read shares the response of an equal one that has not begun. After a restart of
many clients, or of a Kubernetes API server, most of them list the same ranges.

**Rejection.** A read without progress for `WAIT_S_MAX` is rejected, with the advice to paginate.
When there are too many, the connection with the most is rejected.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable
from enum import Enum, auto
from functools import partial
from itertools import islice, takewhile
from typing import Any, Final

from kvorum.errors import Code, LongReadRefusedError, StatusError, WireError
from kvorum.mvcc.long_reads import STEP_BYTES, Steps
from kvorum.mvcc.response_body import Chunks, ResponseBody
from kvorum.mvcc.store import Store
from kvorum.runtime.clock import monotonic_s, read_deadline_s
from kvorum.server.scheduling.long_response import LongResponse, abandon
from kvorum.server.scheduling.time_budget import call_in_turn, current_client
from kvorum.server.scheduling.unsent import UnsentResponses

BYTES_MAX: Final = 512 * 1024 * 1024
STARTING_BYTES_MAX: Final = 32 * 1024 * 1024
SMALL_BYTES_MAX: Final = 8 * 1024 * 1024
"""While the budget is full, a larger read needs a slot. An inline read may have as much."""
ALLOWANCE_BYTES: Final = 1024 * 1024
"""While the budget is full, a connection's small reads wait once their responses hold this."""
SLOTS: Final = 4
SLOTS_PER_CLIENT: Final = 2
STEP_WORK: Final = 1024
"""The work (`mvcc.work`) after which a step ends. A list of 200 keys takes one."""
READS_MAX: Final = 100_000
"""Unfinished reads of all clients. Each `REQUEST_BYTES_PER_READ` of a request count as one more."""
REQUEST_BYTES_PER_READ: Final = 1024
WAIT_S_MAX: Final = 60.0
MESSAGE_BYTES_MAX: Final = 2**31 - 1
"""The largest response, as in stock."""


class LongRead:
    """A read that is not answered inline. It holds nothing and does nothing until `start`.

    Args:
        reads: runs it.
        request: the Range or Txn request.
        begin: called with `streamed` at its first step; returns the response header and the steps.
            An exception becomes the read's result.
        check: called before `begin`; raises a WireError if the caller may not read any more. Equal
            reads share one `begin`, but each has its own check.
    """

    __slots__ = ("begin", "check", "client", "reads", "request", "streamed")

    def __init__(
        self,
        reads: LongReads,
        request: Any,
        begin: Callable[[bool], tuple[bytes, Steps]],
        check: Callable[[], None] | None = None,
    ) -> None:
        self.reads = reads
        self.request = request
        self.begin = begin
        self.check = check
        self.client: Hashable = None
        self.streamed = False

    def start(
        self, client: Hashable = None, *, streamed: bool = False
    ) -> asyncio.Future[LongResponse]:
        """Start the read. The caller releases the response, or calls `abandon` on the Future.

        Args:
            client: by default `time_budget.current_client`.
            streamed: the caller iterates over the response in steps, instead of using its `parts`.

        Raises:
            LongReadRefusedError: there are too many reads.
        """
        self.client = current_client.get() if client is None else client
        self.streamed = streamed
        return self.reads.start(self)


async def await_response(response: Any, *, streamed: bool = False) -> bytes | LongResponse:
    """Resolve bytes, a `LongRead`, or an awaitable of either. The caller releases the result."""
    future = None
    try:
        result = response if isinstance(response, bytes | LongRead) else await response
        if not isinstance(result, LongRead):
            return result
        future = result.start(streamed=streamed)
        return await future
    except asyncio.CancelledError:
        if future is not None:
            abandon(future)  # it may have completed just before
        raise
    finally:
        del response, future  # a failed Future refers to this frame, through its traceback


class _Stage(Enum):
    STARTING = auto()
    QUEUED = auto()
    IN_SLOT = auto()


_Lane = tuple[Hashable, _Stage]
"""The reads of one client in one stage."""
_Waiters = list[tuple[asyncio.Future[LongResponse], LongRead]]


class _Job:
    """One execution of a read, for one or more equal reads."""

    __slots__ = (
        "clients",
        "head",
        "held_bytes",
        "moved_s",
        "name",
        "read",
        "reloads",
        "requested_s",
        "slot",
        "stage",
        "steps",
        "waiters",
    )

    def __init__(self, read: LongRead, name: bytes) -> None:
        self.read = read
        self.name = name
        """The request's type and bytes, and `streamed`: equal reads have the same name."""
        self.waiters: dict[asyncio.Future[LongResponse], LongRead] = {}
        self.clients: dict[Hashable, None] = {}
        """The clients that wait for it. It is in a lane of each, and advances in their turns."""
        self.stage = _Stage.STARTING
        self.slot: _Lane | None = None
        """The lane whose slot it takes, once it has one."""
        self.requested_s = self.moved_s = monotonic_s()
        self.head = b""
        self.steps: Steps | None = None
        self.held_bytes = 0
        self.reloads = 0

    def waiting(self) -> _Waiters:
        return [(future, read) for future, read in self.waiters.items() if not future.done()]


class LongReads:
    """Runs long reads within the memory budget.

    Args:
        ended: called with the duration, request and result of each finished read.
        bytes_max: the memory budget.
        dropped: called with the request and the reason of each response that is cancelled.
    """

    def __init__(
        self,
        store: Store,
        ended: Callable[[float, Any, LongResponse | WireError], None],
        bytes_max: int = BYTES_MAX,
        dropped: Callable[[Any, str], None] = lambda *_: None,
    ) -> None:
        self._store = store
        self._ended = ended
        self._bytes_max = bytes_max
        self._starting_bytes_max = min(STARTING_BYTES_MAX, bytes_max // 4)
        self._dropped = dropped
        self._jobs: OrderedDict[_Job, None] = OrderedDict()
        """All of them, by the time of their last step."""
        self._read_count = 0
        self._joinable: dict[bytes, _Job] = {}
        """Those that have not begun, by name."""
        self._lanes: dict[_Stage, dict[Hashable, OrderedDict[_Job, None]]] = {
            stage: {} for stage in _Stage
        }
        self._scheduled: set[_Lane] = set()
        """The lanes that have a step in the time budget."""
        self._paused: dict[_Lane, None] = {}
        """The lanes that wait for memory."""
        self._in_slots: list[_Job] = []
        """Oldest first."""
        self._starting: dict[_Job, None] = {}
        """The jobs without a slot that hold memory."""
        self._starting_bytes = 0
        self._unfinished_bytes = 0
        self._unsent = UnsentResponses(bytes_max // 2)
        """Its payers are lanes."""
        self.refused_total = 0

    @property
    def held_bytes(self) -> int:
        """The memory of all reads and their unreleased responses."""
        return self._unfinished_bytes + self._unsent.held_bytes

    def __len__(self) -> int:
        """Return the number of unfinished reads."""
        return len(self._jobs)

    def start(self, read: LongRead) -> asyncio.Future[LongResponse]:
        """See `LongRead.start`."""
        kind = type(read.request).__name__.encode()
        name = b"%d%b%b" % (read.streamed, kind, read.request.SerializeToString())
        while name not in self._joinable and self._read_count >= READS_MAX:
            self._evict(read.client)
        future: asyncio.Future[LongResponse] = asyncio.get_running_loop().create_future()
        self._join(name, future, read)
        self._grant_slots()
        return future

    def expire(self, now_s: float) -> None:
        """Reject the reads that have made no progress for too long."""
        for job in tuple(takewhile(lambda job: now_s - job.moved_s >= WAIT_S_MAX, self._jobs)):
            self._refuse(job)

    def stop(self, error: WireError) -> None:
        for job in tuple(self._jobs):
            self._fail(job, error)

    # Jobs and their lanes.

    def _join(self, name: bytes, future: asyncio.Future[LongResponse], read: LongRead) -> _Job:
        job = self._joinable.get(name)
        if job is None:
            job = self._joinable[name] = _Job(read, name)
            self._jobs[job] = None
            self._read_count += 1 + len(name) // REQUEST_BYTES_PER_READ
        job.waiters[future] = read
        future.add_done_callback(partial(self._left, job))
        job.clients[read.client] = None
        self._enter_lane(job, read.client)
        return job

    def _left(self, job: _Job, future: asyncio.Future[LongResponse]) -> None:
        if job.waiters.pop(future, None) is not None and not job.waiters:
            self._remove(job)  # its last waiter was cancelled or denied
            self._wake()

    def _enter_lane(self, job: _Job, client: Hashable) -> None:
        self._lanes[job.stage].setdefault(client, OrderedDict())[job] = None
        if job.stage is not _Stage.QUEUED:
            self._schedule((client, job.stage))

    def _leave_lanes(self, job: _Job) -> None:
        lanes = self._lanes[job.stage]
        for client in job.clients:
            del lanes[client][job]
            if not lanes[client]:
                del lanes[client]

    def _move(self, job: _Job, stage: _Stage) -> None:
        self._leave_lanes(job)
        job.stage = stage
        for client in job.clients:
            self._enter_lane(job, client)

    def _remove(self, job: _Job) -> _Waiters:
        """Release everything that a job holds. Returns its waiters."""
        self._discard_progress(job)
        self._leave_lanes(job)
        del self._jobs[job]
        self._read_count -= 1 + len(job.name) // REQUEST_BYTES_PER_READ
        if self._joinable.get(job.name) is job:
            del self._joinable[job.name]
        if job.stage is _Stage.IN_SLOT:
            self._in_slots.remove(job)
        waiting, job.waiters = job.waiting(), {}
        return waiting

    def _fail(self, job: _Job, error: Exception) -> None:
        for future, _ in self._remove(job):
            future.set_exception(error)
        self._wake()

    def _refuse(self, job: _Job) -> None:
        self.refused_total += 1
        self._fail(job, LongReadRefusedError())

    def _evict(self, client: Hashable) -> None:
        """Reject the last read of the longest lane.

        Raises:
            LongReadRefusedError: that would be a lane of `client`.
        """
        stages = self._lanes.values()
        longest = max((lane for lanes in stages for lane in lanes.values()), key=len)
        if any(len(lanes.get(client, ())) + 1 >= len(longest) for lanes in stages):
            self.refused_total += 1
            raise LongReadRefusedError
        self._refuse(next(reversed(longest)))

    # Memory and slots.

    def _is_full(self) -> bool:
        return self.held_bytes >= self._bytes_max

    def _is_memory_awaited(self) -> bool:
        return self._is_full() and len(self) > 0

    def _grow(self, job: _Job, size: int) -> None:
        job.held_bytes += size
        self._unfinished_bytes += size
        if job.slot is None:
            self._starting_bytes += size
            if job.held_bytes:
                self._starting[job] = None
            else:
                self._starting.pop(job, None)

    def _discard_progress(self, job: _Job) -> None:
        if job.steps is not None:
            job.steps.close()  # lets compaction remove the revision that it was reading
            job.steps = None
        self._grow(job, -job.held_bytes)

    def _has_room(self, job: _Job, lane: _Lane) -> bool:
        """Return whether a job may take a step in the turn of `lane`."""
        if job.stage is _Stage.STARTING:
            return self._may_respond(lane)
        if not self._is_full():
            return True
        # Unfinished reads free nothing while they wait, so only responses may block the oldest.
        return job is self._in_slots[0] and self._unsent.held_bytes < self._bytes_max

    def _may_respond(self, lane: _Lane) -> bool:
        """Return whether the unsent responses of a lane leave it room for another."""
        bytes_max = self._bytes_max // 2
        if self._is_full():
            bytes_max = min(bytes_max, ALLOWANCE_BYTES)
        return self._unsent.bytes_by_payer[lane] < bytes_max

    def _grant_slots(self) -> None:
        """Give the free slots to queued reads, round-robin by client."""
        queued = self._lanes[_Stage.QUEUED]
        while queued and len(self._in_slots) < SLOTS and not self._is_full():
            for client in queued:
                lane = (client, _Stage.IN_SLOT)
                slots = sum(other.slot == lane for other in self._in_slots)
                if slots < SLOTS_PER_CLIENT and self._may_respond(lane):
                    break
            else:
                return
            queued[client] = queued.pop(client)  # to the end
            job = next(iter(queued[client]))
            size = job.held_bytes
            self._grow(job, -size)  # with a slot, its bytes no longer count as starting
            job.slot = lane
            self._grow(job, size)
            self._in_slots.append(job)
            self._move(job, _Stage.IN_SLOT)

    def _require_slot(self, job: _Job) -> None:
        """Give a job a slot, or have it queue for one and begin again."""
        self._move(job, _Stage.QUEUED)
        self._grant_slots()
        if job.stage is _Stage.QUEUED:
            for future, read in self._remove(job):
                self._queue_again(job, future, read)
        self._wake()

    def _queue_again(self, job: _Job, future: asyncio.Future[LongResponse], read: LongRead) -> None:
        again = self._join(job.name, future, read)  # equal reads queue as one
        again.requested_s = min(again.requested_s, job.requested_s)
        if again.stage is _Stage.STARTING:
            self._move(again, _Stage.QUEUED)

    def _wake(self) -> None:
        """Continue whatever has waited for memory or a slot."""
        self._grant_slots()
        paused, self._paused = self._paused, {}
        for lane in paused:
            self._schedule(lane)

    # Steps.

    def _schedule(self, lane: _Lane) -> None:
        if lane not in self._scheduled:
            self._scheduled.add(lane)
            call_in_turn(partial(self._turn, lane), lane[0])  # in the time of the lane's client

    def _turn(self, lane: _Lane) -> None:
        """Step the lane's next job that has room, then bound the memory of jobs without a slot."""
        self._scheduled.remove(lane)
        jobs = self._lanes[lane[1]].get(lane[0])  # by stage, then by client
        if jobs is None:
            return
        # Starting jobs all have the same room, so it is enough to try as many as there are slots.
        job = next((job for job in islice(jobs, SLOTS) if self._has_room(job, lane)), None)
        if job is None:
            self._paused[lane] = None
            return
        jobs.move_to_end(job)
        self._jobs.move_to_end(job)
        job.moved_s = monotonic_s()
        self._step(job)
        if job in self._starting and job.held_bytes > SMALL_BYTES_MAX and self._is_full():
            self._require_slot(job)
        while self._starting_bytes > self._starting_bytes_max:
            self._require_slot(max(self._starting, key=lambda job: job.held_bytes))
        if lane[0] in self._lanes[lane[1]]:
            self._schedule(lane)

    def _step(self, job: _Job) -> None:
        store, before_bytes = self._store, job.held_bytes
        try:
            # If a leader's snapshot has replaced the store, begin again on the newer state.
            if (job.steps is None or job.reloads != store.reloads) and not self._begin(job):
                return
            assert job.steps is not None
            work_max, bytes_max = store.work + STEP_WORK, job.held_bytes + STEP_BYTES
            end_s = read_deadline_s()
            while store.work < work_max and job.held_bytes < bytes_max:
                self._grow(job, next(job.steps))
                if monotonic_s() >= end_s:  # a slow disk
                    break
            _check_size(job.held_bytes)
        except StopIteration as end:
            self._respond(job, end.value)
        except WireError as error:
            self._fail(job, error.with_traceback(None))  # its frames hold what was read
            self._ended(monotonic_s() - job.requested_s, job.read.request, error)
        except Exception as error:
            self._fail(job, error)
        else:
            if job.held_bytes < before_bytes:
                self._wake()

    def _begin(self, job: _Job) -> bool:
        """Check each waiter's permission, and begin the read. Returns False if none is left."""
        self._discard_progress(job)
        if self._joinable.get(job.name) is job:
            del self._joinable[job.name]
        for future, read in job.waiting():
            try:
                if read.check is not None:
                    read.check()
            except WireError as error:
                future.set_exception(error.with_traceback(None))
        if not job.waiting():
            self._fail(job, LongReadRefusedError())  # this only removes it: nobody waits
            return False
        job.reloads = self._store.reloads
        job.head, job.steps = job.read.begin(job.read.streamed)
        return True

    def _respond(self, job: _Job, chunks: Chunks) -> None:
        try:
            _check_size(len(job.head) + chunks.size)
        except StatusError as error:
            self._fail(job, error.with_traceback(None))
            return
        if waiting := self._remove(job):
            body = ResponseBody(self._store, job.head, chunks)
            waiting = self._admit(job, body, waiting)
            self._unsent.add(body, [(read.client, job.stage) for _, read in waiting])
            dropped = partial(self._count_dropped, job.read.request)
            for future, read in waiting:
                released = partial(self._release, body, (read.client, job.stage))
                response = LongResponse(body, released, self._is_memory_awaited, dropped)
                future.set_result(response)
            self._ended(monotonic_s() - job.requested_s, job.read.request, response)
        self._wake()

    def _admit(self, job: _Job, body: ResponseBody, waiting: _Waiters) -> _Waiters:
        """Return the waiters whose send buffers fit their connection's share. The others queue."""
        admitted, counts = [], Counter[Hashable]()
        for future, read in waiting:
            counts[read.client] += 1
            if counts[read.client] <= self._unsent.receivers_max(body, (read.client, job.stage)):
                admitted.append((future, read))
            else:
                self._queue_again(job, future, read)
        return admitted

    def _release(self, body: ResponseBody, lane: _Lane) -> None:
        self._unsent.release(body, lane)
        self._wake()

    def _count_dropped(self, request: Any, reason: str) -> None:
        self.refused_total += 1
        self._dropped(request, reason)


def _check_size(size: int) -> None:
    if size > MESSAGE_BYTES_MAX:
        raise StatusError(
            Code.RESOURCE_EXHAUSTED,
            f"grpc: trying to send message larger than max ({size} vs. {MESSAGE_BYTES_MAX});"
            " read fewer keys at a time (limit)",
        )
