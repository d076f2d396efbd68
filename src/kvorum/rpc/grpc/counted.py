"""Metrics wrappers for in-process callers (the JSON gateway).

Stock etcd's gateway is a gRPC client of its own server, so its calls appear in the gRPC metrics.
Calls over HTTP/2 update the metrics inline (`rpc.grpc.unary`), which is faster.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from kvorum.errors import Code, WireError, status_of
from kvorum.rpc.grpc.calls import (
    Call,
    CallHandler,
    ClosedHandler,
    SettledMethod,
    StreamMethod,
    UnaryMethod,
)
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.metrics.calls import MethodMetrics
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.coroutines import cancel_and_forget
from kvorum.server.scheduling.long_reads import await_response
from kvorum.server.scheduling.long_response import LongResponse

AsWireError = Callable[[BaseException], WireError]
Outcome = bytes | LongResponse | BaseException | None
"""A unary call's response or error; None if it was cancelled."""


def call_observed(
    method: SettledMethod, request: Any, raw: bytes, ended: Callable[[Outcome], None]
) -> bytes | Awaitable[bytes | LongResponse]:
    """Call a unary method, and tell `ended` when it has an outcome."""
    try:
        response = method(request, raw)
    except Exception as error:
        ended(error)
        raise
    if isinstance(response, bytes):
        ended(response)
        return response
    future = asyncio.ensure_future(response)
    future.add_done_callback(
        lambda done: ended(None if done.cancelled() else done.exception() or done.result())
    )
    return future


def counted_unary(
    method: UnaryMethod, metrics: MethodMetrics, as_wire_error: AsWireError
) -> SettledMethod:
    """Wrap a unary method to record metrics. The caller must `release` a `LongResponse`."""

    def call(request: Any, raw: bytes) -> bytes | Awaitable[bytes | LongResponse]:
        metrics.started += 1
        metrics.received_bytes += len(raw)
        start_s = monotonic_s()
        try:
            response = method(request, raw)
        except Exception as error:
            _ended(metrics, start_s, status_of(as_wire_error(error)))
            raise
        if isinstance(response, bytes):
            metrics.sent_bytes += len(response)
            _ended(metrics, start_s, Code.OK)
            return response
        future = asyncio.ensure_future(await_response(response, streamed=True))

        def resolved(done: asyncio.Future[bytes | LongResponse]) -> None:
            error = None if done.cancelled() else done.exception()
            if done.cancelled():
                if isinstance(response, asyncio.Future):  # it may not have been awaited yet
                    cancel_and_forget(response)
                _ended(metrics, start_s, Code.CANCELLED)
            elif error is not None:
                _ended(metrics, start_s, status_of(as_wire_error(error)))
            else:
                metrics.sent_bytes += len(done.result())
                _ended(metrics, start_s, Code.OK)

        future.add_done_callback(resolved)
        return future

    return call


def counted_stream(method: StreamMethod, metrics: MethodMetrics) -> StreamMethod:
    return lambda call: CountedStream(method, metrics, call)


class CountedStream:
    """Records metrics, acting as the `Call` of a handler and as the `CallHandler` of its call."""

    def __init__(self, method: StreamMethod, metrics: MethodMetrics, call: Call) -> None:
        self._metrics = metrics
        self._call = call
        self._status = Code.CANCELLED
        """The final status, unless the method finishes the call."""
        self._start_s = monotonic_s()
        metrics.started += 1
        self.metadata = call.metadata
        self.start = call.start
        self.has_room = call.has_room
        self.on_writable = call.on_writable
        self._handler: CallHandler = method(self)

    def send(self, frames: bytes) -> bool:
        self._metrics.sent += 1
        self._metrics.sent_bytes += len(frames) - HEAD_BYTES
        return self._call.send(frames)

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        self._metrics.sent += 1
        self._metrics.sent_bytes += sum(map(len, parts))
        return self._call.send_parts(parts)

    def finish(self, error: WireError | None = None) -> None:
        self._status = Code.OK if error is None else status_of(error)
        self._call.finish(error)

    def message(self, request: Any) -> None:
        self._metrics.received += 1
        self._metrics.received_bytes += request.ByteSize()
        try:
            self._handler.message(request)
        except WireError as error:
            self._status = status_of(error)
            raise

    def half_closed(self) -> None:
        self._handler.half_closed()

    def closed(self) -> None:
        _ended(self._metrics, self._start_s, self._status)
        handler, self._handler = self._handler, ClosedHandler()
        handler.closed()


def _ended(metrics: MethodMetrics, start_s: float, status: int) -> None:
    metrics.ended(status)
    if metrics.request_s:  # histograms of failed and successful calls, if they are exported
        metrics.request_s[status == Code.OK].observe(monotonic_s() - start_s)
    if metrics.seconds is not None:  # with `--metrics=extensive`
        metrics.seconds.observe(monotonic_s() - start_s)
