"""gRPC on an HTTP/2 connection: routing by path, to `rpc.grpc.unary` and `rpc.grpc.calls`."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from kvorum.errors import Code, NoLeaderError, StatusError, WireError
from kvorum.http2.headers import DecodedHeaders, Headers
from kvorum.http2.hpack import literal
from kvorum.http2.streams import Receiver, RequestHandler, Stream
from kvorum.logs.logger import Logger
from kvorum.rpc.grpc.auth import CallersMethods, OpenStream
from kvorum.rpc.grpc.calls import (
    CallServer,
    SettledMethod,
    StreamCall,
    StreamMethod,
    UnaryMethod,
    client_of,
)
from kvorum.rpc.grpc.counted import counted_stream, counted_unary
from kvorum.rpc.grpc.learners import LearnerGuard
from kvorum.rpc.grpc.metadata import CallHead, head_of
from kvorum.rpc.grpc.responses import status_block, trailers_only_block
from kvorum.rpc.grpc.tracing import TracedStreamCall, TracedUnaryCall, Tracer, traced_unary
from kvorum.rpc.grpc.unary import UnaryCall
from kvorum.rpc.metrics.calls import CallMetrics, Client
from kvorum.rpc.options import RpcConfig
from kvorum.server.interfaces.clients import AuthState

UnaryMethods = Mapping[str, tuple[Any, UnaryMethod]]
"""Request class and method, by path (`/etcdserverpb.KV/Put`)."""
StreamMethods = Mapping[str, tuple[Any, StreamMethod]]
"""Request class and streaming method, by path."""


class GrpcApp(CallServer):
    """Routes calls by path.

    Args:
        unary, streams: the methods.
        config, has_leader, size_max, log, metrics: see `CallServer`.
        tracer: gets a span for each call.
        guard: rejects the RPCs that a learner does not serve.
    """

    def __init__(
        self,
        unary: UnaryMethods,
        streams: StreamMethods,
        *,
        config: RpcConfig,
        has_leader: Callable[[], bool],
        size_max: int,
        log: Logger,
        metrics: CallMetrics | None = None,
        tracer: Tracer | None = None,
        guard: LearnerGuard | None = None,
    ) -> None:
        super().__init__(
            config=config, has_leader=has_leader, size_max=size_max, log=log, metrics=metrics
        )
        self._tracer = tracer
        self._callers: CallersMethods
        self._guard = guard
        self._stream_call: Callable[..., StreamCall] = StreamCall
        if tracer is not None:
            self._stream_call = partial(TracedStreamCall, tracer)
        self._set_methods(unary, streams)
        if guard is not None:
            guard.on_voter = lambda: self._on_promoted(unary, streams)
            self._set_methods(
                {path: (kind, guard.unary(method)) for path, (kind, method) in unary.items()},
                {
                    path: (kind, guard.stream(path, method))
                    for path, (kind, method) in streams.items()
                },
            )
        self._services = {path.split("/")[1] for path in (*unary, *streams)}
        self.on_finish: list[Callable[[WireError], None]] = []
        """Callbacks of `finish_all` that fail the unary calls that could block forever."""

    def _on_promoted(self, unary: UnaryMethods, streams: StreamMethods) -> None:
        self._guard = None
        self._set_methods(unary, streams)

    def _set_methods(self, unary: UnaryMethods, streams: StreamMethods) -> None:
        metrics = self.metrics
        self.unary_methods = {
            path.encode(): (*method, metrics.method(path)) for path, method in unary.items()
        }
        self._streams = {
            path.encode(): (*method, metrics.method(path)) for path, method in streams.items()
        }

    def open(self, stream: Stream, headers: DecodedHeaders) -> Receiver:
        """Start a call, and return the receiver for its request data."""
        head: CallHead = headers.parsed or head_of(headers)
        path = head.path
        unary, tracer = self.unary_methods.get(path), self._tracer
        if unary is not None:
            kind, unary_method, metrics = unary
            if tracer is None:
                return UnaryCall(self, kind, unary_method, metrics, stream, headers)
            return TracedUnaryCall(tracer, self, kind, unary_method, metrics, stream, headers)
        streaming = self._streams.get(path)
        if streaming is not None:
            kind, method, metrics = streaming
            method = self._stream_of(method, metrics.path, headers, stream.connection.common_name)
            call = self._stream_call(self, kind, metrics, stream, headers)
            if self.metrics.audit is not None:
                client = self.metrics.identified(client_of(stream, headers))
                method = self.metrics.audit.streaming(method, metrics.path, client)
            call.open(method)
            return call
        stream.send_headers(trailers_only_block(self.unknown(path.decode("latin-1"))), end=True)
        return _Ignored()

    def authenticate(self, users: AuthState, callers: CallersMethods) -> None:
        """Bind methods to their callers whenever authentication is enabled."""
        self.auth_state = users
        self._callers = callers

    @property
    def knows_certificates(self) -> bool:
        """Whether clients are authenticated by their certificate's common name."""
        return self.auth_state.enabled and self._callers.by_certificate

    def user_of(self, client: Client) -> bytes:
        """Return the client's user name, or empty while authentication is disabled."""
        if not self.auth_state.enabled:
            return b""
        return self._callers.user(client.headers, client.common_name or None)

    def method_of(self, path: str, headers: Headers, common_name: bytes | None) -> UnaryMethod:
        method = self._callers.unary(path, headers, common_name)
        return method if self._guard is None else self._guard.unary(method)

    def _stream_of(
        self, method: StreamMethod, path: str, headers: Headers, common_name: bytes | None = None
    ) -> StreamMethod:
        """Bind the streaming method at `path` to its caller. `method` serves while auth is off."""
        if not self.auth_state.enabled:
            return lambda call: OpenStream(method, call, self.auth_state)
        method = self._callers.stream(path, headers, common_name)
        return method if self._guard is None else self._guard.stream(path, method)

    def unary(self, path: str, headers: Headers = ()) -> tuple[Any, SettledMethod] | None:
        """Return the request class and unary method at `path`, for a JSON gateway caller."""
        registered = self.unary_methods.get(path.encode())
        if registered is None:
            return None
        kind, method, metrics = registered
        if self.auth_state.enabled:
            method = self.method_of(path, headers, common_name=None)
        counted = counted_unary(method, metrics, self.as_wire_error)
        return kind, traced_unary(counted, self._tracer, path) if self._tracer else counted

    def streaming(self, path: str, headers: Headers = ()) -> tuple[Any, StreamMethod] | None:
        """Return the request class and streaming method at `path`, for a JSON gateway caller."""
        registered = self._streams.get(path.encode())
        if registered is None:
            return None
        kind, method, metrics = registered
        return kind, counted_stream(self._stream_of(method, path, headers), metrics)

    def finish_leaderless(self) -> None:
        """Fail the streaming calls that require a leader, after a long time without one."""
        for call, path in tuple(self.open_calls.items()):
            if self.lacks_leader(call.metadata, path):
                call.finish(NoLeaderError())

    def finish_all(self, error: WireError) -> None:
        """Fail every streaming call, and every unary call that could block forever."""
        for end in self.on_finish:
            end(error)
        for call in tuple(self.open_calls):
            call.finish(error)

    def unknown(self, path: str) -> StatusError:
        """Return the error for a path that has no method."""
        parts = path.split("/")
        if len(parts) != 3 or parts[0]:
            return StatusError(Code.UNIMPLEMENTED, f'malformed method name: "{path}"')
        if parts[1] in self._services:
            text = f"unknown method {parts[2]} for service {parts[1]}"
        else:
            text = f"unknown service {parts[1]}"
        return StatusError(Code.UNIMPLEMENTED, text)


class GrpcDispatcher:
    """Dispatches gRPC requests to `grpc`, and all others to `plain`."""

    def __init__(self, grpc: GrpcApp, plain: RequestHandler) -> None:
        self._grpc = grpc
        self._plain = plain

    def open(self, stream: Stream, headers: DecodedHeaders) -> Receiver:
        head: CallHead = headers.parsed or head_of(headers)
        if head.is_grpc:
            return self._grpc.open(stream, headers)
        return self._plain.open(stream, headers)


def reject_non_grpc(stream: Stream, headers: Headers) -> Receiver:
    """Reject a non-gRPC request on a gRPC-only port. Source: grpc-go."""
    kind = next((value for name, value in headers if name == b"content-type"), b"")
    shown = kind.decode("latin-1")
    error = StatusError(Code.INVALID_ARGUMENT, f'invalid gRPC request content-type "{shown}"')
    stream.send_headers(
        literal(b":status", b"415")
        + literal(b"content-type", b"application/grpc")
        + status_block(error),
        end=True,
    )
    return _Ignored()


class _Ignored:
    """Discards the rest of a rejected request."""

    def data(self, chunk: bytes, ended: bool) -> None:
        return

    def cancelled(self) -> None:
        return
