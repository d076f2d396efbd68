"""The sending side of an HTTP/2 connection: output buffer and flow control.

A client may grant windows of gigabytes and never read its socket. So only `Limits.output_bytes` of
the connection window are usable (`window`) until the owner has taken the output and reports with
`refill` that the socket is writable. The remainder is kept in `_withheld`. Buffered data takes at
most `BULK_BYTES` of it per `refill`, so a large response leaves room for small ones.

Invariants
    I1  a stream in `_blocked` has `pending` bytes or trailers, and none of its later frames is in
        `output`
    I2  `window` is never negative; a stream's window is only after a SETTINGS change
    I3  `unsent_bytes`, `held_bytes` are the sums of `pending.size`, `held` of the streams
    I4  a closed stream has no `receiver` and no `on_writable`, so it is in no reference cycle

Source: RFC 9113; the numbers in comments are its sections.
"""

from collections import OrderedDict
from collections.abc import Callable

from kvorum.base.static import Final
from kvorum.http2.errors import ErrorCode
from kvorum.http2.frames import (
    DATA,
    END_STREAM,
    FRAME_BYTES_MAX,
    FRAME_HEAD,
    GOAWAY,
    PING,
    RST_STREAM,
    U32,
    WINDOW_DEFAULT,
    WINDOW_UPDATE,
    Limits,
    frame,
)
from kvorum.http2.streams import Stream

BULK_BYTES: Final = 256 * 1024
LATE_STREAMS_MAX: Final = 1024
"""Streams that we closed first are remembered, because the client may still send trailers."""
RESUMED_AT_ONCE_MAX: Final = 256
"""Waiting requests that are started per event loop iteration."""


