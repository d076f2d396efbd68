"""Multiplexes watches over one gRPC stream, and resumes them when it breaks.

One task reads the stream and one writes it. Create requests are answered in order, so `_pending`
matches a "created" response to its watcher. Watch IDs cannot: a rejection has ID -1, and members
before 3.4 assign their own.

A watcher is in at most one of these, and in none once it is done:

    _pending   its create request is queued or in flight
    _running   it is active on the member, keyed by watch ID
    _paused    its consumer is slow; it resumes when the buffer is drained (see WatchLimits)
"""

from __future__ import annotations

import asyncio
from collections import deque

from kvorum.client.background import spawn, stop
from kvorum.client.calls.methods import WATCH
from kvorum.client.calls.stream import Stream
from kvorum.client.calls.token import REQUIRE_LEADER
from kvorum.client.calls.transport import Transport
from kvorum.client.errors import ClientClosedError, TransportError
from kvorum.client.options import WatchLimits
from kvorum.client.watcher import Watcher, cancel_error
from kvorum.errors import (
    Code,
    InvalidAuthTokenError,
    NoLeaderError,
    StatusError,
    UnavailableError,
    WatchCanceledError,
    WireError,
)
from kvorum.proto.rpc_pb2 import (
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)

PROGRESS_FOR_ALL = -1
"""The watch ID of a progress response that applies to every watch on the stream."""


class WatchStream:
    """The watches of one client that share a `require_leader` setting."""

    def __init__(self, transport: Transport, limits: WatchLimits, *, require_leader: bool) -> None:
        self._transport = transport
        self._limits = limits
        self._require_leader = require_leader
        self._pending: deque[Watcher] = deque()
        self._running: dict[int, Watcher] = {}
        self._paused: set[Watcher] = set()
        self._outbox: deque[WatchRequest] = deque()
        self._outgoing = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._is_healthy = True
        """False from a stream failure until the next watch is created."""
        self._renewals_count = 0
        """Streams reopened for a new token since a watch was last created."""
        self._last_id = 0

    # Called by Client and Watcher

    def watch(self, request: WatchCreateRequest) -> Watcher:
        """Start a watch."""
        watcher = Watcher(self, request)
        self._create(watcher)
        if self._task is None or self._task.done():
            self._task = spawn(self._run(), "kvorum-watch", self._fail_all)
        return watcher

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
        request = WatchRequest(progress_request=WatchProgressRequest())
        if not self._outbox or self._outbox[-1] != request:
            self._send(request)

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
                if not self._may_resume(error):
                    self._fail_all(error)
                    return
                if self._is_healthy:
                    backoff.reset()
                self._is_healthy = False
                delay_s = backoff.next_delay_s()
            self._recreate_all()
            await asyncio.sleep(delay_s)

    async def _connect_and_serve(self) -> None:
        metadata = REQUIRE_LEADER if self._require_leader else ()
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
        if isinstance(error, NoLeaderError) and self._require_leader:
            return False
        if self._transport.renews_token(error):
            self._renewals_count += 1
            return self._renewals_count <= self._transport.options.refused_attempts_max
        if isinstance(error, StatusError):
            return error.status is Code.INTERNAL
        return isinstance(error, (UnavailableError, WatchCanceledError))

    def _recreate_all(self) -> None:
        """Queue all watches of the lost stream for resumption."""
        watchers = [w for w in (*self._running.values(), *self._pending) if not w.is_done]
        self._running.clear()
        self._pending.clear()
        self._outbox.clear()
        for watcher in watchers:
            self._create(watcher)

    def _fail_all(self, error: WireError) -> None:
        watchers = [*self._pending, *self._running.values(), *self._paused]
        self._pending.clear()
        self._running.clear()
        self._paused.clear()
        self._outbox.clear()
        for watcher in watchers:
            watcher.fail(error)

    # One connection

    async def _serve(self, stream: Stream[WatchRequest, WatchResponse]) -> None:
        """Read and write `stream` until no watch needs it."""
        is_reading = True

        def on_writer_failure(error: WireError) -> None:
            # If the connection broke, the reader learns why and the watches resume.
            if is_reading and not isinstance(error, TransportError):
                self._fail_all(error)
                stream.cancel()

        writer = spawn(self._write(stream), "kvorum-watch-writer", on_writer_failure)
        try:
            while self._needed:
                response = await stream.receive()
                if response.created and response.canceled:
                    await self._check_token(stream, response)
                self._dispatch(response)
        finally:
            is_reading = False
            await stop(writer)
            stream.cancel()

    async def _check_token(
        self, stream: Stream[WatchRequest, WatchResponse], rejection: WatchResponse
    ) -> None:
        """Check whether a watch was rejected only because the stream's token is stale.

        Raises:
            InvalidAuthTokenError: It was. The next stream will use a new token.
        """
        if self._renewals_count >= self._transport.options.refused_attempts_max:
            return
        keys = self._pending[0].keys
        if await self._transport.has_new_token(stream, cancel_error(rejection), *keys):
            raise InvalidAuthTokenError

    async def _write(self, stream: Stream[WatchRequest, WatchResponse]) -> None:
        while True:
            while self._outbox:
                await stream.send(self._outbox.popleft())
            self._outgoing.clear()
            await self._outgoing.wait()

    def _dispatch(self, response: WatchResponse) -> None:
        if response.created:
            self._on_created(self._pending.popleft(), response)
        elif response.watch_id == PROGRESS_FOR_ALL and not response.canceled:
            for watcher in self._running.values():
                if watcher.backlog[0] < self._limits.responses_max:
                    watcher.on_progress(response)
        elif response.canceled:
            ended = self._running.pop(response.watch_id, None)
            if ended is not None:
                ended.on_cancelled(response)
        else:
            running = self._running.get(response.watch_id)
            if running is not None:
                running.on_response(response)
                self._pause_if_slow(running)

    def _on_created(self, watcher: Watcher, response: WatchResponse) -> None:
        self._is_healthy = True
        self._renewals_count = 0
        if response.canceled:
            watcher.on_cancelled(response)
            return
        watcher.watch_id = response.watch_id
        self._running[response.watch_id] = watcher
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
        self._pending.append(watcher)
        self._send(WatchRequest(create_request=watcher.create_request(self._last_id)))

    def _send(self, request: WatchRequest) -> None:
        self._outbox.append(request)
        self._outgoing.set()
