"""Relays HTTP/2 streams and whole HTTP/1.1 connections from a frontend worker to the member.

Each client that needs it gets its own connection to the member, whose `Listener` applies the usual
limits, backpressure and shutdown. This module is the client side of that connection.

Flow control: the member's WINDOW_UPDATE frames are forwarded to the client. The member's data is
acknowledged once the client's stream has buffer space for it.
"""

from __future__ import annotations

import asyncio
import socket
from typing import Final, cast

from kvorum.http2.errors import ErrorCode
from kvorum.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_HEAD,
    FRAME_HEAD_BYTES,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    SETTING,
    SETTING_TABLE_SIZE,
    SETTING_WINDOW,
    SETTINGS,
    U32,
    WINDOW_DEFAULT,
    WINDOW_UPDATE,
    frame,
    header_frames,
)
from kvorum.http2.headers import Headers
from kvorum.http2.hpack import literal
from kvorum.http2.sending import Sender
from kvorum.http2.streams import TABLE_EMPTIED, Stream
from kvorum.rpc.frontend.handover import ClientOrigin
from kvorum.rpc.http.http1 import LINGER_S

STREAM_WINDOW: Final = 256 * 1024
"""Receive window of a relayed stream."""
CONNECTION_WINDOW: Final = 16 * 1024 * 1024
"""Receive window of the connection. Not replenished while the client's connection is congested."""
UNSENT_BYTES_MAX: Final = 64 * 1024
"""Write buffer limit toward the member. Above it, reading from the client is paused."""


class MemberConnection(asyncio.Protocol):
    """A connection to the member on behalf of a client.

    Args:
        origin: the client's address and TLS identity.
        control: the control socket, which passes the other end to the member.
        client: the client's transport.
    """

    def __init__(
        self, origin: ClientOrigin, control: socket.socket, client: asyncio.Transport
    ) -> None:
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._output: list[bytes] = []
        self._transport: asyncio.Transport | None = None
        self._is_over = False
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        origin.hand_over(control, theirs)
        self._opening = self._loop.create_task(
            self._loop.connect_accepted_socket(lambda: self, ours)
        )

    def write(self, data: bytes) -> None:
        """Queue data for the end of this event loop iteration."""
        if not self._output and self._transport is not None:
            self._loop.call_soon(self._flush)
        self._output.append(data)

    def close(self) -> None:
        """Flush and close, after the client has disconnected."""
        self._is_over = True
        if self._transport is not None:
            self._flush()
            self._transport.close()

    def _flush(self) -> None:
        output, self._output = self._output, []
        if output and self._transport is not None and not self._transport.is_closing():
            self._transport.write(b"".join(output))

    # asyncio.Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=UNSENT_BYTES_MAX)
        self._flush()
        if self._is_over:
            self._transport.close()

    def pause_writing(self) -> None:
        if not self._client.is_closing():
            self._client.pause_reading()

    def resume_writing(self) -> None:
        if not self._client.is_closing():
            self._client.resume_reading()


