"""The scheduler of large reads: in small steps, round-robin, within a memory budget.

Reading 400,000 keys takes a second of CPU. Done at once, it would block all requests and cost the
member its leadership. So a read of more than a few hundred keys runs in steps (`mvcc.long_reads`),
within the `time_budget`. Peer messages, writes, leases and small reads go first.

    client ──▶ its queue ──▶ running, at most RUNNING_MAX ──▶ response, buffered until sent
               └ round-robin by client          └ round-robin by read

**Memory.** All reads and their unsent responses share `bytes_max`. Reads of few keys have
`RESERVE_BYTES` more, so that no large response can starve them. When memory runs out, only the
oldest read of each class continues. It waits only for memory that sending will free, never for an
unfinished read, so reads cannot deadlock and one response may exceed the budget. A client that
holds half of the budget starts no further read of that class. The response of a client that reads
so slowly that others wait for its memory is dropped (`rpc.grpc.large_responses`).

**Streaming.** Of a huge range for a gRPC client only the start is buffered (`long_reads.Unread`).
Its revision stays pinned until it is sent, so a slow client is also dropped if a compaction waits.

**Coalescing.** A read that equals a queued one shares its response. After a restart of many
clients, or of a Kubernetes API server, most of them list the same ranges.

**Rejection.** A read without progress for `WAIT_S_MAX` is rejected, with the advice to paginate.
When the queue is full, the client with the most queued reads is rejected.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Final

from kvorum.clock import monotonic_s
from kvorum.errors import Code, LongReadRefusedError, StatusError, WireError
from kvorum.mvcc.long_reads import Chunks, Steps, Unread
from kvorum.mvcc.store import Store
from kvorum.server.interfaces.time_budget import call_in_turn

RUNNING_MAX: Final = 4
"""Concurrent reads in each class (few keys, many keys)."""
WAITING_MAX: Final = 100_000
"""Queued reads of all clients. Each `SLOT_BYTES` of a request count as one more."""
SLOT_BYTES: Final = 1024
WAIT_S_MAX: Final = 60.0
FEW_KEYS: Final = 10_000
RESERVE_BYTES: Final = 64 * 1024 * 1024
"""Memory beyond the budget, for reads of at most `FEW_KEYS` keys."""
BYTES_MAX: Final = 512 * 1024 * 1024
"""The memory budget of all responses."""
MESSAGE_BYTES_MAX: Final = 2**31 - 1
"""The largest response, as in stock."""


class LongResponse:
    """An encoded response in parts. It counts against the budget until it is unreferenced.

    Args:
        parts: the encoded response.
        keys: the number of keys in it.
        freed: called with the size of `parts` when it is freed, on any thread.
        is_short: returns whether others wait for it to be freed.
        unread: the rows before the last part that a streamed range has not kept.
        dropped: called with the reason if the member gives up sending it.
    """

    __slots__ = ("_freed", "_size", "_unread", "dropped", "is_short", "keys", "parts")

    def __init__(
        self,
        parts: list[bytes],
        keys: int,
        freed: Callable[[int], None],
        is_short: Callable[[], bool],
        unread: Unread | None = None,
        dropped: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.dropped = dropped
        self._unread = unread
        self.parts = parts
        self.is_short = is_short
        self.keys = keys
        self._size = sum(map(len, parts))
        self._freed = freed

    def __len__(self) -> int:
        return self._size + (self._unread.size if self._unread else 0)

    def __iter__(self) -> Iterator[bytes]:
        yield from self.parts[:-1]
        yield from self._unread or ()
        yield from self.parts[-1:]

    def __bytes__(self) -> bytes:
        return b"".join(self)

    def __del__(self) -> None:
        self._freed(self._size)


class LongRead:
    """A read too large for one event loop iteration. It does nothing until `start`.

    Args:
        reads: the scheduler.
        request: the Range or Txn request.
        keys: the number of keys that it visits, according to the index.
        begin: called with `streamed` when it is scheduled; returns the response header and the
            steps. An exception becomes the read's result.
        check: called before `begin`; raises a WireError if the caller may not read any more. Equal
            reads share one `begin`, but each has its own check.
    """

    __slots__ = ("begin", "check", "keys", "reads", "request", "streamed")

    def __init__(
        self,
        reads: ReadScheduler,
        request: Any,
        keys: int,
        begin: Callable[[bool], tuple[bytes, Steps]],
        check: Callable[[], None] | None = None,
    ) -> None:
        self.reads = reads
        self.request = request
        self.keys = keys
        self.begin = begin
        self.check = check
        self.streamed = False

    def start(self, client: object, *, streamed: bool = False) -> asyncio.Future[LongResponse]:
        """Queue the read. Cancel the Future to abandon it.

        Args:
            client: any object that identifies the client.
            streamed: the caller iterates over the response in steps, instead of using its `parts`.

        Raises:
            LongReadRefusedError: the queue is full.
        """
        self.streamed = streamed
        return self.reads.start(self, client)


async def await_response(response: Any, client: object) -> bytes | LongResponse:
    """Resolve any return value of an API method to a response, for an in-process caller.

    Args:
        response: a `ReadResponse`, or another awaitable of one.
        client: see `LongRead.start`.
    """
    result = response if isinstance(response, bytes | LongRead) else await response
    return await result.start(client) if isinstance(result, LongRead) else result


_Lane = tuple[object, bool]
"""A client and a class (True: few keys). Each lane has its own queue."""


class _Job:
    """A started read and its waiters."""

    __slots__ = (
        "futures",
        "has_few_keys",
        "head",
        "held_bytes",
        "lane",
        "moved_s",
        "name",
        "read",
        "reloads",
        "requested_s",
        "steps",
    )

    def __init__(self, read: LongRead, name: bytes, lane: _Lane, now_s: float) -> None:
        self.read = read
        self.name = name
        self.lane = lane
        """The lane that its memory is charged to."""
        self.has_few_keys = lane[1]
        self.futures: dict[asyncio.Future[LongResponse], Callable[[], None] | None] = {}
        """The waiters, each with its `LongRead.check`."""
        self.requested_s = now_s
        self.moved_s = now_s
        """The time of its last step."""
        self.head = b""
        self.steps: Steps | None = None
        self.held_bytes = 0
        self.reloads = 0

    @property
    def is_done(self) -> bool:
        """Whether it has no waiter left."""
        return all(future.done() for future in self.futures)

    def check_waiters(self) -> None:
        """Fail the waiters that may not read any more."""
        for future, check in self.futures.items():
            if check is not None and not future.done():
                try:
                    check()
                except Exception as error:
                    future.set_exception(error)

    def fail(self, error: Exception) -> None:
        for future in self.futures:
            if not future.done():
                future.set_exception(error)


class ReadScheduler:
    """Runs large reads in steps, fairly between clients and within a memory budget.

    Args:
        store: the MVCC store.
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
        self._dropped = dropped
        self._store = store
        self._ended = ended
        self._bytes_max = bytes_max
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[_Lane, OrderedDict[_Job, None]] = {}
        """The first lane starts next. A job is queued in the lane of each of its clients."""
        self._lanes: OrderedDict[_Job, list[_Lane]] = OrderedDict()
        """The queued jobs, oldest first."""
        self._by_request: dict[bytes, _Job] = {}
        """The same jobs, by request."""
        self._slots = 0
        self._running: list[_Job] = []
        """In start order."""
        self._steps = 0
        self._lane_bytes: Counter[_Lane] = Counter()
        self._few_bytes = 0
        """The share of `held_bytes` that reads of few keys hold."""
        self._may_begin = False
        """A read arrived or capacity was freed since the last failed attempt to start one."""
        self._scheduled = False
        self.held_bytes = 0
        self.refused_total = 0

    def __len__(self) -> int:
        """Return the number of queued and running reads."""
        return len(self._running) + len(self._by_request)

    def start(self, read: LongRead, client: object) -> asyncio.Future[LongResponse]:
        """Queue a read, or join an equal queued one."""
        name, lane = _name(read), (client, read.keys <= FEW_KEYS)
        job = self._by_request.get(name)
        if job is None:
            while self._slots >= WAITING_MAX:
                self._evict(lane)
            job = self._by_request[name] = _Job(read, name, lane, monotonic_s())
            self._slots += _slots(job)
        queue = self._waiting.setdefault(lane, OrderedDict())
        if job not in queue:
            queue[job] = None
            self._lanes.setdefault(job, []).append(lane)
        future: asyncio.Future[LongResponse] = self._loop.create_future()
        job.futures[future] = read.check
        self._schedule()
        return future

    def is_short(self) -> bool:
        """Return whether reads are waiting for memory."""
        return self.held_bytes >= self._bytes_max and len(self) > 0

    def expire(self, now_s: float) -> None:
        """Reject reads that made no progress for too long, and drop abandoned ones."""
        for job in tuple(self._running):
            if now_s - job.moved_s >= WAIT_S_MAX:
                self._refuse(job)
            if job.is_done:
                self._leave(job)
        # Check only the oldest: the queue may be long, and the rest is dropped when scheduled.
        for job in tuple(takewhile(lambda job: _is_due(job, now_s), self._lanes)):
            self._refuse(job)
            self._take(job)
        if len(self) > 0:
            self._schedule()

    def stop(self, error: WireError) -> None:
        """Fail all reads."""
        for job in tuple(self._running):
            job.fail(error)
            self._leave(job)
        for job in tuple(self._lanes):
            job.fail(error)
            self._take(job)

    def _evict(self, lane: _Lane) -> None:
        """Evict the newest read of the client with the longest queue.

        Raises:
            LongReadRefusedError: that client is the one of `lane`.
        """
        longest = max(self._waiting.values(), key=len)
        if len(self._waiting.get(lane, ())) + 1 >= len(longest):
            self.refused_total += 1
            raise LongReadRefusedError
        job = next(reversed(longest))
        self._refuse(job)
        self._take(job)

    def _refuse(self, job: _Job) -> None:
        if not job.is_done:
            self.refused_total += 1
            job.fail(LongReadRefusedError())

    def _schedule(self) -> None:
        self._may_begin = True
        if not self._scheduled:
            self._scheduled = True
            call_in_turn(self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        if (job := self._next()) is not None:
            self._scheduled = True
            call_in_turn(self._turn)
            self._step(job)

    def _next(self) -> _Job | None:
        """Return the read to step next, or None if all wait for responses to be sent."""
        while self._may_begin:
            self._may_begin = self._begin()
        ready = [job for job in self._running if self._can_step(job)]
        self._steps += 1
        return ready[self._steps % len(ready)] if ready else None

    def _can_step(self, job: _Job) -> bool:
        few = job.has_few_keys
        if self._has_room(few):
            return True
        peers = [other for other in self._running if other.has_few_keys == few]
        if job is not peers[0]:
            return False
        # Unfinished reads free nothing while they wait, so only unsent responses may block this.
        if few:
            return self._few_bytes - sum(peer.held_bytes for peer in peers) < RESERVE_BYTES
        return self.held_bytes - sum(other.held_bytes for other in self._running) < self._bytes_max

    def _has_room(self, few: bool) -> bool:
        return self.held_bytes < self._bytes_max or (few and self._few_bytes < RESERVE_BYTES)

    def _begin(self) -> bool:
        """Start the next eligible read, round-robin by client. Returns False if there is none."""
        running = [job.has_few_keys for job in self._running]
        classes = [
            few for few in (False, True) if running.count(few) < RUNNING_MAX and self._has_room(few)
        ]
        for lane, queue in self._waiting.items() if classes else ():
            if lane[1] in classes and self._lane_bytes[lane] < self._bytes_max / 2:
                job = next(iter(queue))
                self._waiting[lane] = self._waiting.pop(lane)  # move to the end
                self._take(job)
                job.lane, job.has_few_keys = lane, lane[1]
                job.moved_s = monotonic_s()
                self._running.append(job)
                return True
        return False

    def _take(self, job: _Job) -> None:
        """Dequeue a read."""
        for lane in self._lanes.pop(job):
            queue = self._waiting[lane]
            del queue[job]
            if not queue:
                del self._waiting[lane]
        del self._by_request[job.name]
        self._slots -= _slots(job)

    def _hold(self, lane: _Lane, size: int) -> None:
        """Charge `size` bytes to a lane; a negative size releases them."""
        self.held_bytes += size
        if lane[1]:
            self._few_bytes += size
        self._lane_bytes[lane] += size
        if not self._lane_bytes[lane]:
            del self._lane_bytes[lane]

    def _step(self, job: _Job) -> None:
        # If a leader's snapshot has replaced the store, restart on the newer state.
        begins = job.steps is None or job.reloads != self._store.reloads
        if begins:
            job.check_waiters()
        if job.is_done:
            self._leave(job)
            return
        job.moved_s = monotonic_s()
        try:
            if begins or job.steps is None:
                self._drop(job)
                job.reloads = self._store.reloads
                job.head, job.steps = job.read.begin(job.read.streamed)
            grown = next(job.steps)
        except StopIteration as end:
            self._leave(job)
            self._respond(job, end.value)
        except Exception as error:
            self._leave(job)
            job.fail(error)
            if isinstance(error, WireError):
                self._ended(job.moved_s - job.requested_s, job.read.request, error)
        else:
            job.held_bytes += grown
            self._hold(job.lane, grown)
            if job.held_bytes > MESSAGE_BYTES_MAX:
                job.fail(_too_large(job.held_bytes))
                self._leave(job)

    def _respond(self, job: _Job, chunks: Chunks) -> None:
        parts, unread, is_short = [job.head, *chunks.parts], chunks.unread, self.is_short
        if unread is not None:
            self._store.revisions_read.append(unread.revision)
            is_short = partial(self._delays_others, unread.revision)
        self._hold(job.lane, sum(map(len, parts)) + (unread.held_bytes if unread else 0))
        freed = partial(self._freed, job.lane, unread)
        dropped = partial(self._count_dropped, job.read.request)
        response = LongResponse(parts, chunks.keys, freed, is_short, unread, dropped)
        if len(response) > MESSAGE_BYTES_MAX:
            job.fail(_too_large(len(response)))
            return
        for future in job.futures:
            if not future.done():
                future.set_result(response)
        self._ended(monotonic_s() - job.requested_s, job.read.request, response)

    def _count_dropped(self, request: Any, reason: str) -> None:
        self.refused_total += 1
        self._dropped(request, reason)

    def _delays_others(self, revision: int) -> bool:
        """Return whether reads wait for memory, or a compaction for the pin of `revision`."""
        return self.is_short() or revision < self._store.compact_revision

    def _leave(self, job: _Job) -> None:
        self._running.remove(job)
        self._drop(job)
        self._may_begin = True

    def _drop(self, job: _Job) -> None:
        """Release the memory of an unfinished read."""
        if job.steps is not None:
            job.steps.close()
            job.steps = None
        self._hold(job.lane, -job.held_bytes)
        job.held_bytes = 0

    def _freed(self, lane: _Lane, unread: Unread | None, size: int) -> None:
        """Release a response's memory. Thread-safe: the gateway encodes on a thread."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._release, lane, unread, size)

    def _release(self, lane: _Lane, unread: Unread | None, size: int) -> None:
        if unread is not None:
            self._store.revisions_read.remove(unread.revision)
            size += unread.held_bytes
        self._hold(lane, -size)
        if len(self) > 0:
            self._schedule()


def _too_large(size: int) -> StatusError:
    return StatusError(
        Code.RESOURCE_EXHAUSTED,
        f"grpc: trying to send message larger than max ({size} vs. {MESSAGE_BYTES_MAX});"
        " read fewer keys at a time (limit)",
    )


def _slots(job: _Job) -> int:
    return 1 + len(job.name) // SLOT_BYTES


def _is_due(job: _Job, now_s: float) -> bool:
    return job.is_done or now_s - job.requested_s >= WAIT_S_MAX


def _name(read: LongRead) -> bytes:
    """Return a key that is equal for reads with the same response at the same revision."""
    request = read.request
    kind = type(request).__name__.encode()
    return b"%d%b%b" % (read.streamed, kind, request.SerializeToString())
