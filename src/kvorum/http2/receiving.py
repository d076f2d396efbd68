"""The receiving side that clients and servers share: frame parsing, settings and window updates.

Source: RFC 9113; the numbers in comments are its sections.
"""

from collections.abc import Callable

from kvorum.base.static import Final
from kvorum.http2 import hpack
from kvorum.http2.errors import ErrorCode, Http2Error
from kvorum.http2.frames import (
    ACK,
    CONNECTION_WINDOW,
    CONTINUATION,
    DATA,
    END_HEADERS,
    FRAME_BYTES_MAX,
    FRAME_HEAD,
    FRAME_HEAD_BYTES,
    GOAWAY,
    HEADER_BLOCK_BYTES_MAX,
    HEADERS,
    PADDED,
    PING,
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
from kvorum.http2.hpack import HeaderDecoder
from kvorum.http2.sending import Sender
from kvorum.http2.streams import Stream

RENEWED_BYTES: Final = CONNECTION_WINDOW // 2
"""Consumed bytes that trigger a WINDOW_UPDATE for the connection."""


class Endpoint(Sender):
    """One end of an HTTP/2 connection, without I/O. Subclasses handle the frames of streams.

    `receive` never raises: errors become frames and set `closing`.

    Args:
        wake: Called when there is output that `receive` did not cause.
        magic: What the peer sends before its first SETTINGS frame.
    """

    def __init__(self, wake: Callable[[], None], limits: Limits, magic: bytes) -> None:
        super().__init__(wake, limits)
        self.has_preface = False
        """The peer has begun to speak HTTP/2."""
        self.streams_max = WINDOW_MAX
        """The peer's SETTINGS_MAX_CONCURRENT_STREAMS."""
        self._magic = magic
        self._decoder = HeaderDecoder(checks_requests=bool(magic))  # only clients send it
        self._buffer = b""
        self._initial_window = WINDOW_DEFAULT
        self._unacknowledged = 0  # received bytes not yet returned to the connection window
        self._block: bytearray | None = None  # a header block that awaits CONTINUATION frames
        self._block_stream = 0
        self._block_flags = 0

    def _greet(self, first_setting: bytes) -> None:
        settings = (
            first_setting
            + SETTING.pack(SETTING_WINDOW, self.limits.stream_window)
            + SETTING.pack(SETTING_HEADER_LIST, hpack.HEADER_LIST_BYTES_MAX)
        )
        self.emit(
            frame(SETTINGS, 0, 0, settings)
            + frame(WINDOW_UPDATE, 0, 0, U32.pack(CONNECTION_WINDOW - WINDOW_DEFAULT))
        )

    def receive(self, data: bytes) -> None:
        """Process bytes received from the peer."""
        if self.closing:
            return
        self._receiving = True
        try:
            self._receive(data)
        except Http2Error as error:
            self._fail(error)
            self.closing = True
        finally:
            self._receiving = False

    def _receive(self, data: bytes) -> None:
        if self._buffer:
            data = self._buffer + data
        offset, end = 0, len(data)
        if not self.has_preface:
            if not self._is_preface(data):
                self._buffer = data
                return
            self.has_preface = True
            offset = len(self._magic)
        head_bytes = FRAME_HEAD_BYTES
        while end - offset >= head_bytes and not self.closing:
            # 4.1: the length (3 bytes), the type, the flags and the stream ID (31 bits of 4 bytes).
            # Parsed byte by byte, which allocates nothing in compiled code.
            size = data[offset + 1] * 256 + data[offset + 2]
            kind, flags = data[offset + 3], data[offset + 4]
            high = (data[offset + 5] & 0x7F) * 256 + data[offset + 6]
            stream_id = (high * 256 + data[offset + 7]) * 256 + data[offset + 8]
            if size > FRAME_BYTES_MAX or data[offset]:
                raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "frame too large")
            start = offset + head_bytes
            offset = start + size
            if offset > end:  # the frame is incomplete
                offset = start - head_bytes
                break
            if kind == DATA and self._block is None:
                self._on_data(flags, stream_id, data[start:offset])
            elif kind == HEADERS and self._block is None:
                if flags == END_HEADERS:  # the form that gRPC sends
                    self._on_block(flags, stream_id, data[start:offset])
                else:
                    self._on_headers(flags, stream_id, data[start:offset])
            else:
                self._on_other(kind, flags, stream_id, data[start:offset])
        self._buffer = data[offset:]

    def _renew_connection_window(self) -> None:
        self.emit(frame(WINDOW_UPDATE, 0, 0, U32.pack(self._unacknowledged)))
        self._unacknowledged = 0

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & (PADDED | PRIORITY_FLAG):
            if flags & PADDED:
                payload = unpadded(payload)
            if flags & PRIORITY_FLAG:
                if len(payload) < 5:
                    raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "truncated priority in HEADERS")
                payload = payload[5:]  # the priority is ignored
        if flags & END_HEADERS:
            self._on_block(flags, stream_id, payload)
            return
        self._block = bytearray(payload)
        self._block_stream, self._block_flags = stream_id, flags

    def _on_other(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block is not None:
            self._on_continuation(kind, flags, stream_id, payload)
        elif kind == WINDOW_UPDATE:
            self._on_window_update(stream_id, payload)
        elif kind == SETTINGS:
            self._on_settings(flags, stream_id, payload)
        elif kind == PING:
            self._check_ping(flags, stream_id, payload)
        elif kind == RST_STREAM:
            self._check_reset(stream_id, payload)
        elif kind == GOAWAY:
            self._on_go_away(stream_id, payload)
        elif kind in {CONTINUATION, PUSH_PROMISE} or (kind == PRIORITY and stream_id == 0):
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, f"unexpected frame of type {kind}")
        # PRIORITY and unknown frame types are ignored (4.1, 5.5).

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
            self._on_block(self._block_flags, stream_id, block)

    def _on_window_update(self, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid WINDOW_UPDATE length")
        increment = U32.unpack(payload)[0] & 0x7FFFFFFF
        if stream_id == 0:
            if increment == 0:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE with a zero increment")
            self._withheld += increment  # `Sender.refill` moves it to the usable `window`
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
        elif stream.pending is not None:  # data that has waited for this window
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
        self._count_settings()
        window = self._initial_window
        for setting, value in SETTING.iter_unpack(payload):
            if setting == SETTING_WINDOW:
                window = value
                if value > WINDOW_MAX:
                    raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "initial window too large")
            elif setting == SETTING_MAX_STREAMS:
                self.streams_max = value
            elif setting == SETTING_TABLE_SIZE and value < hpack.TABLE_BYTES_MAX:
                self.table_allowed = False  # stop using the peer's HPACK dynamic table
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

    def _is_preface(self, data: bytes) -> bool:
        """Check the preface and its SETTINGS frame (3.4). Return False if it is incomplete."""
        magic = self._magic
        if not data.startswith(magic[: len(data)]):
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "bad connection preface")
        if len(data) < len(magic) + FRAME_HEAD_BYTES:
            return False
        head = FRAME_HEAD.unpack_from(data, len(magic))  # the length in two parts, then the type
        if head[2] != SETTINGS:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")
        return len(data) >= len(magic) + FRAME_HEAD_BYTES + min(
            head[0] * 256 + head[1], FRAME_BYTES_MAX
        )

    def _check_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id != 0:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "PING with a nonzero stream ID")
        if len(payload) != 8:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid PING length")
        if not flags & ACK:
            self._on_ping(frame(PING, ACK, 0, payload))

    def _check_reset(self, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "invalid RST_STREAM length")
        if not stream_id & 1 or stream_id > self._last_stream_id:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "RST_STREAM on an idle stream")
        stream = self.streams.get(stream_id)
        if stream is not None:
            self._forget(stream)
            self._on_reset(stream, U32.unpack(payload)[0])

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        raise NotImplementedError

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handle a complete header block."""
        raise NotImplementedError

    def _on_ping(self, ack: bytes) -> None:
        raise NotImplementedError

    def _on_reset(self, stream: Stream, code: int) -> None:
        raise NotImplementedError

    def _cancel(self, stream: Stream, code: ErrorCode) -> None:
        """Reset a stream on which the peer violated the protocol."""
        raise NotImplementedError

    def _fail(self, error: Http2Error) -> None:
        """Send the GOAWAY for a connection error."""
        raise NotImplementedError

    def _on_go_away(self, stream_id: int, payload: bytes) -> None:
        """Ignore it by default: a server opens no streams."""

    def _count_settings(self) -> None:
        """Apply no rate limit by default."""
