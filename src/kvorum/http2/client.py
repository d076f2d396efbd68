"""The client side of a sans-I/O HTTP/2 connection.

The connection window is replenished on arrival. A stream's is replenished by its reader, with
`renew_window`, so a slow reader stalls only its own stream.

Requests never use the server's dynamic table, so their header blocks can be prepared once. The
owner is the code that has the socket. `sending.Sender` defines the inherited state.

Source: RFC 9113; the numbers in comments are its sections.
"""

from collections.abc import Callable

from kvorum.base.static import Final, Protocol
from kvorum.http2.errors import ErrorCode, Http2Error
from kvorum.http2.frames import (
    DATA,
    END_STREAM,
    FRAME_BYTES_MAX,
    GOAWAY,
    PADDED,
    PREFACE,
    SETTING,
    SETTING_PUSH,
    U32,
    WINDOW_MAX,
    Limits,
    frame,
    header_frames,
    unpadded,
)
from kvorum.http2.headers import DecodedHeaders
from kvorum.http2.receiving import RENEWED_BYTES, Endpoint
from kvorum.http2.streams import TABLE_EMPTIED, Stream

LAST_STREAM_ID: Final = WINDOW_MAX
BANDWIDTH_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""grpc-go sends this ping for each request, unless its last one is unanswered.

