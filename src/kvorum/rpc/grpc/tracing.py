"""Traced gRPC calls: one span per call, as in stock etcd.

Used only when tracing is enabled, so untraced calls pay nothing.

Source: spans of otelgrpc (names, attributes, which statuses count as errors), which etcd 3.6 uses.
"""

from collections.abc import Awaitable
from typing import Any, Protocol

from kvorum.errors import Code, WireError, status_of
from kvorum.http2.headers import DecodedHeaders, Headers
from kvorum.http2.streams import Stream
from kvorum.rpc.grpc.calls import (
    CallServer,
    SettledMethod,
    StreamCall,
    UnaryMethod,
    expected_status,
)
from kvorum.rpc.grpc.counted import Outcome, call_observed
from kvorum.rpc.grpc.unary import UnaryCall
from kvorum.rpc.metrics.calls import MethodMetrics
from kvorum.server.scheduling.long_response import LongResponse


class Span(Protocol):
    """The span of an in-flight call."""

    def end(self, status: int, message: str = "") -> None:
        """End the span with this gRPC status. Called once."""
        ...


class Tracer(Protocol):
    """Creates a span for each call."""

    def start(self, path: str, headers: Headers, remote: str) -> Span:
        """Start the span of a call.

        Args:
            path: `/etcdserverpb.KV/Put`.
            headers: the request headers, which may carry the parent span.
            remote: the client's address and port; empty for an in-process call.
        """
        ...


class TracedUnaryCall(UnaryCall):
    """A unary call with a span."""

    __slots__ = ("_span",)

    def __init__(
        self,
        tracer: Tracer,
        server: CallServer,
        kind: Any,
        method: UnaryMethod,
        metrics: MethodMetrics,
        stream: Stream,
        headers: DecodedHeaders,
    ) -> None:
        super().__init__(server, kind, method, metrics, stream, headers)
        self._span: Span | None = tracer.start(metrics.path, headers, stream.connection.remote)

    def cancelled(self) -> None:
        self._end(Code.CANCELLED)
        super().cancelled()

    def _respond(self, response: bytes | LongResponse) -> None:
        super()._respond(response)
        self._end(Code.OK)

    def _reject(self, error: WireError) -> None:
        super()._reject(error)
        self._end(status_of(error), error.message)

    def _end(self, status: int, message: str = "") -> None:
        span, self._span = self._span, None
        if span is not None:
            span.end(status, message)


class TracedStreamCall(StreamCall):
    """A streaming call with one span for its whole lifetime."""

    __slots__ = ("_span",)

    def __init__(
        self,
        tracer: Tracer,
        server: CallServer,
        kind: Any,
        metrics: MethodMetrics,
        stream: Stream,
        headers: Headers,
    ) -> None:
        super().__init__(server, kind, metrics, stream, headers)
        self._span: Span | None = tracer.start(metrics.path, headers, stream.connection.remote)

    def _close(self, status: int) -> None:
        super()._close(status)
        span, self._span = self._span, None
        if span is not None:
            span.end(status)


def traced_unary(method: SettledMethod, tracer: Tracer, path: str) -> SettledMethod:
    """Wrap a method for in-process callers (the JSON gateway) to create a span per call."""

    def call(request: Any, raw: bytes) -> bytes | Awaitable[bytes | LongResponse]:
        span = tracer.start(path, (), "")  # no headers, and no remote address
        return call_observed(method, request, raw, lambda outcome: span.end(*_status(outcome)))

    return call


def _status(outcome: Outcome) -> tuple[int, str]:
    """Return the gRPC status and message for a response, an error, or None (cancelled)."""
    if not isinstance(outcome, BaseException):
        return Code.CANCELLED if outcome is None else Code.OK, ""
    if error := expected_status(outcome):
        return status_of(error), error.message
    return Code.INTERNAL, "internal error"