class Http1Relay(MemberConnection):
    """Relays a non-HTTP/2 connection, in place of an `Http1Connection`."""

    _has_ended = False
    _member_has_ended = False

    def receive(self, data: bytes) -> None:
        # Unless paused, the loop reads megabytes from one client in a single iteration.
        self._output.append(data)
        if self._transport is None:
            self.pause_writing()
        else:
            self._flush()

    def ended(self) -> bool:
        """Handle EOF from the client. Return True if a response may still be pending."""
        self._has_ended = True
        if self._transport is not None and not self._transport.is_closing():
            self._flush()
            self._transport.write_eof()
        return not self._member_has_ended

    def lost(self) -> None:
        self.close()

    @property
    def is_write_paused(self) -> bool:
        """Always False. Setting it pauses reading from the member."""
        return False

    @is_write_paused.setter
    def is_write_paused(self, _: bool) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def writable(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def close_when_done(self) -> None:
        """Do nothing: a stopping member closes the connection after its response."""

    # asyncio.Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.resume_writing()
        super().connection_made(transport)
        if self._has_ended:
            self.ended()

    def data_received(self, data: bytes) -> None:
        self._client.write(data)

    def eof_received(self) -> bool:
        self._member_has_ended = True
        if self._has_ended or self._client.is_closing() or not self._client.can_write_eof():
            return False
        # The member has closed, or will after lingering. No event reports the latter.
        self._client.write_eof()
        self._loop.call_later(LINGER_S, self.close)
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self._client.close()


class RelayedStream:
    """The `http2.streams.Receiver` of a relayed stream."""

    __slots__ = ("_id", "_relay", "_stream")

    def __init__(self, relay: StreamRelay, stream: Stream, stream_id: int) -> None:
        self._relay = relay
        self._stream = stream
        self._id = stream_id

    def data(self, chunk: bytes, ended: bool) -> None:
        self._stream.unacknowledged = 0  # the member replenishes and enforces the client's window
        self._relay.send(self._id, chunk, ended=ended)

    def cancelled(self) -> None:
        self._relay.cancel(self._id)


class StreamRelay(MemberConnection):
    """Relays streams of a client's HTTP/2 connection."""

    def __init__(
        self, origin: ClientOrigin, control: socket.socket, client: asyncio.Transport
    ) -> None:
        super().__init__(origin, control, client)
        self._streams: dict[int, Stream] = {}
        self._owed: dict[int, int] = {}
        """Pending window increments for the member, by stream."""
        self._owed_in_all = 0
        self._sender: Sender | None = None
        """The client's connection, known from the first stream."""
        self._last_stream_id = -1
        self._rest = b""
        self._block: bytearray | None = None
        # Without a dynamic table, header blocks can be forwarded to any client unchanged.
        settings = SETTING.pack(SETTING_TABLE_SIZE, 0) + SETTING.pack(SETTING_WINDOW, STREAM_WINDOW)
        window = U32.pack(CONNECTION_WINDOW - WINDOW_DEFAULT)
        self.write(PREFACE + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, window))

    def open(self, stream: Stream, headers: Headers) -> RelayedStream:
        """Start relaying a client's stream, and return the receiver for its data."""
        self._last_stream_id = stream_id = self._last_stream_id + 2
        self._streams[stream_id] = stream
        self._sender = stream.connection
        self.write(header_frames(stream_id, b"".join(literal(*one) for one in headers), end=False))
        stream.on_writable = lambda: self._renew(stream_id)
        return RelayedStream(self, stream, stream_id)

    def send(self, stream_id: int, data: bytes, *, ended: bool) -> None:
        """Forward the client's data on a stream."""
        self.write(frame(DATA, END_STREAM if ended else 0, stream_id, data))

    def cancel(self, stream_id: int) -> None:
        """Forward the client's cancellation of a stream."""
        if self._end(stream_id) is not None:
            self.write(frame(RST_STREAM, 0, stream_id, U32.pack(ErrorCode.CANCEL)))

    # asyncio.Protocol callbacks.

    def data_received(self, data: bytes) -> None:
        if self._rest:
            data = self._rest + data
        offset, end = 0, len(data)
        while end - offset >= FRAME_HEAD_BYTES:
            high, low, kind, flags, stream_id = FRAME_HEAD.unpack_from(data, offset)
            start = offset + FRAME_HEAD_BYTES
            if start + (high << 8 | low) > end:
                break
            offset = start + (high << 8 | low)
            payload = data[start:offset]
            if kind == DATA:
                self._owed_in_all += len(payload)
            self._take(kind, flags, stream_id, payload)
        self._rest = data[offset:]
        if self._sender is not None and self._sender.is_congested:
            self._sender.waiting[self] = self._renew_connection
        else:
            self._renew_connection()

    def _renew_connection(self) -> None:
        owed, self._owed_in_all = self._owed_in_all, 0
        if owed:
            self.write(frame(WINDOW_UPDATE, 0, 0, U32.pack(owed)))

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_over = True
        if self._streams:
            self._client.abort()  # as the member itself does when it can wait no longer

    @property
    def is_over(self) -> bool:
        """Whether this relay is closed, so that further streams need a new one."""
        return self._is_over

    def _take(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if kind == SETTINGS and not flags & ACK:
            self.write(frame(SETTINGS, ACK, 0, b""))
        elif kind == PING and not flags & ACK:
            self.write(frame(PING, ACK, 0, payload))
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        if kind == DATA:
            self._on_data(stream, stream_id, flags, payload)
        elif kind in {HEADERS, CONTINUATION}:
            self._on_headers(stream, stream_id, kind, flags, payload)
        elif kind == RST_STREAM:
            self._end(stream_id)
            stream.reset(ErrorCode(U32.unpack(payload)[0]))
        elif kind == WINDOW_UPDATE:
            stream.connection.emit(frame(WINDOW_UPDATE, 0, stream.id, payload))

    def _end(self, stream_id: int) -> Stream | None:
        self._owed.pop(stream_id, None)
        return self._streams.pop(stream_id, None)

    def _renew(self, stream_id: int) -> None:
        """Send the member a WINDOW_UPDATE once half of a stream's window is consumed."""
        owed = self._owed.get(stream_id, 0)
        if owed > STREAM_WINDOW // 2:
            self._owed[stream_id] = 0
            self.write(frame(WINDOW_UPDATE, 0, stream_id, U32.pack(owed)))

    def _on_data(self, stream: Stream, stream_id: int, flags: int, payload: bytes) -> None:
        if flags & END_STREAM:
            self._end(stream_id)
            stream.end_with_data(payload)
        elif payload:
            self._owed[stream_id] = self._owed.get(stream_id, 0) + len(payload)
            if stream.send(payload):
                self._renew(stream_id)

    def _on_headers(
        self, stream: Stream, stream_id: int, kind: int, flags: int, payload: bytes
    ) -> None:
        if kind == HEADERS:
            self._block, self._block_ends = bytearray(), bool(flags & END_STREAM)
        assert self._block is not None
        self._block += payload
        if not flags & END_HEADERS:
            return
        block = bytes(self._block).removeprefix(TABLE_EMPTIED)
        if self._block_ends:
            self._end(stream_id)
            stream.end(block)
        else:
            stream.send_headers(block)
