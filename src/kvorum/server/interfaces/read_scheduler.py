"""Reads of many keys: the member does them in small steps, in turns, within a budget of memory.

A read of 400,000 keys needs one second of processor time. If the event loop did it in one go, the
member would answer nobody for that second, and would lose the lead. So a read of more than some
hundred keys is done in steps (`mvcc.long_reads`). In each turn of the loop these steps take at most
`TURN_S`. Everything else comes first: messages of other members, writes, leases, short reads.

    client ──▶ its queue ──▶ running, at most RUNNING_MAX ──▶ answer, held until it is sent
               └ clients take turns                └ reads take turns

**Memory.** All reads and their unsent answers together may hold `bytes_max`. Reads of few keys
have `RESERVE_BYTES` of their own besides, so that no large answer can stop them. When memory is
used up, only the oldest read of each class goes on, and it waits only for memory that sending will
free: never for another unfinished read. So reads cannot deadlock, and an answer may be larger than
the whole budget. A client that holds half of the budget begins no further read of that class. If
a client reads so slowly that others wait for its memory, its answer is dropped
(`rpc.grpc.large_responses`).

**Equal reads** share one answer. After a restart of many clients, or of a Kubernetes API server,
most of them ask for the same lists. A read that equals a waiting one is not done again.

**Refusals.** A read that made no step for `WAIT_S_MAX` is refused, and the error advises to read
fewer keys at a time. When too many reads wait, the client with the most waiting reads is refused.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Final

from kvorum.clock import monotonic_s
from kvorum.errors import Code, LongReadRefusedError, StatusError, WireError
from kvorum.mvcc.long_reads import Pieces, Steps
from kvorum.mvcc.store import Store

TURN_S: Final = 0.002
"""How long the steps of all reads may take in one turn of the loop."""
RUNNING_MAX: Final = 4
"""Reads that are done by turns, of few keys and of many."""
WAITING_MAX: Final = 100_000
"""Reads that wait, of all clients. A read counts once more for each `PLACE_BYTES` of request."""
PLACE_BYTES: Final = 1024
WAIT_S_MAX: Final = 60.0
FEW_KEYS: Final = 10_000
RESERVE_BYTES: Final = 64 * 1024 * 1024
"""Behind the budget, for reads of at most `FEW_KEYS` keys."""
BYTES_MAX: Final = 512 * 1024 * 1024
"""What answers may hold together; see the module."""
MESSAGE_BYTES_MAX: Final = 2**31 - 1
"""Of one answer; stock sends no longer ones either."""


class LongAnswer:
    """An encoded response in parts. Its memory counts until nobody refers to it any more.

    Args:
        parts: what it consists of.
        keys: how many are in it.
        freed: told its size when nobody refers to it any more; on any thread.
        is_short: whether others wait for its memory.
    """

    __slots__ = ("_freed", "_size", "is_short", "keys", "parts")

    def __init__(
        self,
        parts: list[bytes],
        keys: int,
        freed: Callable[[int], None],
        is_short: Callable[[], bool],
    ) -> None:
        self.parts = parts
        self.is_short = is_short
        self.keys = keys
        self._size = sum(map(len, parts))
        self._freed = freed

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        return b"".join(self.parts)

    def __del__(self) -> None:
        self._freed(self._size)


class LongRead:
    """A read that is too long for one turn of the loop. It does nothing before `start`.

    Args:
        reads: where it takes its turn.
        request: what is read.
        keys: how many it looks at, by the index.
        begin: called when its turn has come; returns the header of the answer and the steps. What
            it raises is the answer.
    """

    __slots__ = ("begin", "keys", "reads", "request")

    def __init__(
        self, reads: LongReads, request: Any, keys: int, begin: Callable[[], tuple[bytes, Steps]]
    ) -> None:
        self.reads = reads
        self.request = request
        self.keys = keys
        self.begin = begin

    def start(self, client: object) -> asyncio.Future[LongAnswer]:
        """Wait for a turn among the reads of all clients. Cancel the future to give it up.

        Args:
            client: whose read it is; anything that is one object for one client.

        Raises:
            LongReadRefusedError: too many wait already.
        """
        return self.reads.start(self, client)


async def answered(response: Any, client: object) -> bytes | LongAnswer:
    """An answer for a caller in this process: of whatever a method returned, started if need be.

    Args:
        response: `ports.ReadResponse`, or another awaitable of one.
        client: see `LongRead.start`.
    """
    answer = response if isinstance(response, bytes | LongRead) else await response
    return await answer.start(client) if isinstance(answer, LongRead) else answer


_Lane = tuple[object, bool]
"""A client, and whether the reads are of few keys. Each lane has a queue of its own."""


class _Job:
    """A read that was started, and all who wait for its answer."""

    __slots__ = (
        "asked_s",
        "futures",
        "has_few_keys",
        "head",
        "held_bytes",
        "lane",
        "moved_s",
        "name",
        "read",
        "reloads",
        "steps",
    )

    def __init__(self, read: LongRead, name: bytes, lane: _Lane, now_s: float) -> None:
        self.read = read
        self.name = name
        self.lane = lane
        """Whose memory it counts as."""
        self.has_few_keys = lane[1]
        self.futures: list[asyncio.Future[LongAnswer]] = []
        self.asked_s = now_s
        self.moved_s = now_s
        """When it last made a step."""
        self.head = b""
        self.steps: Steps | None = None
        self.held_bytes = 0
        self.reloads = 0

    @property
    def is_over(self) -> bool:
        """Whether nobody waits any more."""
        return all(future.done() for future in self.futures)

    def fail(self, error: Exception) -> None:
        for future in self.futures:
            if not future.done():
                future.set_exception(error)


class LongReads:
    """Answers reads of many keys in steps; clients take turns, and answers have a budget of memory.

    Args:
        store: what is read.
        ended: told of each read that ended: how long it took, its request, the answer.
        bytes_max: the budget of memory.
    """

    def __init__(
        self,
        store: Store,
        ended: Callable[[float, Any, LongAnswer | WireError], None],
        bytes_max: int = BYTES_MAX,
    ) -> None:
        self._store = store
        self._ended = ended
        self._bytes_max = bytes_max
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[_Lane, OrderedDict[_Job, None]] = {}
        """The first lane is the next to begin. A job waits in the lane of each of its clients."""
        self._lanes: OrderedDict[_Job, list[_Lane]] = OrderedDict()
        """The jobs that wait, oldest first."""
        self._alike: dict[bytes, _Job] = {}
        """The same jobs, by their request."""
        self._places = 0
        self._running: list[_Job] = []
        """In the order in which they began."""
        self._steps = 0
        self._lane_bytes: Counter[_Lane] = Counter()
        self._few_bytes = 0
        """The part of `held_bytes` that reads of few keys hold."""
        self._may_begin = False
        """A read has come, or room for one, since nobody who waits could begin."""
        self._scheduled = False
        self.held_bytes = 0
        self.refused_total = 0

    def __len__(self) -> int:
        """Reads that have not ended."""
        return len(self._running) + len(self._alike)

    def start(self, read: LongRead, client: object) -> asyncio.Future[LongAnswer]:
        """See `LongRead.start`."""
        name, lane = _name(read), (client, read.keys <= FEW_KEYS)
        job = self._alike.get(name)
        if job is None:
            while self._places >= WAITING_MAX:
                self._make_place(lane)
            job = self._alike[name] = _Job(read, name, lane, monotonic_s())
            self._places += _places(job)
        queue = self._waiting.setdefault(lane, OrderedDict())
        if job not in queue:
            queue[job] = None
            self._lanes.setdefault(job, []).append(lane)
        future: asyncio.Future[LongAnswer] = self._loop.create_future()
        job.futures.append(future)
        self._schedule()
        return future

    def is_short(self) -> bool:
        """Whether reads wait for memory."""
        return self.held_bytes >= self._bytes_max and len(self) > 0

    def expire(self, now_s: float) -> None:
        """Refuse the reads that could not go on for too long; drop those that nobody waits for."""
        for job in tuple(self._running):
            if now_s - job.moved_s >= WAIT_S_MAX:
                self._refuse(job)
            if job.is_over:
                self._leave(job)
        # Only the oldest: there may be very many, and the others leave when their turn comes.
        for job in tuple(takewhile(lambda job: _is_due(job, now_s), self._lanes)):
            self._refuse(job)
            self._take(job)
        if len(self) > 0:
            self._schedule()

    def stop(self, error: WireError) -> None:
        """Answer nobody any more."""
        for job in tuple(self._running):
            job.fail(error)
            self._leave(job)
        for job in tuple(self._lanes):
            job.fail(error)
            self._take(job)

    def _make_place(self, lane: _Lane) -> None:
        """Too many wait: refuse the newest read of the client that has most.

        Raises:
            LongReadRefusedError: that is the client of `lane` itself.
        """
        longest = max(self._waiting.values(), key=len)
        if len(self._waiting.get(lane, ())) + 1 >= len(longest):
            self.refused_total += 1
            raise LongReadRefusedError
        job = next(reversed(longest))
        self._refuse(job)
        self._take(job)

    def _refuse(self, job: _Job) -> None:
        if not job.is_over:
            self.refused_total += 1
            job.fail(LongReadRefusedError())

    def _schedule(self) -> None:
        self._may_begin = True
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        until_s = monotonic_s() + TURN_S
        while (job := self._next()) is not None:
            self._step(job)
            if monotonic_s() >= until_s:
                self._schedule()
                return

    def _next(self) -> _Job | None:
        """The read that makes the next step. None: none can until something is sent."""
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
        # Unfinished reads free nothing while they wait, so only unsent answers may stop this one.
        if few:
            return self._few_bytes - sum(peer.held_bytes for peer in peers) < RESERVE_BYTES
        return self.held_bytes - sum(other.held_bytes for other in self._running) < self._bytes_max

    def _has_room(self, few: bool) -> bool:
        return self.held_bytes < self._bytes_max or (few and self._few_bytes < RESERVE_BYTES)

    def _begin(self) -> bool:
        """Let the first read begin that can, of the client whose turn it is. False: none can."""
        running = [job.has_few_keys for job in self._running]
        classes = [
            few for few in (False, True) if running.count(few) < RUNNING_MAX and self._has_room(few)
        ]
        for lane, queue in self._waiting.items() if classes else ():
            if lane[1] in classes and self._lane_bytes[lane] < self._bytes_max / 2:
                job = next(iter(queue))
                self._waiting[lane] = self._waiting.pop(lane)  # behind all other lanes
                self._take(job)
                job.lane, job.has_few_keys = lane, lane[1]
                job.moved_s = monotonic_s()
                self._running.append(job)
                return True
        return False

    def _take(self, job: _Job) -> None:
        """Take a read out of those that wait."""
        for lane in self._lanes.pop(job):
            queue = self._waiting[lane]
            del queue[job]
            if not queue:
                del self._waiting[lane]
        del self._alike[job.name]
        self._places -= _places(job)

    def _hold(self, lane: _Lane, size: int) -> None:
        """Count memory that is taken or, below 0, given back."""
        self.held_bytes += size
        if lane[1]:
            self._few_bytes += size
        self._lane_bytes[lane] += size
        if not self._lane_bytes[lane]:
            del self._lane_bytes[lane]

    def _step(self, job: _Job) -> None:
        if job.is_over:
            self._leave(job)
            return
        job.moved_s = monotonic_s()
        try:
            if job.steps is None or job.reloads != self._store.reloads:
                # A leader's snapshot that took the store's place is a newer state: read that.
                self._drop(job)
                job.reloads = self._store.reloads
                job.head, job.steps = job.read.begin()
            grown = next(job.steps)
        except StopIteration as end:
            self._leave(job)
            self._answer(job, end.value)
        except Exception as error:
            self._leave(job)
            job.fail(error)
            if isinstance(error, WireError):
                self._ended(job.moved_s - job.asked_s, job.read.request, error)
        else:
            job.held_bytes += grown
            self._hold(job.lane, grown)
            if job.held_bytes > MESSAGE_BYTES_MAX:
                self._leave(job)
                job.fail(
                    StatusError(
                        Code.RESOURCE_EXHAUSTED,
                        f"grpc: trying to send message larger than max ({job.held_bytes} vs. "
                        f"{MESSAGE_BYTES_MAX}); read fewer keys at a time (limit)",
                    )
                )

    def _answer(self, job: _Job, pieces: Pieces) -> None:
        parts = [job.head, *pieces.parts]
        answer = LongAnswer(parts, pieces.keys, partial(self._freed, job.lane), self.is_short)
        self._hold(job.lane, len(answer))
        for future in job.futures:
            if not future.done():
                future.set_result(answer)
        self._ended(monotonic_s() - job.asked_s, job.read.request, answer)

    def _leave(self, job: _Job) -> None:
        self._running.remove(job)
        self._drop(job)
        self._may_begin = True

    def _drop(self, job: _Job) -> None:
        """Give back what the steps of a read hold."""
        if job.steps is not None:
            job.steps.close()
            job.steps = None
        self._hold(job.lane, -job.held_bytes)
        job.held_bytes = 0

    def _freed(self, lane: _Lane, size: int) -> None:
        """See `LongAnswer`: the gateway writes long answers on a thread."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._give_back, lane, size)

    def _give_back(self, lane: _Lane, size: int) -> None:
        self._hold(lane, -size)
        if len(self) > 0:
            self._schedule()


def _places(job: _Job) -> int:
    return 1 + len(job.name) // PLACE_BYTES


def _is_due(job: _Job, now_s: float) -> bool:
    return job.is_over or now_s - job.asked_s >= WAIT_S_MAX


def _name(read: LongRead) -> bytes:
    """Equal for reads that have the same answer at the same moment."""
    request = read.request
    name: bytes = type(request).__name__.encode() + request.SerializeToString()
    return name
