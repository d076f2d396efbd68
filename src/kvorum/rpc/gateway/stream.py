"""Gateway requests to streaming methods: JSON values in, one line per response out.

The HTTP response starts with its first line. While the client does not read, its messages are not
read either (`_is_send_paused`), and the method is paused. Reading also pauses, with backpressure,
while a large message is decoded, and after `STEP_S` until a `turn` of `scheduling.time_budget`.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from kvorum.errors import Code, DeadlineError, StatusError, WireError, drop_tracebacks
from kvorum.rpc.gateway.body import Reservation, body_too_large
from kvorum.rpc.gateway.decoder import BodyError, from_protobuf, is_cheap
from kvorum.rpc.gateway.dialect import EMPTY_STREAM, GOOD_STREAM
from kvorum.rpc.gateway.encode import to_json, to_json_in_steps
from kvorum.rpc.gateway.jsonpb import JsonError
from kvorum.rpc.gateway.metadata import timeout_s, to_metadata
from kvorum.rpc.gateway.values import ValueReader
from kvorum.rpc.grpc.calls import CallHandler
from kvorum.rpc.grpc.frames import HEAD_BYTES, FrameReader
from kvorum.rpc.grpc.metadata import Metadata
from kvorum.rpc.http.exchange import Exchange
from kvorum.rpc.http.messages import HttpRequest
from kvorum.rpc.metrics.calls import Client
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.time_budget import STEP_S, current_client, turn
lazy from kvorum.rpc.gateway.gateway import Gateway
lazy from kvorum.rpc.gateway.routes import Route

_FRAME_BYTES_MAX: Final = 2**32


class StreamRequest:
    """One call: a `Receiver` for the connection, a `Call` for the method."""

    __slots__ = (
        "_client",
        "_decoding_bytes",
        "_encoder",
        "_ended",
        "_exchange",
        "_frames",
        "_gateway",
        "_half_closed",
        "_handler",
        "_ignores_input",
        "_is_done",
        "_is_holding_back",
        "_is_send_paused",
        "_on_writable",
        "_paused",
        "_request",
        "_reservation",
        "_route",
        "_started",
        "_timer",
        "_unsent",
        "_values",
        "metadata",
    )

    def __init__(
        self, gateway: Gateway, route: Route, request: HttpRequest, exchange: Exchange
    ) -> None:
        self._gateway = gateway
        self._route = route
        self._request = request
        self._exchange = exchange
        self._client = current_client.get()
        self._values = ValueReader(gateway.budget.body_bytes_max)
        self._reservation = Reservation(gateway.budget, exchange)
        self._frames = FrameReader(_FRAME_BYTES_MAX)
        self._handler: CallHandler | None = None
        self._on_writable: Callable[[], None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._paused: asyncio.Future[Any] | None = None
        """Reading waits for this: its next turn, or a message from the decoder."""
        self._decoding_bytes = 0
        self._unsent: deque[Sequence[bytes | memoryview]] = deque()
        """A large response that `_encoder` converts, and those that wait behind it."""
        self._encoder: asyncio.Task[None] | None = None
        self._is_holding_back = False
        """We have told the exchange to stop reading from the client."""
        self._started = False
        self._is_send_paused = False
        """Sending is paused until the client reads, or until `_unsent` has been converted."""
        self._ended = False
        """The client has sent its last value."""
        self._half_closed = False
        """The handler has been notified of the end."""
        self._ignores_input = False
        """A value was invalid, or the method takes only one."""
        self._is_done = False
        self.metadata = Metadata(())
        exchange.on_writable = self._writable

    # For the connection.

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._is_done or self._half_closed:
            return
        self._ended = ended
        try:
            if not self._ignores_input:
                self._values.feed(chunk)
            self._read()
        except Exception as error:
            self._fail(error)

    def cancelled(self) -> None:
        self._close()

    def _read(self) -> None:
        """Pass the buffered values to the method."""
        until_s = monotonic_s() + STEP_S
        while not (self._paused or self._is_send_paused or self._is_done or self._ignores_input):
            body = self._next()
            if body is not None:
                self._decode(body)
            elif not self._values.is_behind:  # all buffered input has been scanned
                break
            if not (self._paused or self._is_done) and monotonic_s() > until_s:
                self._paused = turn(self._client)
                self._paused.add_done_callback(self._resume)
        if self._is_done:
            return
        is_paused = self._paused is not None
        # The client is held back during `_paused`, and then for as long as sending is paused.
        is_backlog = is_paused or (self._is_send_paused and self._is_holding_back)
        self._reservation.set(self._values.size + self._decoding_bytes, is_backlog=is_backlog)
        if is_backlog or self._is_holding_back:
            self._is_holding_back = is_backlog
            self._exchange.set_read_paused(is_backlog)
        if self._ended and not (is_paused or self._is_send_paused or self._half_closed):
            self._half_closed = True
            self._open().half_closed()

    def _resume(self, awaited: asyncio.Future[Any]) -> None:
        self._paused, self._decoding_bytes = None, 0
        if awaited.cancelled():
            return
        try:
            if isinstance(awaited, asyncio.Task):  # the decoder's
                self._give(awaited.result)
            self._read()
        except Exception as error:
            self._fail(error)

    def _next(self) -> bytes | None:
        """Return the next value. A single-request method gets the first, once the body ends."""
        takes_one = not self._route.client_streams
        try:
            body = self._values.take(ended=self._ended) if self._ended or not takes_one else None
        except JsonError:
            raise body_too_large() from None
        is_empty = body is None and takes_one and self._ended and not self._values.is_behind
        return b"" if is_empty else body  # an empty body is an empty request; None is no value yet

    def _decode(self, body: bytes) -> None:
        kind, decoder = self._route.request, self._gateway.decoder
        if is_cheap(body):
            self._give(partial(decoder.decode, kind, body))
        else:
            self._paused = task = decoder.decode_later(kind, body)
            self._decoding_bytes = len(body)
            task.add_done_callback(self._resume)

    def _give(self, get_message: Callable[[], bytes]) -> None:
        """Pass a decoded value to the method. An invalid one ends a started call's input."""
        try:
            raw = get_message()
        except BodyError as error:
            if self._handler is not None:
                self._break()
            elif not self._is_done:
                code = Code.UNKNOWN if self._route.client_streams else Code.INVALID_ARGUMENT
                self._respond(StatusError(code, error.message))
            return
        if self._is_done:
            return
        request = from_protobuf(self._route.request, raw)
        handler = self._open()
        if not self._is_done:
            handler.message(request)
        if not self._route.client_streams:
            self._ignores_input = True  # the method takes only one request
            self._values = ValueReader(size_max=0)

    def _break(self) -> None:
        """Treat the request body as ended, and drop what is buffered of it."""
        self._ignores_input = self._ended = True
        self._values = ValueReader(size_max=0)

    def _open(self) -> CallHandler:
        """Return the call's handler, starting the method on first use."""
        if self._handler is not None:
            return self._handler
        services, path = self._gateway.services, self._route.grpc_path
        self.metadata = Metadata(to_metadata(self._request.headers))
        entry = services.streaming(path, self.metadata.headers)
        if entry is None:
            raise services.unknown(path)
        wait_s = timeout_s(self._request.header(b"grpc-timeout"))
        services.check_leader(self.metadata, path)
        services.open_calls[self] = path
        if wait_s is not None:
            self._timer = asyncio.get_running_loop().call_later(wait_s, self._expired)
        self._exchange.disable_timeout()
        method = entry[1]  # after the request class
        if services.metrics.audit is not None:
            name = self._request.common_name.encode()
            client = Client(self._exchange.remote, self.metadata.headers, name)
            method = services.metrics.audit.streaming(
                method, path, services.metrics.identified(client)
            )
        self._handler = method(self)
        return self._handler

    def _writable(self) -> None:
        if self._is_done or self._unsent:
            return
        self._is_send_paused = False
        try:
            if self._on_writable is not None:
                self._on_writable()
            self._read()
        except Exception as error:
            self._fail(error)

    def _expired(self) -> None:
        self.finish(DeadlineError())

    # For the method.

    def start(self) -> None:
        """Do nothing: like stock etcd's gateway, send no headers before the first message."""

    def send(self, frames: bytes) -> bool:
        if self._is_done:
            return True
        size = len(frames) - HEAD_BYTES
        if frames[1:HEAD_BYTES] == size.to_bytes(4, "big"):  # exactly one message
            self._send(frames[HEAD_BYTES:])
        else:
            self._frames.feed(frames)
            while (message := self._frames.take()) is not None:
                self._send(message)
        return not self._is_send_paused

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        if self._is_done:
            return True
        self._is_send_paused = True
        self._unsent.append(parts)
        if len(self._unsent) == 1:
            self._encoder = asyncio.ensure_future(self._send_unsent())
        return False

    def has_room(self, unsent_bytes_max: int) -> bool:
        return self._is_done or (not self._unsent and self._exchange.has_room(unsent_bytes_max))

    def on_writable(self, callback: Callable[[], None]) -> None:
        self._on_writable = callback

    def finish(self, error: WireError | None = None) -> None:
        drop_tracebacks(error)
        if self._is_done:
            return
        self._close()
        exchange, dialect = self._exchange, self._gateway.dialect
        if error is not None and not self._started:
            exchange.respond(dialect.stream_failure(error))
            return
        if not self._started:
            exchange.start(200, EMPTY_STREAM)
        if error is not None:
            exchange.send(dialect.stream_failure(error).body)
        exchange.finish()

    def _send(self, message: bytes) -> None:
        """Send a line as one HTTP/1.1 chunk: some clients treat each chunk as a line."""
        if self._unsent:
            self._unsent.append((message,))
            return
        self._start_response()
        line = b'{"result":%b}\n' % to_json(self._route.response.FromString(message))
        if not self._exchange.send(line):
            self._is_send_paused = True

    async def _send_unsent(self) -> None:
        current_client.set(self._client)  # it was started by whoever wrote the events
        kind, has_room = self._route.response, False
        try:
            while self._unsent:
                chunks = await to_json_in_steps(kind, self._unsent[0])
                self._start_response()
                has_room = self._exchange.send_line([b'{"result":', *chunks, b"}"])
                self._unsent.popleft()
        except Exception as error:
            self._fail(error)
        if has_room:
            self._writable()

    def _start_response(self) -> None:
        if not self._started:
            self._started = True
            self._exchange.start(200, GOOD_STREAM)

    # Closing.

    def _respond(self, error: WireError) -> None:
        """Reject a request whose method was never started."""
        self._close()
        self._exchange.respond(self._gateway.dialect.failure(error))

    def _fail(self, error: Exception) -> None:
        if self._is_done:
            return
        wire_error = self._gateway.services.as_wire_error(error)
        if self._handler is None and not self._started:
            self._respond(wire_error)
        else:
            self.finish(wire_error)

    def _close(self) -> None:
        if self._is_done:
            return
        self._is_done = True
        if self._paused is not None:
            self._paused.cancel()
        if self._encoder is not None:
            self._encoder.cancel()  # a watch's client resumes after the last response it got
        if self._is_holding_back:
            self._exchange.set_read_paused(False)
        self._reservation.drop()
        self._values = ValueReader(size_max=0)
        if self._timer is not None:
            self._timer.cancel()
        services = self._gateway.services
        services.open_calls.pop(self, None)
        handler = self._handler
        # These refer back to this call.
        self._handler = self._on_writable = self._paused = self._encoder = None
        self._exchange.on_writable = None
        if handler is not None:
            try:
                handler.closed()
            except Exception as error:
                services.failed(error)
