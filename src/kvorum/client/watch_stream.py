"""Multiplexes watches over one gRPC stream, and resumes them when it breaks.

One task reads the stream and one writes it. Create requests go out one at a time, until a response
has the watch ID that the client chose, and from then on together. Stock's gRPC proxy never passes
that test, because it counts from 0 and the client from 1. It also responds out of order, so nothing
could match its responses to several requests. A rejection has ID -1, and is for the oldest request.

A watcher is in at most one of these, and in none once it is done:

    _pending   its create request is queued or in flight, keyed by the ID in that request
    _running   it is active on the member, keyed by watch ID
    _paused    its consumer is slow; it resumes when the buffer is drained (see WatchLimits)

The stream always asks for a leader, so that a member that is cut off closes it: even a single
endpoint may be a load balancer. If no endpoint has a leader, it connects without asking, to serve
the history, and soon tries again.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress

from kvorum.client.background import LoopEvent, spawn, stop
from kvorum.client.calls.classify import is_transient
from kvorum.client.calls.endpoint import Endpoint
from kvorum.client.calls.limits import SAME_ENDPOINT_FACTOR
from kvorum.client.calls.methods import RANGE, STATUS, WATCH
from kvorum.client.calls.status import wire_error
from kvorum.client.calls.stream import Stream
from kvorum.client.calls.token import REQUIRE_LEADER
from kvorum.client.calls.transport import Transport
from kvorum.client.errors import (
    ClientClosedError,
    ClusterRestoredError,
    ConnectionLostError,
    TransportError,
)
from kvorum.client.options import WatchLimits
from kvorum.client.watch_progress import Progress, has_reliable_progress
from kvorum.client.watcher import Watcher, cancel_error
from kvorum.errors import (
    Code,
    InvalidAuthTokenError,
    NoLeaderError,
    WireError,
    status_of,
)
from kvorum.proto.rpc_pb2 import (
    RangeRequest,
    ResponseHeader,
    StatusRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)

PROGRESS_FOR_ALL = -1
"""The watch ID of a progress response that applies to every watch on the stream."""

_Stream = Stream[WatchRequest, WatchResponse]


class WatchStream:
    """Watches that share a `require_leader` setting and an auth token.

    `hand_over` takes a watcher that was rejected because the token is stale.
    """

    def __init__(
        self,
        transport: Transport,
        limits: WatchLimits,
        *,
        require_leader: bool,
        hand_over: Callable[[WatchStream, Watcher], None] | None = None,
    ) -> None:
        self._hand_over = hand_over
        self._transport = transport
        self._limits = limits
        self.require_leader = require_leader
        self._pending: OrderedDict[int, Watcher] = OrderedDict()
        self._running: dict[int, Watcher] = {}
        self._paused: set[Watcher] = set()
        self._outbox: deque[WatchRequest] = deque()
        self._outgoing = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_healthy = True
        """False from a stream failure until a member that has a leader creates a watch."""
        self._renewals_count = 0
        """Streams reopened for a new token since a watch was last created."""
        self._no_leader_count = 0
        """Streams closed for lack of a leader since a watch was last created."""
        self._ignored_count = 0
        """Streams left since a watch was last created, because they ignored a create request."""
        self._is_receiving = self._has_created = False
        self._is_creating = False
        """Whether the next create request must wait for a response."""
        self._takes_ids = False
        """Whether this connection's peer has used an ID that the client chose."""
        self.started_s = 0.0
        """The loop's time when a watch was last created for the first time."""
        self._asks_for_leader = require_leader
        self._last_id = self._member_id = 0
        self._progress = Progress()
        self._confirmed: ResponseHeader | None = None
        """The header of a linearizable read made during this connection."""

    # Called by Client and Watcher

    def watch(self, request: WatchCreateRequest) -> Watcher:
        watcher = Watcher(self, request)
        self.add(watcher)
        return watcher

    def add(self, watcher: Watcher) -> None:
        """Start or resume `watcher` on this stream."""
        watcher.stream = self
        self._create(watcher)
        if not self.is_open:
            self._task = spawn(self._run(), "kvorum-watch", self._fail_all)

    @property
    def is_open(self) -> bool:
        return self._task is not None and not self._task.done()

    def forget(self, watcher: Watcher) -> None:
        """Cancel `watcher` on the member. A pending one is cancelled once it is created."""
        self._paused.discard(watcher)
        self._stop_running(watcher)

    def on_drained(self, watcher: Watcher) -> None:
        """Resume `watcher` if it was paused, now that its buffer is empty."""
        if watcher in self._paused:
            self._paused.remove(watcher)
            self._create(watcher)

    def request_progress(self) -> None:
        self._progress.is_awaited = self._progress.is_shown = True  # the application gets it
        self._send_progress_request()

    async def close(self) -> None:
        """Close the stream. Every watcher fails with `ClientClosedError`."""
        await stop(self._task)
        self._fail_all(ClientClosedError())

    # Reconnection

    async def _run(self) -> None:
        backoff = self._transport.backoff()
        while self._needed:
            delay_s = 0.0
            try:
                await self._connect_and_serve()
            except WireError as error:
                error.__traceback__ = None  # its frames refer to the call, which refers to it
                if not self._may_resume(error):
                    self._fail_all(error)
                    return
                if isinstance(error, NoLeaderError) and self.require_leader:
                    self._fail_impatient(error)
                if self._is_healthy:
                    backoff.reset()
                self._is_healthy = False
                self._no_leader_count += isinstance(error, NoLeaderError)
                backoff.report("a watch", error)
                delay_s = backoff.next_delay_s()
            self._recreate_all()
            await asyncio.sleep(delay_s)

    async def _connect_and_serve(self) -> None:
        may_find_leader = len(self._transport.ring) > self._no_leader_count
        self._asks_for_leader = self.require_leader or may_find_leader  # see the module docstring
        metadata = REQUIRE_LEADER if self._asks_for_leader else ()
        stream = await self._transport.open_stream(WATCH, metadata)
        try:
            await self._serve(stream)
        except WireError as error:
            self._transport.stream_failed(stream.endpoint, error)
            raise

    @property
    def _needed(self) -> bool:
        return bool(self._pending or self._running or self._paused)

    def _may_resume(self, error: WireError) -> bool:
        """Return whether to reopen the stream after `error`. New tokens have a limited count."""
        if isinstance(error, NoLeaderError) and self.require_leader:
            return any(one.waits_for_leader and not one.is_done for one in self._watchers())
        if self._transport.renews_token(error):
            self._renewals_count += 1
            return self._renewals_count <= self._transport.options.refused_attempts_max
        return is_transient(error)

    def _recreate_all(self) -> None:
        """Queue all watches of the lost stream for resumption."""
        watchers = [w for w in (*self._running.values(), *self._pending.values()) if not w.is_done]
        self._running.clear()
        self._pending.clear()
        self._reset_connection()
        for watcher in watchers:
            self._create(watcher)

    def _watchers(self) -> list[Watcher]:
        return [*self._pending.values(), *self._running.values(), *self._paused]

    def _fail_impatient(self, error: NoLeaderError) -> None:
        """Fail the watchers that do not wait for a leader."""
        for watcher in self._watchers():
            if not watcher.waits_for_leader:
                self._paused.discard(watcher)
                watcher.fail(error)

    def _fail_all(self, error: WireError) -> None:
        watchers = self._watchers()
        self._pending.clear()
        self._running.clear()
        self._paused.clear()
        self._reset_connection()
        for watcher in watchers:
            watcher.fail(error)

    def _reset_connection(self) -> None:
        self._outbox.clear()
        self._is_creating = self._takes_ids = False
        self._progress = Progress()
        self._confirmed = None

    # One connection

    async def _serve(self, stream: _Stream) -> None:
        """Read and write `stream` until no watch needs it, or it needs a leader or a new token."""
        tasks = [
            asyncio.create_task(self._read(stream), name="kvorum-watch-reader"),
            asyncio.create_task(self._write(stream), name="kvorum-watch-writer"),
            asyncio.create_task(self._tick(stream), name="kvorum-watch-progress"),
            asyncio.create_task(self._leave_if_hung(stream), name="kvorum-watch-probe"),
            asyncio.create_task(stream.wait_until_outdated(), name="kvorum-watch-token"),
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            next(task for task in tasks if task.done()).result()
        finally:
            await stop(*tasks)
            stream.cancel()

    async def _read(self, stream: _Stream) -> None:
        while self._needed:
            self._is_receiving = True  # only then is a silence the member's, not the reader's own
            response = await stream.receive()
            self._is_receiving = False
            if not response.created:
                self._dispatch(response)
                continue
            if response.canceled and status_of(error := cancel_error(response)) is Code.UNAVAILABLE:
                # A gRPC proxy checks the permission with a read, and its member has failed.
                raise wire_error(Code.UNAVAILABLE, error.message, stream.endpoint.text)
            request_id = self._request_id_of(stream, response)
            watcher = self._pending[request_id]
            if response.canceled and await self._has_stale_token(stream, watcher, response):
                self._renew_token(request_id)
            else:
                await self._check_history(watcher, response.header)
                self._on_created(self._pending.pop(request_id), response)
            self._takes_ids |= response.watch_id == request_id
            self._is_creating = False
            self._outgoing.set()

    def _request_id_of(self, stream: _Stream, created: WatchResponse) -> int:
        """Return the key in `_pending` of the watcher that a "created" response is for."""
        has_id = self._takes_ids and not created.canceled
        request_id = created.watch_id if has_id else next(iter(self._pending), 0)
        if request_id not in self._pending:
            raise ConnectionLostError("a response for an unknown watch", stream.endpoint.text)
        return request_id

    def _next_request(self) -> WatchRequest | None:
        """Take the next request from the outbox, unless it must wait."""
        while self._outbox and self._outbox[0].HasField("create_request"):
            if self._is_creating:
                return None
            request_id = self._outbox[0].create_request.watch_id
            # Cancelled watchers are dropped, except the last: only a response ends the reader.
            if not self._pending[request_id].is_done or len(self._pending) == 1:
                self._is_creating = not self._takes_ids
                break
            del self._pending[request_id], self._outbox[0]
        return self._outbox.popleft() if self._outbox else None

    async def _write(self, stream: _Stream) -> None:
        """Send the requests. Raise `ConnectionLostError` if the member ignores a new watch."""
        self._outgoing = LoopEvent()
        loop, due_s = asyncio.get_running_loop(), None
        while True:
            with suppress(TransportError):  # the reader learns why
                while (request := self._next_request()) is not None:
                    await stream.send(request)
            self._outgoing.clear()
            patience_s = self._transport.options.read_attempt_s * 2**self._ignored_count
            patience_s *= SAME_ENDPOINT_FACTOR if len(self._transport.ring) == 1 else 1
            # `due_s` is the deadline for the next "created" response, and restarts after each one.
            # If it passes while other data arrives, or while the reader is busy, it restarts too.
            if not self._pending:
                due_s = None
            elif due_s is None or self._has_created or loop.time() >= due_s:
                is_silent = self._is_receiving and stream.silent_s >= patience_s
                if due_s is not None and is_silent and not self._has_created:
                    self._ignored_count += 1
                    raise ConnectionLostError("no response to a new watch", stream.endpoint.text)
                due_s, self._has_created = loop.time() + patience_s, False
            with suppress(TimeoutError):
                async with asyncio.timeout_at(due_s):
                    await self._outgoing.wait()

    async def _tick(self, stream: _Stream) -> None:
        """Advance idle watches. Return, to reconnect, if the member may be silently cut off."""
        transport, progress = self._transport, self._progress
        while True:
            await asyncio.sleep(transport.options.watch_progress_interval_s)
            if not self._asks_for_leader:
                return
            if progress.is_reliable is None and self._running:
                progress.is_reliable = await has_reliable_progress(
                    transport, stream.endpoint.text, self._member_id
                )
            if progress.is_reliable:
                progress.is_shown = progress.is_awaited
                self._send_progress_request()

    async def _leave_if_hung(self, stream: _Stream) -> None:
        """Raise `ConnectionLostError` if a request has failed on this member, and it is silent.

        The failure alone is no reason to leave. The request may just have had a short timeout,
        and an idle watch cannot always resume: its revision may have been compacted.
        """
        ring, patience_s = self._transport.ring, self._transport.options.read_attempt_s
        loop, has_failed = asyncio.get_running_loop(), asyncio.Event()

        def on_failed(endpoint: Endpoint) -> None:
            is_ours = endpoint.text == stream.endpoint.text and asyncio._get_running_loop() is loop
            if is_ours and len(ring) > 1:
                has_failed.set()

        ring.on_failed.add(on_failed)
        try:
            while await has_failed.wait():
                if await self._responds(stream.endpoint, patience_s):
                    has_failed.clear()
                elif self._is_receiving and stream.silent_s >= patience_s:
                    raise ConnectionLostError("the member does not respond", stream.endpoint.text)
        finally:
            ring.on_failed.discard(on_failed)

    async def _responds(self, endpoint: Endpoint, timeout_s: float) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                with suppress(WireError):  # a refusal is a response too
                    await self._transport.unary(
                        STATUS,
                        StatusRequest(),
                        timeout_s=None,
                        endpoint=endpoint.text,
                        report=False,
                    )
        except TimeoutError:
            return False
        return True

    async def _has_stale_token(
        self, stream: _Stream, watcher: Watcher, rejection: WatchResponse
    ) -> bool:
        """Return whether a watch was rejected only because the stream's token is stale."""
        if self._renewals_count >= self._transport.options.refused_attempts_max:
            return False
        return await self._transport.has_new_token(stream, cancel_error(rejection), *watcher.keys)

    def _renew_token(self, request_id: int) -> None:
        """Retry the rejected watch on a stream with a new token.

        Running watches stay: their revisions may have been compacted, so they could not resume.
        """
        if not self._running or self._hand_over is None:
            raise InvalidAuthTokenError
        watcher = self._pending.pop(request_id)
        if not watcher.is_done:
            self._hand_over(self, watcher)

    async def _check_history(self, watcher: Watcher, created: ResponseHeader) -> None:
        """Fail `watcher` if the cluster no longer has the history that it has followed.

        Raises:
            WireError: The member is behind, and no linearizable read could tell why.
        """
        history = watcher.history
        if history.is_other_cluster(created):
            watcher.fail(ClusterRestoredError())
        elif history.is_ahead_of(created) and not watcher.is_done:
            if self._confirmed is None or history.is_ahead_of(self._confirmed):
                key, range_end = watcher.keys
                request = RangeRequest(key=key or b"\0", range_end=range_end, count_only=True)
                timeout_s = self._transport.options.timeout_s
                try:
                    read = await self._transport.unary(
                        RANGE, request, timeout_s=timeout_s, report=False
                    )
                except WireError as error:
                    if is_transient(error):
                        raise
                    watcher.fail(error)
                    return
                self._confirmed = read.header
            if history.is_ahead_of(self._confirmed):
                watcher.fail(ClusterRestoredError())

    def _dispatch(self, response: WatchResponse) -> None:
        if response.watch_id == PROGRESS_FOR_ALL and not response.canceled:
            self._on_progress(response)
        elif response.canceled:
            ended = self._running.pop(response.watch_id, None)
            if ended is not None:
                ended.on_cancelled(response)
        else:
            running = self._running.get(response.watch_id)
            if running is not None:
                running.on_response(response)
                self._pause_if_slow(running)

    def _on_progress(self, response: WatchResponse) -> None:
        progress = self._progress  # `watch_progress.Progress` explains its flags
        progress.responses_count += 1
        progress.is_awaited = False
        for watcher in self._running.values():
            shown = response
            if not progress.includes(watcher, response.header.revision):
                # The response may predate this watch, so show no revision that it has not reached.
                shown = WatchResponse(header=response.header, watch_id=PROGRESS_FOR_ALL)
                shown.header.revision = min(shown.header.revision, watcher.next_revision - 1)
            elif progress.is_reliable:
                watcher.advance(response.header)
            if progress.is_shown and watcher.backlog[0] < self._limits.responses_max:
                watcher.on_progress(shown)  # dropped if its buffer has too many responses

    def _on_created(self, watcher: Watcher, response: WatchResponse) -> None:
        self._is_healthy = self._asks_for_leader
        self._has_created, self._ignored_count = True, 0  # restarts the deadline in `_write`
        self._renewals_count = self._no_leader_count = 0
        self._member_id = response.header.member_id
        if response.canceled:
            watcher.on_cancelled(response)
            return
        if watcher.first_response is None:
            self.started_s = asyncio.get_running_loop().time()
        watcher.watch_id = response.watch_id
        self._running[response.watch_id] = watcher
        if not watcher.is_done:  # it may have failed because this is another history
            watcher.history.add(response.header, has_leader=self._asks_for_leader)
        watcher.on_created(response)
        if watcher.is_done:
            self._stop_running(watcher)

    def _pause_if_slow(self, watcher: Watcher) -> None:
        responses_count, size_bytes = watcher.backlog
        full = responses_count >= self._limits.responses_max
        if full or size_bytes >= self._limits.events_size_bytes_max:
            self._stop_running(watcher)
            self._paused.add(watcher)

    def _stop_running(self, watcher: Watcher) -> None:
        if self._running.get(watcher.watch_id) is watcher:
            del self._running[watcher.watch_id]
            cancel = WatchCancelRequest(watch_id=watcher.watch_id)
            self._send(WatchRequest(cancel_request=cancel))

    def _create(self, watcher: Watcher) -> None:
        self._last_id += 1
        self._pending[self._last_id] = watcher
        watcher.progress_requests_count = self._progress.requests_count
        self._send(WatchRequest(create_request=watcher.create_request(self._last_id)))

    def _send_progress_request(self) -> None:
        request = WatchRequest(progress_request=WatchProgressRequest())
        if not self._outbox or self._outbox[-1] != request:
            self._progress.requests_count += 1
            self._send(request)

    def _send(self, request: WatchRequest) -> None:
        self._outbox.append(request)
        self._outgoing.set()


class Watches:
    """A client's watches on one loop. A stream takes new watches until its token is stale."""

    def __init__(self, transport: Transport, limits: WatchLimits) -> None:
        self._transport = transport
        self._limits = limits
        self._current: dict[bool, WatchStream] = {}
        self._stale: list[WatchStream] = []

    def stream(self, *, require_leader: bool) -> WatchStream:
        """Return the stream for a new watch."""
        if require_leader not in self._current:
            self._current[require_leader] = WatchStream(
                self._transport,
                self._limits,
                require_leader=require_leader,
                hand_over=self._hand_over,
            )
        return self._current[require_leader]

    def _hand_over(self, stale: WatchStream, watcher: Watcher) -> None:
        if self._current.get(stale.require_leader) is stale:
            del self._current[stale.require_leader]
            self._stale = [stale, *(stream for stream in self._stale if stream.is_open)]
        self.stream(require_leader=stale.require_leader).add(watcher)

    async def close(self) -> None:
        """Close all streams. Every watcher fails with `ClientClosedError`."""
        while self._stale or self._current:
            await (self._stale.pop() if self._stale else self._current.popitem()[1]).close()
