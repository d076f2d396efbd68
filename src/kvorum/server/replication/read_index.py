"""Linearizable reads by ReadIndex: each waits until all earlier commits are applied here.

In a single-member cluster the applied state is current, and reads are served at once. Otherwise the
leader confirms its commit index, in one request shared by the reads of all clients. A waiting read
has no task and no timer, which would cost 5 µs each.

Clients take a linearizable read for a health check, so it also waits while this member's disk is
stalled (`disk_monitor`).
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from kvorum.errors import RequestTimeoutError, UserEmptyError, WireError
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.clients import ReadResponse
from kvorum.server.interfaces.coroutines import completion_of
from kvorum.server.metrics.slow import SlowRequests
from kvorum.server.replication.applied_index import AppliedIndex
from kvorum.server.replication.node import Node
from kvorum.server.scheduling.long_reads import LongRead, LongReads


class _Read:
    """A waiting read; implements `read_rounds.IndexWaiter`."""

    __slots__ = ("future", "reads", "request", "requested_s", "respond")

    def __init__(
        self,
        reads: Reads,
        respond: Callable[[Any], bytes | LongRead],
        request: Any,
        future: asyncio.Future[bytes | LongRead],
        requested_s: float,
    ) -> None:
        self.reads = reads
        self.respond = respond
        self.request = request
        self.future = future
        self.requested_s = requested_s

    def on_read_index(self, index: int) -> None:
        self.reads.respond_at(index, self)

    def is_done(self) -> bool:
        return self.future.done()


class _CatchUp(_Read):
    """A leader's own wait. It ignores a stalled disk, since clients of all members depend on it."""

    __slots__ = ()


class _Confirmation(_CatchUp):
    """Waits for a read index, but not until that is applied."""

    __slots__ = ()

    def on_read_index(self, index: int) -> None:
        self.reads.respond_at(0, self)  # index 0 is always applied


class Reads:
    """Serves each read once the local state is recent enough for it.

    Args:
        node: provides the read index.
        timeout_s: how long a read may wait.
        slow: logs slow and timed-out reads.
        long: runs the reads that are not answered inline.
    """

    def __init__(
        self,
        node: Node,
        applied: AppliedIndex,
        timeout_s: float,
        slow: SlowRequests,
        long: LongReads,
    ) -> None:
        self._node = node
        self._applied = applied
        self._timeout_s = timeout_s
        self._slow = slow
        self.long = long
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[_Read] = deque()
        """Oldest first. Some have completed already."""
        self._behind: list[tuple[int, _Read]] = []
        """Reads that have their read index and wait for apply or for the disk."""
        applied.on_advance = self._on_applied

    def read(
        self, serializable: bool, respond: Callable[[Any], bytes | LongRead], request: Any
    ) -> ReadResponse:
        """Call `respond(request)` now, or once the read index has been applied.

        The Future raises what `respond` raises, or:
            UnavailableError: no leader responded in time.
            StoppedError: the member is stopping. This may also be raised directly.
        """
        if serializable:
            return respond(request)
        index = self._node.read_index_nowait()
        if index is not None and index <= self._applied.index and not self._node.is_stalled:
            return respond(request)
        read = _Read(self, respond, request, self._loop.create_future(), monotonic_s())
        return self._start(read, index)

    def _start(self, read: _Read, index: int | None) -> asyncio.Future[bytes | LongRead]:
        if index is None:
            self._node.read_index(read)
        else:
            self.respond_at(index, read)
        self._waiting.append(read)
        return read.future

    def is_new_enough(self) -> bool:
        """Return whether a linearizable read can be served without waiting."""
        index = self._node.read_index_nowait()
        return index is not None and index <= self._applied.index and not self._node.is_stalled

    def wait_linearizable(self) -> Coroutine[Any, Any, None]:
        """Wait until everything committed before the call is applied here.

        Raises:
            UnavailableError: no leader responded in time.
        """
        return completion_of(lambda: self.read(False, _empty_response, None))  # not serializable

    def wait_caught_up(self) -> asyncio.Future[Any]:
        """Like `wait_linearizable`, but do not wait for a stalled disk."""
        read = _CatchUp(self, _empty_response, None, self._loop.create_future(), monotonic_s())
        return self._start(read, self._node.read_index_nowait())

    def wait_read_index(self) -> asyncio.Future[Any]:
        """Wait until a quorum has confirmed a leader. Raises the errors of `read`."""
        read = _Confirmation(self, _empty_response, None, self._loop.create_future(), monotonic_s())
        return self._start(read, None)  # no index yet: always ask a quorum

    def respond_at(self, index: int, read: _Read) -> None:
        """Serve a read once `index` has been applied."""
        waits_for_disk = self._node.is_stalled and not isinstance(read, _CatchUp)
        if self._applied.index >= index and not waits_for_disk:
            self._respond(read)
        elif not read.future.done():  # after an outage, the index can come long after the timeout
            self._behind.append((index, read))

    def expire(self, now_s: float) -> None:
        waiting = self._waiting
        while waiting and (
            waiting[0].future.done() or now_s - waiting[0].requested_s >= self._timeout_s
        ):
            read = waiting.popleft()
            if not read.future.done():
                has_leader = self._node.raw.raft.lead != 0
                self._slow.no_read_index(self._timeout_s, has_leader=has_leader)
                read.future.set_exception(RequestTimeoutError())
        # A member that cannot apply would otherwise keep them all.
        self._behind = [(index, read) for index, read in self._behind if not read.future.done()]
        self.long.expire(now_s)

    def deny_waiting(self) -> None:
        """Deny the waiting reads that were admitted before authentication was enabled.

        They would see later writes. On this error, clients log in and retry.
        """
        for read in self._waiting:
            if read.request is not None and not read.future.done():  # None: it only waits
                read.future.set_exception(UserEmptyError())

    def fail_all(self, error: WireError) -> None:
        while self._waiting:
            future = self._waiting.popleft().future
            if not future.done():
                future.set_exception(error)
        self.long.stop(error)

    def serve_waiting(self) -> None:
        """Serve the reads that need wait no longer."""
        behind, self._behind = self._behind, []
        for index, read in behind:
            self.respond_at(index, read)

    def _on_applied(self, _index: int) -> None:
        if self._behind:
            self.serve_waiting()

    def _respond(self, read: _Read) -> None:
        future, request = read.future, read.request
        if future.done():
            return  # cancelled or timed out
        started_s = monotonic_s()
        try:
            response = read.respond(request)
        except WireError as refusal:
            future.set_exception(refusal.with_traceback(None))  # its frames refer to the future
            return
        except Exception as error:
            future.set_exception(error)
            return
        future.set_result(response)
        ended_s, limit_s = monotonic_s(), self._slow.limit_s
        # Log a read that only its wait has made slow. Otherwise `respond` has logged it.
        if (
            ended_s - read.requested_s > limit_s >= ended_s - started_s
            and request is not None
            and isinstance(response, bytes)  # a long read logs itself
        ):
            self._slow.read(ended_s - read.requested_s, request, response)


def _empty_response(_request: None) -> bytes:
    return b""
