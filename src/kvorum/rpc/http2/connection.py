"""The receiving side of a sans-I/O HTTP/2 connection.

`receive` parses bytes from the socket and calls the handler. Outgoing frames collect in `output`
until the owner takes them. `wake` notifies the owner of output produced outside `receive`, so all
responses of one event loop iteration leave in one write.

Receive windows are replenished as data is consumed; a stream's only while its own sender is not
paused (`Stream.is_paused`). While the connection is congested, new requests wait
(`_WaitingRequest`) and the connection window is not replenished, which gives the client
backpressure.

Abuse: a frame costs at most a few µs. A reset request is no cheaper for the client than one that
completes, and the work it leaves behind is bounded by the server's limit on proposals, so resets
are not rate-limited. Frames that force a write (PING, SETTINGS) are, and the owner stops reading
while the socket is not writable.

Source: RFC 9113; the numbers in comments are its sections.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvorum.rpc.http2 import hpack
from kvorum.rpc.http2.errors import ErrorCode, Http2Error
from kvorum.rpc.http2.frames import (
    ACK,
    CONNECTION_WINDOW,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    FRAME_HEAD,
    FRAME_HEAD_BYTES,
    HEADER_BLOCK_BYTES_MAX,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PRIORITY_FLAG,
    PUSH_PROMISE,
    RST_STREAM,
    SETTING,
    SETTING_FRAME_SIZE,
    SETTING_HEADER_LIST,
    SETTING_MAX_STREAMS,
    SETTING_PUSH,
    SETTING_TABLE_SIZE,
    SETTING_WINDOW,
    SETTINGS,
    U32,
    WINDOW_DEFAULT,
    WINDOW_MAX,
    WINDOW_UPDATE,
    Limits,
    frame,
    unpadded,
)
from kvorum.rpc.http2.headers import DecodedHeaders
from kvorum.rpc.http2.hpack import HeaderDecoder
from kvorum.rpc.http2.pings import PingPolicy
from kvorum.rpc.http2.sending import Sender
from kvorum.rpc.http2.streams import RequestHandler, Stream

_RENEWED_BYTES: Final = CONNECTION_WINDOW // 2
"""Consumed bytes that trigger a WINDOW_UPDATE for the connection."""
WAITING_REQUEST_BYTES: Final = 1024
"""Overhead of a waiting request in `Limits.held_bytes`, on top of its headers and data."""


class Connection(Sender):
    """The state machine of one HTTP/2 connection, without I/O.

    `receive` never raises: errors become frames and set `closing`.
    """

    def __init__(
        self,
        handler: RequestHandler,
        wake: Callable[[], None],
        limits: Limits,
        pings: PingPolicy,
    ) -> None:
        super().__init__(wake, limits)
        self._handler = handler
        self._pings = pings
        self._decoder = HeaderDecoder()
        self._buffer = b""
        self._preface_seen = False
        self._initial_window = WINDOW_DEFAULT
        self._unacknowledged = 0
        self._block: bytearray | None = None
        self._block_stream = 0
        self._block_flags = 0
        self.emit(
            frame(
                SETTINGS,
                0,
                0,
                SETTING.pack(SETTING_MAX_STREAMS, min(limits.concurrent_streams, WINDOW_MAX))
                + SETTING.pack(SETTING_WINDOW, limits.stream_window)
                + SETTING.pack(SETTING_HEADER_LIST, hpack.HEADER_LIST_BYTES_MAX),
            )
            + frame(WINDOW_UPDATE, 0, 0, U32.pack(CONNECTION_WINDOW - WINDOW_DEFAULT))
        )

    def receive(self, data: bytes) -> None:
        """Process bytes received from the client."""
        if self.closing:
            return
        self._receiving = True
        try:
            self._receive(data)
        except Http2Error as error:
            self.go_away(error.code, str(error))
            self.closing = True
        finally:
            self._receiving = False

    def lost(self) -> None:
        """Cancel every open request after the connection is lost."""
        self.waiting.clear()
        for stream in tuple(self.streams.values()):
            self._forget(stream)
            if stream.receiver is not None:
                stream.receiver.cancelled()

    def _receive(self, data: bytes) -> None:
        if self._buffer:
            data = self._buffer + data
        offset, end = 0, len(data)
        if not self._preface_seen:
            if not self._is_preface(data):
                self._buffer = data
                return
            self._preface_seen = True
            offset = len(PREFACE)
        head_bytes = FRAME_HEAD_BYTES
        while end - offset >= head_bytes and not self.closing:
            # 4.1. Parsed byte by byte, which allocates nothing in compiled code.
            size = data[offset + 1] * 256 + data[offset + 2]
            kind, flags = data[offset + 3], data[offset + 4]
            high = (data[offset + 5] & 0x7F) * 256 + data[offset + 6]
            stream_id = (high * 256 + data[offset + 7]) * 256 + data[offset + 8]
            if size > FRAME_BYTES_MAX or data[offset]:
                raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "frame too large")
            start = offset + head_bytes
            offset = start + size
            if offset > end:
                offset = start - head_bytes
                break
            if kind == DATA and self._block is None:
                self._on_data(flags, stream_id, data[start:offset])
            elif kind == HEADERS and self._block is None:
                if flags == END_HEADERS:  # the form that gRPC clients send
                    self._open(flags, stream_id, data[start:offset])
                else:
                    self._on_headers(flags, stream_id, data[start:offset])
            else:
                self._on_other(kind, flags, stream_id, data[start:offset])
        self._buffer = data[offset:]

    def _is_preface(self, data: bytes) -> bool:
        """Check the preface and the SETTINGS frame after it (3.4). Return False if incomplete."""
        head = len(PREFACE) + FRAME_HEAD_BYTES
        if not data.startswith(PREFACE[: len(data)]):
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "bad connection preface")
        if len(data) < head:
            return False
        if FRAME_HEAD.unpack_from(data, len(PREFACE))[2] != SETTINGS:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")
        return True

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._unacknowledged += size
        if self._unacknowledged > _RENEWED_BYTES:
            if self.waiting:
                self.waiting[self] = self._renew_connection_window
            else:
                self._renew_connection_window()
        stream = self.streams.get(stream_id)
        if stream is None:
            if not stream_id & 1 or stream_id > self._last_stream_id:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "DATA on an idle stream")
            return  # a closed stream; the client may not know yet
        if flags & PADDED:
            payload = unpadded(payload)
        if stream.half_closed:
            self._cancel(stream, ErrorCode.STREAM_CLOSED)
            return
        ended = flags & END_STREAM != 0
        if ended:
            stream.half_closed = True
        elif not self._acknowledge(stream, size):
            return
        assert stream.receiver is not None
        stream.receiver.data(payload, ended)

    def _renew_connection_window(self) -> None:
        self.emit(frame(WINDOW_UPDATE, 0, 0, U32.pack(self._unacknowledged)))
        self._unacknowledged = 0

    def _acknowledge(self, stream: Stream, size: int) -> bool:
        stream.unacknowledged += size
        if stream.unacknowledged > self.limits.stream_window:
            self._cancel(stream, ErrorCode.FLOW_CONTROL_ERROR)
            return False
        if not stream.is_paused:
            self.renew_window(stream)
        return True

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & (PADDED | PRIORITY_FLAG):
            if flags & PADDED:
                payload = unpadded(payload)
            if flags & PRIORITY_FLAG:
                if len(payload) < 5:
                    raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "truncated priority in HEADERS")
                payload = payload[5:]
        if flags & END_HEADERS:
            self._open(flags, stream_id, payload)
            return
        self._block = bytearray(payload)
        self._block_stream, self._block_flags = stream_id, flags

    def _open(self, flags: int, stream_id: int, block: bytes) -> None:
        headers, is_malformed = self._decoder.known.get(block), False
        if headers is None:
            headers = self._decoder.decode(block)
            is_malformed = self._decoder.is_malformed
        if stream_id <= self._last_stream_id or not stream_id & 1:
            self._on_trailers(flags, stream_id)
            return
        self._last_stream_id = stream_id
        if is_malformed:  # 8.1.1
            self._reset(stream_id, ErrorCode.PROTOCOL_ERROR)
            return
        if len(self.streams) >= self.limits.concurrent_streams or self._going_away:
            self._reset(stream_id, ErrorCode.REFUSED_STREAM)
            return
        stream = Stream(self, stream_id, self._initial_window)
        self.streams[stream_id] = stream
        if flags & END_STREAM:
            stream.half_closed = True
        if self.unsent_bytes > self.limits.unsent_bytes or self.waiting:
            stream.receiver = _WaitingRequest(self._handler, stream, headers)
        else:
            stream.receiver = self._handler.open(stream, headers)
        if flags & END_STREAM:
            stream.receiver.data(b"", True)

    def _on_trailers(self, flags: int, stream_id: int) -> None:
        """Handle a header block on a stream ID that was already used."""
        stream = self.streams.get(stream_id)
        if stream is None:
            if stream_id in self._late:
                return  # 5.1: it was in flight when we closed the stream
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "HEADERS with an invalid stream ID")
        if stream.half_closed:
            self._cancel(stream, ErrorCode.STREAM_CLOSED)
            return
        if not flags & END_STREAM:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        stream.half_closed = True
        assert stream.receiver is not None
        stream.receiver.data(b"", True)

    def _on_other(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block is not None:
            self._on_continuation(kind, flags, stream_id, payload)
        elif kind == WINDOW_UPDATE:
            self._on_window_update(stream_id, payload)
        elif kind == SETTINGS:
            self._on_settings(flags, stream_id, payload)
        elif kind == PING:
            self._on_ping(flags, stream_id, payload)
        elif kind == RST_STREAM:
            self._on_reset(stream_id, payload)
        elif kind in {CONTINUATION, PUSH_PROMISE} or (kind == PRIORITY and stream_id == 0):
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, f"unexpected frame of type {kind}")
        # PRIORITY, GOAWAY and unknown frame types are ignored (4.1, 5.5).

    def _on_continuation(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        assert self._block is not None
        if kind != CONTINUATION or stream_id != self._block_stream:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "expected a CONTINUATION frame")
        self._block += payload
        if len(self._block) > HEADER_BLOCK_BYTES_MAX or not (payload or flags & END_HEADERS):
            # Empty frames without END_HEADERS could go on forever.
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, "header block too large")
        if flags & END_HEADERS:
            block, self._block = bytes(self._block), None
            self._open(self._block_flags, stream_id, block)

    def _on_window_update(self, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid WINDOW_UPDATE length")
        increment = U32.unpack(payload)[0] & 0x7FFFFFFF
        if stream_id == 0:
            if increment == 0:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE with a zero increment")
            self._withheld += increment
            if self._withheld + self.window > WINDOW_MAX:
                raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "window too large")
            return  # the owner calls `refill` once the current output is written
        if stream_id > self._last_stream_id or not stream_id & 1:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE on an idle stream")
        stream = self.streams.get(stream_id)
        if stream is None:
            return
        stream.window += increment
        if increment == 0:
            self._cancel(stream, ErrorCode.PROTOCOL_ERROR)
        elif stream.window > WINDOW_MAX:
            self._cancel(stream, ErrorCode.FLOW_CONTROL_ERROR)
        elif stream.pending is not None:
            self._send_pending(stream)

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id != 0:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "SETTINGS with a nonzero stream ID")
        if flags & ACK:
            if payload:
                raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS ACK with a payload")
            return
        if len(payload) % SETTING.size:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid SETTINGS length")
        self._pings.note_settings()
        window = self._initial_window
        for setting, value in SETTING.iter_unpack(payload):
            if setting == SETTING_WINDOW:
                window = value
                if value > WINDOW_MAX:
                    raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "initial window too large")
            elif setting == SETTING_TABLE_SIZE and value < hpack.TABLE_BYTES_MAX:
                self.table_allowed = False
            elif setting == SETTING_FRAME_SIZE and not FRAME_BYTES_MAX <= value < 2**24:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "invalid SETTINGS_MAX_FRAME_SIZE")
            elif setting == SETTING_PUSH and value > 1:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "invalid SETTINGS_ENABLE_PUSH")
        self.emit(frame(SETTINGS, ACK, 0, b""))
        # Once per frame: it may hold thousands of settings, and there may be as many streams.
        self._set_initial_window(window)

    def _set_initial_window(self, value: int) -> None:
        change = value - self._initial_window
        if change == 0:
            return
        self._initial_window = value
        for stream in self.streams.values():
            stream.window += change
            if stream.window > WINDOW_MAX:  # 6.9.2
                raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "window too large")
        if change > 0:
            self._send_blocked()

    def _on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id != 0:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "PING with a nonzero stream ID")
        if len(payload) != 8:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid PING length")
        if flags & ACK:
            return
        self.send_ping_ack()  # keep the ACKs in order
        self.pending_ping_ack = frame(PING, ACK, 0, payload)
        if not (self.sent_since_ping and self._pings.probes_often()) or self._blocked:
            self.send_ping_ack()
        if self.sent_since_ping:
            self.sent_since_ping = False
            self._pings.note_sent()
        if self._pings.too_many(bool(self.streams)):
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")

    def _on_reset(self, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid RST_STREAM length")
        if not stream_id & 1 or stream_id > self._last_stream_id:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "RST_STREAM on an idle stream")
        stream = self.streams.get(stream_id)
        if stream is not None:
            self._forget(stream)
            assert stream.receiver is not None
            stream.receiver.cancelled()

    def _cancel(self, stream: Stream, code: ErrorCode) -> None:
        self.reset_stream(stream, code)
        assert stream.receiver is not None
        stream.receiver.cancelled()


class _WaitingRequest:
    """Buffers a request while its connection is congested, and dispatches it afterwards."""

    def __init__(self, handler: RequestHandler, stream: Stream, headers: DecodedHeaders) -> None:
        self._handler = handler
        self._stream = stream
        self._headers = headers
        self._body = bytearray()
        stream.is_paused = True  # do not replenish its window
        stream.connection.waiting[stream] = self._begin
        self._hold(WAITING_REQUEST_BYTES + sum([len(name) + len(value) for name, value in headers]))

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._stream.held:  # otherwise it has been rejected
            self._body += chunk
            self._hold(len(chunk))

    def cancelled(self) -> None:
        """Do nothing: the connection has already dropped the request."""

    def _hold(self, size: int) -> None:
        stream = self._stream
        if not stream.hold(stream.held + size):
            stream.reset(ErrorCode.REFUSED_STREAM)  # 8.7: not processed, so safe to retry

    def _begin(self) -> None:
        stream, body = self._stream, self._body
        connection, ended = stream.connection, stream.half_closed
        stream.hold(0)
        stream.is_paused = False
        stream.receiver = self._handler.open(stream, self._headers)
        for at in range(0, max(len(body), int(ended)), FRAME_BYTES_MAX):
            if stream.id in connection.streams:
                end = at + FRAME_BYTES_MAX
                stream.receiver.data(bytes(body[at:end]), ended and end >= len(body))
        if stream.id in connection.streams and not (ended or stream.is_paused):
            connection.renew_window(stream)


__all__ = ["Connection", "Limits"]
