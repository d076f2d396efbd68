"""The server side of a sans-I/O HTTP/2 connection.

`receive` parses bytes from the socket and calls the handler. Outgoing frames collect in `output`
until the socket's owner takes them. `wake` notifies it of output produced outside `receive`, so all
responses of one event loop iteration leave in one write. `sending.Sender` has the inherited state.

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

from collections.abc import Callable
from typing import Final

from kvorum.http2.errors import ErrorCode, Http2Error
from kvorum.http2.frames import (
    END_STREAM,
    FRAME_BYTES_MAX,
    PADDED,
    PREFACE,
    SETTING,
    SETTING_MAX_STREAMS,
    WINDOW_MAX,
    Limits,
    unpadded,
)
from kvorum.http2.headers import DecodedHeaders
from kvorum.http2.pings import PingPolicy
from kvorum.http2.receiving import RENEWED_BYTES, Endpoint
from kvorum.http2.streams import Receiver, RequestHandler, Stream

WAITING_REQUEST_BYTES: Final = 1024
"""Overhead of a waiting request in `Limits.held_bytes`, on top of its headers and data."""


class Connection(Endpoint):
    """The server's state machine of one HTTP/2 connection."""

    def __init__(
        self,
        handler: RequestHandler,
        wake: Callable[[], None],
        limits: Limits,
        pings: PingPolicy,
    ) -> None:
        super().__init__(wake, limits, PREFACE)
        self._handler = handler
        self._pings = pings
        self._greet(SETTING.pack(SETTING_MAX_STREAMS, min(limits.concurrent_streams, WINDOW_MAX)))

    def lost(self) -> None:
        """Cancel every open request after the connection is lost."""
        self.waiting.clear()
        for stream in tuple(self.streams.values()):
            self._forget(stream)
            self._on_reset(stream, ErrorCode.CANCEL)

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._unacknowledged += size
        if self._unacknowledged > RENEWED_BYTES:
            if self.waiting:  # congested: renew only after the waiting requests have started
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

    def _acknowledge(self, stream: Stream, size: int) -> bool:
        """Count data against the stream's window. Return False if that has reset the stream."""
        stream.unacknowledged += size
        if stream.unacknowledged > self.limits.stream_window:
            self._cancel(stream, ErrorCode.FLOW_CONTROL_ERROR)
            return False
        if not stream.is_paused:
            self.renew_window(stream)
        return True

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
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
            receiver: Receiver = _WaitingRequest(self._handler, stream, headers)
        else:
            receiver = self._handler.open(stream, headers)
        if stream_id in self.streams:  # else it has been answered already
            stream.receiver = receiver
            if flags & END_STREAM:
                receiver.data(b"", True)  # the request has ended, without a body

    def _on_trailers(self, flags: int, stream_id: int) -> None:
        """Handle a header block on a stream ID that was already used."""
        stream = self.streams.get(stream_id)
        if stream is None:
            if stream_id in self._late:  # the streams that we have lately reset
                return  # 5.1: it was in flight when we closed the stream
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "HEADERS with an invalid stream ID")
        if stream.half_closed:
            self._cancel(stream, ErrorCode.STREAM_CLOSED)
            return
        if not flags & END_STREAM:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        stream.half_closed = True
        assert stream.receiver is not None
        stream.receiver.data(b"", True)  # the request has ended; its trailers are dropped

    def _count_settings(self) -> None:
        self._pings.note_settings()

    def _fail(self, error: Http2Error) -> None:
        self.go_away(error.code, str(error))

    def _on_ping(self, ack: bytes) -> None:
        self.send_ping_ack()  # keep the ACKs in order
        self.pending_ping_ack = ack
        # Only a frequent bandwidth ping waits, unless data is blocked: `pings.PING_ACK_DELAY_S`.
        if not (self.sent_since_ping and self._pings.probes_often()) or self._blocked:
            self.send_ping_ack()
        if self.sent_since_ping:
            self.sent_since_ping = False
            self._pings.note_sent()
        if self._pings.too_many(bool(self.streams)):
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")

    def _on_reset(self, stream: Stream, code: int) -> None:
        if (receiver := stream.detach()) is not None:
            receiver.cancelled()

    def _cancel(self, stream: Stream, code: ErrorCode) -> None:
        receiver = stream.detach()
        assert receiver is not None
        self.reset_stream(stream, code)
        receiver.cancelled()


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
        if self._stream.held:  # its buffered bytes, which are 0 once it has been rejected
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
        stream.hold(0)  # its bytes no longer count towards `Limits.held_bytes`
        stream.is_paused = False
        receiver = self._handler.open(stream, self._headers)
        if stream.id not in connection.streams:
            return
        stream.receiver = receiver
        # An empty body that has ended still takes one call, and any call may close the stream.
        for at in range(0, max(len(body), int(ended)), FRAME_BYTES_MAX):
            if stream.id in connection.streams:
                end = at + FRAME_BYTES_MAX
                stream.receiver.data(bytes(body[at:end]), ended and end >= len(body))
        if stream.id in connection.streams and not (ended or stream.is_paused):
            connection.renew_window(stream)
