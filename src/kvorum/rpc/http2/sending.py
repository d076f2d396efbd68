"""The sending side of a connection: output, flow control towards the client.

A client may open its windows by gigabytes and not read from its socket. So of the window that it
gives a connection only `Limits.output_bytes` are used (`window`) until the owner has taken the
output and says by `refill` that the socket takes more; the rest is kept in `_withheld`.

Invariants
    I1  a stream in `_blocked` has `pending` bytes or trailers, and nothing of it is in `output`
        behind them
    I2  `window` never goes below 0; a stream's window only by a settings change of the client
    I3  `unsent_bytes`, `held_bytes` are the sums of `pending.size`, `held` of the streams

Source: RFC 9113; the numbers in comments are its sections.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from kvorum.rpc.http2.errors import ErrorCode
from kvorum.rpc.http2.frames import (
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
from kvorum.rpc.http2.streams import Stream

LATE_STREAMS_MAX: Final = 1024
"""Streams that we ended before the client did, remembered for the trailers it may still send."""
RESUMED_AT_ONCE_MAX: Final = 256
"""Waiting requests that begin in one iteration of the event loop."""


class Sender:
    """What a connection sends. `connection.Connection` is this and the receiving side."""

    def __init__(self, wake: Callable[[], None], limits: Limits) -> None:
        self.limits = limits
        self.output: list[bytes | memoryview] = []
        self.remote = ""
        """The client's address, for the log."""
        self.common_name = b""
        """Of the client's certificate, where it has shown one that is good."""
        self.closing = False
        """Everything has been said: close when the output is sent."""
        self.streams: dict[int, Stream] = {}
        self.window = 0
        """Data that may be sent on the connection now."""
        self.unsent_bytes = 0
        self.held_bytes = 0
        self.sent_since_ping = False
        """Headers or data went out; see `PingPolicy.note_sent`."""
        self.ping_answer = b""
        """It waits: the owner calls `answer_ping` within `pings.PROBE_ANSWER_S`."""
        self.response_state = 0
        """What the client's header table knows of our responses; see `rpc.grpc.responses`."""
        self.table_allowed = True
        """The client's header table has its default size, so that we may count on it."""
        self.hurry = wake
        """Called in place of `wake` when no request is left whose answer could join the output."""
        self.waiting: OrderedDict[object, Callable[[], None]] = OrderedDict()
        """What is called, in order, once the connection is not congested; by whoever waits."""
        self._wake = wake
        self._withheld = WINDOW_DEFAULT
        self._receiving = False
        self._newest_id = 0
        self._going_away = False
        self._blocked: dict[int, Stream] = {}
        self._late: dict[int, None] = {}
        self.refill()

    @property
    def is_congested(self) -> bool:
        """Whether so much waits for the client that no further request may begin."""
        return self.unsent_bytes > self.limits.unsent_bytes

    def emit(self, data: bytes | memoryview) -> None:
        self.output.append(data)
        if not self._receiving and len(self.output) == 1:
            self._wake()

    def emit_whole(self, stream: Stream, frames: bytes) -> None:
        """Send all of a response, and end the stream. Hot."""
        if stream.held or not stream.half_closed:
            self.emit(frames)
            self.ended(stream)
            return
        del self.streams[stream.id]  # all that `ended` would find to do
        self.output.append(frames)
        if not self._receiving and len(self.output) == 1:
            (self._wake if self.streams else self.hurry)()

    def take_output(self) -> list[bytes | memoryview]:
        """What is to be sent, in pieces. Call `refill` when the socket takes more."""
        output, self.output = self.output, []
        return output

    def refill(self) -> None:
        """The socket takes more: use what the client's window allows."""
        window = self.window
        room = min(self._withheld, self.limits.output_bytes - window)
        if room > 0:
            self.window = window + room
            self._withheld -= room
            if window == 0 and self._blocked:
                # Above 0 whatever is blocked is so by the window of its stream.
                self._send_blocked()
        if self.waiting:
            self._resume()

    def _resume(self) -> None:
        for _ in range(RESUMED_AT_ONCE_MAX):
            if not self.waiting or self.is_congested:
                return
            self.waiting.popitem(last=False)[1]()
        self._wake()  # the owner calls `refill` again

    def may_send(self, stream: Stream, size: int) -> bool:
        """Whether the windows allow `size` bytes; if so they are taken off."""
        if size > self.window or size > stream.window:
            return False
        self.window -= size
        stream.window -= size
        self.sent_since_ping = True
        return True

    def blocked(self, stream: Stream, size: int) -> None:
        """`stream` has `size` bytes that wait: send what the windows allow, remember the rest."""
        self.unsent_bytes += size
        self._blocked[stream.id] = stream
        self._send_pending(stream)
        self.answer_ping()

    def ended(self, stream: Stream) -> None:
        """Our side of the stream is over."""
        if self._forget(stream) and not stream.half_closed:
            # 8.1: all has been said though the client has not ended its side.
            self._reset(stream.id, ErrorCode.NO_ERROR)

    def reset_stream(self, stream: Stream, code: ErrorCode) -> None:
        if self._forget(stream):
            self._reset(stream.id, code)

    def go_away(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Accept no further streams; those that are open go on."""
        self._going_away = True
        payload = U32.pack(self._newest_id) + U32.pack(code) + reason.encode()
        self.emit(frame(GOAWAY, 0, 0, payload))

    def ping(self) -> None:
        """Ask whether the client is there."""
        self.emit(frame(PING, 0, 0, b"kvorum\0\0"))

    def answer_ping(self) -> None:
        """Send the answer that waits, if there is one."""
        if self.ping_answer:
            self.emit(self.ping_answer)
            self.ping_answer = b""

    def renew_window(self, stream: Stream) -> None:
        """Give the client back what it has used of a stream's window, once it is worth a frame."""
        if stream.unacknowledged > self.limits.stream_window // 2:
            self.emit(frame(WINDOW_UPDATE, 0, stream.id, U32.pack(stream.unacknowledged)))
            stream.unacknowledged = 0

    def _forget(self, stream: Stream) -> bool:
        """Drop all that is kept for a stream. False: it was over already."""
        if self.streams.pop(stream.id, None) is None:
            return False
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
            size = min(pending.size, self.window, stream.window, FRAME_BYTES_MAX)
            if size <= 0:
                break
            # One frame may be of several pieces, and a piece of several frames: no copies.
            self.window -= size
            self.unsent_bytes -= size
            stream.window -= size
            self.sent_since_ping = True
            emit(FRAME_HEAD.pack(size >> 8, size & 0xFF, DATA, 0, stream_id))
            for piece in pending.take(size):
                emit(piece)
        if pending.size:
            room = pending.size <= self.limits.stream_buffer_bytes // 2
        else:
            room = True
            stream.pending = None
            self._blocked.pop(stream.id, None)
            if stream.trailers is not None:
                self._send_end(stream, stream.trailers)
                return
        if stream.refused and room:
            stream.refused = False
            self.renew_window(stream)
            if stream.on_writable is not None:
                stream.on_writable()

    def _send_end(self, stream: Stream, trailers: bytes) -> None:
        if trailers:
            stream.send_headers(trailers, end=True)
        else:
            self.emit(frame(DATA, END_STREAM, stream.id, b""))
            self.ended(stream)

    def _send_blocked(self) -> None:
        for stream in tuple(self._blocked.values()):
            if self.window <= 0:
                break
            if stream.pending is not None:
                self._send_pending(stream)
            if self._blocked.pop(stream.id, None) is not None:
                self._blocked[stream.id] = stream  # the others come first next time