class Sender:
    """The sending side of a connection. `receiving.Endpoint` adds the receiving side."""

    def __init__(self, wake: Callable[[], None], limits: Limits) -> None:
        self.limits = limits
        self.output: list[bytes | memoryview] = []
        self.remote = ""
        """The client's address, for the server log."""
        self.common_name: bytes | None = None
        """From the client's verified certificate; None without one."""
        self.arrived_s = float("inf")
        """When the input that is being parsed was read, if the owner records that."""
        self.closing = False
        """Close once the output has been written."""
        self.streams: dict[int, Stream] = {}
        self.window = 0
        """Usable send window of the connection."""
        self.unsent_bytes = 0
        self.held_bytes = 0
        self.sent_since_ping = False
        """Headers or data were sent; see `PingPolicy.note_sent`."""
        self.pending_ping_ack = b""
        """A delayed PING ACK. The owner calls `send_ping_ack` within `pings.PING_ACK_DELAY_S`."""
        self.table_entries = 0
        """How many entries we have in the client's dynamic table; see `rpc.grpc.responses`."""
        self.table_allowed = True
        """The client's dynamic table has the default size, so responses may use it."""
        self.flush_now = wake
        """Called instead of `wake` when no other response could join this write."""
        self.awaits_turn = False
        """The socket is writable, and the owner calls `refill` after its other work."""
        self.waiting: OrderedDict[object, Callable[[], None]] = OrderedDict()
        """Callbacks by waiter, run in order once the connection is no longer congested."""
        self._wake = wake
        self._withheld = WINDOW_DEFAULT
        self._bulk_room = 0  # what buffered data may still send before the next `refill`
        self._receiving = False  # inside `receive`, after which the owner writes without `wake`
        self._last_stream_id = 0
        self._going_away = False
        self._blocked: dict[int, Stream] = {}
        self._late: dict[int, None] = {}  # an ordered set of stream IDs; see `LATE_STREAMS_MAX`
        self.refill()

    @property
    def is_congested(self) -> bool:
        """Whether so much data is unsent that new requests must wait."""
        return self.unsent_bytes > self.limits.unsent_bytes

    @property
    def needs_refill(self) -> bool:
        """Whether buffered data waits for `refill`."""
        return self.unsent_bytes > 0 and not (self.window and self._bulk_room)

    def emit(self, data: bytes | memoryview) -> None:
        self.output.append(data)
        if not self._receiving and len(self.output) == 1:
            self._wake()

    def emit_whole(self, stream: Stream, frames: bytes) -> None:
        """Send a complete response and close the stream. Hot path."""
        if stream.held or not stream.half_closed:  # the request is buffered or unfinished
            self.emit(frames)
            self.ended(stream)
            return
        # All that `ended` would do here.
        del self.streams[stream.id]
        stream.receiver = None
        self.output.append(frames)
        if not self._receiving and len(self.output) == 1:
            (self._wake if self.streams else self.flush_now)()

    def take_output(self) -> list[bytes | memoryview]:
        """Remove and return the output chunks. Call `refill` when the socket is writable."""
        output, self.output = self.output, []
        return output

    def refill(self) -> None:
        """Release more of the client's window, now that the socket is writable."""
        was_exhausted = not (self.window and self._bulk_room)
        self._bulk_room = BULK_BYTES
        room = min(self._withheld, self.limits.output_bytes - self.window)
        if room > 0:
            self.window += room
            self._withheld -= room
        if was_exhausted and self._blocked:  # otherwise only their own windows block streams
            self._send_blocked()
        if self.waiting:
            self._resume()

    def _resume(self) -> None:
        for _ in range(RESUMED_AT_ONCE_MAX):
            if not self.waiting or self.is_congested:
                return
            self.waiting.popitem(last=False)[1]()  # runs the oldest waiter's callback
        self._wake()  # the owner calls `refill` again

    def may_send(self, stream: Stream, size: int) -> bool:
        """Reserve `size` bytes of both windows. Return False if either is too small."""
        if size > self.window or size > stream.window:
            return False
        self.window -= size
        stream.window -= size
        self.sent_since_ping = True
        return True

    def blocked(self, stream: Stream, size: int) -> None:
        """Account for `size` pending bytes of `stream`, and send what the windows allow."""
        self.unsent_bytes += size
        self._blocked[stream.id] = stream
        self._send_pending(stream)
        self.send_ping_ack()  # the ACK lets a client that measures bandwidth widen its windows

    def ended(self, stream: Stream) -> None:
        """Close our side of the stream."""
        stream.detach()
        if self._forget(stream) and not stream.half_closed:
            # 8.1: the response is complete, though the client has not half-closed.
            self._reset(stream.id, ErrorCode.NO_ERROR)

    def reset_stream(self, stream: Stream, code: ErrorCode) -> None:
        stream.detach()
        if self._forget(stream):
            self._reset(stream.id, code)

    def go_away(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Send GOAWAY and reject new streams. Open streams continue."""
        self._going_away = True
        payload = U32.pack(self._last_stream_id) + U32.pack(code) + reason.encode()
        self.emit(frame(GOAWAY, 0, 0, payload))

    def ping(self) -> None:
        self.emit(frame(PING, 0, 0, b"kvorum\0\0"))

    def send_ping_ack(self) -> None:
        if self.pending_ping_ack:
            self.emit(self.pending_ping_ack)
            self.pending_ping_ack = b""

    def renew_window(self, stream: Stream) -> None:
        """Send a WINDOW_UPDATE for a stream once half of its window is consumed."""
        if stream.unacknowledged > self.limits.stream_window // 2:
            self.emit(frame(WINDOW_UPDATE, 0, stream.id, U32.pack(stream.unacknowledged)))
            stream.unacknowledged = 0

    def _forget(self, stream: Stream) -> bool:
        """Drop a stream's state. Return False if it was already closed."""
        if self.streams.pop(stream.id, None) is None:
            return False
        stream.on_writable = None
        if stream.held:
            self.waiting.pop(stream, None)
            self.held_bytes -= stream.held
            stream.held = 0
        if stream.pending is not None:
            self.unsent_bytes -= stream.pending.size
            stream.pending = None
            self._blocked.pop(stream.id, None)
        return True

    def _reset(self, stream_id: int, code: ErrorCode) -> None:
        self._late[stream_id] = None
        if len(self._late) > LATE_STREAMS_MAX:
            del self._late[next(iter(self._late))]
        self.emit(frame(RST_STREAM, 0, stream_id, U32.pack(code)))

    def _send_pending(self, stream: Stream) -> None:
        pending = stream.pending
        assert pending is not None
        emit, stream_id = self.emit, stream.id
        while pending.size:
            size = min(pending.size, self.window, self._bulk_room, stream.window, FRAME_BYTES_MAX)
            if size <= 0:
                break
            # A frame may span chunks, and a chunk may span frames, so nothing is copied.
            self.window -= size
            self._bulk_room -= size
            self.unsent_bytes -= size
            stream.window -= size
            self.sent_since_ping = True
            emit(FRAME_HEAD.pack(size >> 8, size & 0xFF, DATA, 0, stream_id))
            for chunk in pending.take(size):
                emit(chunk)
        if pending.size:
            has_room = pending.size <= self.limits.stream_buffer_bytes // 2
        else:
            has_room = True
            stream.pending = None
            self._blocked.pop(stream.id, None)
            if stream.trailers is not None:
                self._send_end(stream, stream.trailers)
                return
        if stream.is_paused and has_room:
            stream.is_paused = False
            self._on_resumed(stream)
            if stream.on_writable is not None:
                stream.on_writable()

    def _on_resumed(self, stream: Stream) -> None:
        self.renew_window(stream)  # withheld while the sender was paused

    def _send_end(self, stream: Stream, trailers: bytes) -> None:
        if trailers:  # b"" stands for a response without any
            stream.send_headers(trailers, end=True)
        else:
            self.emit(frame(DATA, END_STREAM, stream.id, b""))
            self.ended(stream)

    def _send_blocked(self) -> None:
        for stream in tuple(self._blocked.values()):
            if not (self.window and self._bulk_room):
                break
            if stream.pending is not None:
                self._send_pending(stream)
            if self._blocked.pop(stream.id, None) is not None:
                self._blocked[stream.id] = stream  # round-robin: move it to the back