Each wakes the client once more, so the owner answers only after `PING_ACK_DELAY_S`, with
`send_ping_ack`. Source: grpc-go, internal/transport/bdp_estimator.go.
"""
PING_ACK_DELAY_S: Final = 0.05
_REASON_BYTES_MAX: Final = 200


class ResponseReceiver(Protocol):
    """The response side of one stream. Nothing follows `ended` or `on_abort`."""

    def on_headers(self, headers: DecodedHeaders, ended: bool) -> None: ...
    def on_data(self, chunk: bytes, ended: bool) -> None: ...
    def on_abort(self, reason: str, was_refused: bool) -> None:
        """Handle a reset or a lost connection. A refused request was not processed (8.7)."""
        ...


class ClientConnection(Endpoint):
    """The client's state machine of one HTTP/2 connection.

    Attributes:
        is_draining: No further stream may be opened.
        problem: Why the connection is draining or closing.
    """

    def __init__(self, wake: Callable[[], None], limits: Limits) -> None:
        super().__init__(wake, limits, magic=b"")  # a server's preface is only SETTINGS
        self.is_draining = False
        self.problem = ""
        self._receivers: dict[int, ResponseReceiver] = {}
        self._last_stream_id = -1
        self.emit(PREFACE)
        self._greet(SETTING.pack(SETTING_PUSH, 0))

    def can_open(self) -> bool:
        return self.has_preface and not self.is_draining and len(self.streams) < self.streams_max

    def open(self, block: bytes, body: bytes | None, receiver: ResponseReceiver) -> Stream:
        """Start a request, which is complete if it has a `body`. Requires `can_open`."""
        self._last_stream_id = stream_id = self._last_stream_id + 2
        if stream_id == LAST_STREAM_ID:  # 5.1.1
            self.is_draining = True
        stream = self.streams[stream_id] = Stream(self, stream_id, self._initial_window)
        self._receivers[stream_id] = receiver
        if not self.table_allowed:  # the server has asked for a smaller HPACK table
            block = TABLE_EMPTIED + block
        head = header_frames(stream_id, block, end=False)
        if body is not None and len(body) <= FRAME_BYTES_MAX and self.may_send(stream, len(body)):
            stream.half_closed = True
            self.emit(head + frame(DATA, END_STREAM, stream_id, body))
            return stream
        self.emit(head)
        if body is not None:
            stream.end_with_data(body)
        return stream

    def ended(self, stream: Stream) -> None:
        """Note that the request is complete. The stream stays open for the response."""
        stream.half_closed = True

    def cancel(self, stream: Stream) -> None:
        """Reset a stream without telling its receiver. Idempotent."""
        self._receivers.pop(stream.id, None)
        self.reset_stream(stream, ErrorCode.CANCEL)

    def lost(self, reason: str) -> None:
        """Abort every open request after the connection is lost."""
        self.is_draining = self.closing = True
        self.problem = self.problem or reason
        for stream in tuple(self.streams.values()):
            self._abort(stream, self.problem, was_refused=False)
        self._wake = self.flush_now = lambda: None  # they refer to the owner

    def _abort(self, stream: Stream, reason: str, was_refused: bool) -> None:
        self._forget(stream)
        receiver = self._receivers.pop(stream.id, None)
        if receiver is not None:
            receiver.on_abort(reason, was_refused)

    def _find(self, stream_id: int) -> Stream | None:
        """Return an open stream, or None for one that was closed before the server knew."""
        stream = self.streams.get(stream_id)
        if stream is None and (not stream_id & 1 or stream_id > self._last_stream_id):
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "frame on an idle stream")
        return stream

    def _receiver_for(self, stream: Stream, ended: bool) -> ResponseReceiver:
        """Return the stream's receiver, and close the stream if the response has `ended`."""
        if not ended:
            return self._receivers[stream.id]
        if stream.half_closed:
            self._forget(stream)
        else:  # 8.1: the server responded before the request was complete
            self.reset_stream(stream, ErrorCode.NO_ERROR)
        return self._receivers.pop(stream.id)

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._unacknowledged += len(payload)
        if self._unacknowledged > RENEWED_BYTES:
            self._renew_connection_window()
        stream = self._find(stream_id)
        if stream is None:
            return
        stream.unacknowledged += len(payload)
        if stream.unacknowledged > self.limits.stream_window:
            self._cancel(stream, ErrorCode.FLOW_CONTROL_ERROR)
            return
        if flags & PADDED:
            payload = unpadded(payload)
        ended = flags & END_STREAM != 0
        self._receiver_for(stream, ended).on_data(payload, ended)

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
        headers = self._decoder.decode(block)  # even for a closed stream: it may change the table
        stream = self._find(stream_id)
        if stream is not None:
            ended = flags & END_STREAM != 0
            self._receiver_for(stream, ended).on_headers(headers, ended)

    def _on_resumed(self, stream: Stream) -> None:
        """Leave the receive window to the reader."""

    def _on_ping(self, ack: bytes) -> None:
        self.send_ping_ack()
        if ack.endswith(BANDWIDTH_PING) and not self._blocked:  # no data waits for a window
            self.pending_ping_ack = ack
        else:
            self.emit(ack)

    def _on_reset(self, stream: Stream, code: int) -> None:
        reason = f"stream terminated by RST_STREAM with error code: {_name_of(code)}"
        self._abort(stream, reason, code == ErrorCode.REFUSED_STREAM)

    def _cancel(self, stream: Stream, code: ErrorCode) -> None:
        self.reset_stream(stream, code)
        self._abort(stream, f"stream error: {code.name}", was_refused=False)

    def _fail(self, error: Http2Error) -> None:
        self.is_draining = True
        self.problem = f"HTTP/2 protocol error: {error}"
        self.emit(frame(GOAWAY, 0, 0, U32.pack(0) + U32.pack(error.code)))  # last stream ID: 0

    def _on_go_away(self, stream_id: int, payload: bytes) -> None:
        if stream_id != 0 or len(payload) < 8:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "invalid GOAWAY")
        last_id: int = U32.unpack_from(payload)[0] & LAST_STREAM_ID
        debug = repr(payload[8:_REASON_BYTES_MAX])[2:-1]  # escaped: it may reach a terminal
        self.is_draining = True
        self.problem = (
            f"received GOAWAY: {_name_of(U32.unpack_from(payload, 4)[0])} {debug}".strip()
        )
        for stream in tuple(self.streams.values()):
            if stream.id > last_id:  # 6.8
                self._abort(stream, self.problem, was_refused=True)


def _name_of(code: int) -> str:
    return ErrorCode(code).name if code < len(ErrorCode) else str(code)
