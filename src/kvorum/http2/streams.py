"""An HTTP/2 stream and its send buffer.

Data beyond the client's windows waits in `Stream.pending`: at most `Limits.stream_buffer_bytes`,
plus whatever a sender adds after `Stream.send` has returned False.
"""

from collections import deque
from collections.abc import Callable, Sequence

from kvorum.base.static import TYPE_CHECKING, Final, Protocol
from kvorum.http2.errors import ErrorCode
from kvorum.http2.frames import (
    DATA,
    END_STREAM,
    FRAME_BYTES_MAX,
    FRAME_HEAD,
    frame,
    header_frames,
)
from kvorum.http2.headers import DecodedHeaders

if TYPE_CHECKING:
    from kvorum.http2.sending import Sender

TABLE_EMPTIED: Final = b"\x20"
"""Dynamic table size update to 0.

It starts each block once the client has asked for a smaller table (RFC 7541, 4.2).
"""
SMALL_BYTES: Final = 1024
"""Smaller chunks are coalesced: an object for each would outweigh its data."""


class Receiver(Protocol):
    """The request side of one stream."""

    def data(self, chunk: bytes, ended: bool) -> None: ...
    def cancelled(self) -> None:
        """Handle a reset by the client or a lost connection. Nothing more can be sent."""
        ...


class RequestHandler(Protocol):
    """Handles the requests of a connection."""

    def open(self, stream: Stream, headers: DecodedHeaders) -> Receiver: ...


class Pending:
    """Data that waits for a flow-control window, as chunks that are sliced without copying."""

    __slots__ = ("_chunks", "_small", "size")

    def __init__(self) -> None:
        self._chunks: deque[memoryview] = deque()
        self._small = bytearray()
        self.size = 0

    def add(self, data: bytes | memoryview) -> None:
        self.size += len(data)
        if len(data) < SMALL_BYTES:
            self._small += data
            if len(self._small) < FRAME_BYTES_MAX:
                return
            data = b""
        self._close_small()
        if data:
            self._chunks.append(memoryview(data))

    def take(self, size: int) -> list[memoryview]:
        """Remove and return the first `size` bytes, which must be available."""
        self.size -= size
        chunks, taken = self._chunks, []
        while size:
            if not chunks:
                self._close_small()
            chunk = chunks[0]
            if len(chunk) <= size:
                size -= len(chunk)
                taken.append(chunks.popleft())
            else:
                taken.append(chunk[:size])
                chunks[0] = chunk[size:]
                size = 0
        return taken

    def _close_small(self) -> None:
        if self._small:
            self._chunks.append(memoryview(bytes(self._small)))
            self._small.clear()


class Stream:
    """One request and its response. The handler calls the sending methods.

    After either side has closed the stream they only consume memory, so a handler must stop when
    its `Receiver.cancelled` is called.
    """

    __slots__ = (
        "arrived_s",
        "connection",
        "half_closed",
        "held",
        "id",
        "is_paused",
        "on_writable",
        "pending",
        "receiver",
        "trailers",
        "unacknowledged",
        "window",
    )

    def __init__(self, connection: Sender, stream_id: int, window: int) -> None:
        self.connection = connection
        self.arrived_s: float = connection.arrived_s
        """When the request's headers were read. Its deadline counts from then."""
        self.id = stream_id
        self.window = window
        self.receiver: Receiver | None = None
        self.half_closed = False
        """The client has sent END_STREAM."""
        self.held = 0
        """Buffered bytes of an incomplete request."""
        self.unacknowledged = 0
        """Received bytes not yet returned by a WINDOW_UPDATE."""
        self.pending: Pending | None = None
        self.trailers: bytes | None = None
        """To send after `pending`. If empty, an empty DATA frame ends the stream instead."""
        self.is_paused = False
        """The sender is paused.

        The receive window is not replenished meanwhile, so a client that keeps sending requests and
        never reads is eventually blocked.
        """
        self.on_writable: Callable[[], None] | None = None

    def send_headers(self, block: bytes, *, end: bool = False) -> None:
        """Send a header block; with `end`, close the stream."""
        connection = self.connection
        if not connection.table_allowed:  # see `TABLE_EMPTIED`
            block = TABLE_EMPTIED + block
        connection.sent_since_ping = True
        connection.emit(header_frames(self.id, block, end=end))
        if end:
            connection.ended(self)

    def send(self, data: bytes) -> bool:
        """Send data, or buffer it until the client's window opens.

        Returns:
            False if the sender should pause. `on_writable` is called when half the buffer has
                drained.
        """
        connection = self.connection
        size = len(data)
        # Never an empty DATA frame: Node.js and Envoy take a few for a flood (CVE-2019-9518).
        if self.pending is None and 0 < size <= FRAME_BYTES_MAX and connection.may_send(self, size):
            connection.emit(FRAME_HEAD.pack(size >> 8, size & 0xFF, DATA, 0, self.id))
            connection.output.append(data)  # the owner joins the output, so this is not copied
            return True
        return self.send_parts((data,))

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        """Send the concatenation of `parts` as `send` does, without copying them."""
        connection, pending = self.connection, self.pending
        was_blocked = pending is not None
        if pending is None:
            pending = self.pending = Pending()
        before = pending.size
        for part in parts:
            pending.add(part)
        if was_blocked:  # retrying here could call `on_writable` from inside `send`
            connection.unsent_bytes += pending.size - before
        else:
            connection.blocked(self, pending.size)
        if pending.size > connection.limits.stream_buffer_bytes:
            self.is_paused = True
            return False
        return True

    def end(self, trailers: bytes) -> None:
        """Send the trailers after all data.

        If data is pending, `trailers` must neither use nor change the client's dynamic table.
        """
        if self.pending is None:
            self.send_headers(trailers, end=True)
        else:
            self.trailers = trailers

    def end_with_data(self, data: bytes) -> None:
        """Send the last data of a response without trailers."""
        # END_STREAM goes in an empty frame: not worth a second path through `send`.
        self.send(data)
        if self.pending is None:
            self.connection.emit(frame(DATA, END_STREAM, self.id, b""))
            self.connection.ended(self)
        else:
            self.trailers = b""  # END_STREAM follows the pending data

    def hold(self, size: int) -> bool:
        """Record that `size` bytes of an incomplete request are buffered.

        Returns:
            False if the connection's limit is exceeded, and this stream must be rejected.
        """
        connection = self.connection
        connection.held_bytes += size - self.held
        self.held = size
        return connection.held_bytes <= connection.limits.held_bytes

    def detach(self) -> Receiver | None:
        """Remove and return the receiver of a closed stream, which may still refer to it."""
        receiver, self.receiver = self.receiver, None
        return receiver

    def reset(self, code: ErrorCode) -> None:
        self.connection.reset_stream(self, code)
