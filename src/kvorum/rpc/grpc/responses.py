"""Header blocks of gRPC responses.

A successful response's blocks take two or three bytes, because we insert two entries into the
client's HPACK dynamic table once. `Sender.table_entries` tracks which are there.

Source: gRPC over HTTP/2, "Responses"; RFC 7541, sections 2.3.2 and 6.
"""

from functools import lru_cache
from typing import Final

from kvorum.errors import WireError, status_of
from kvorum.http2.frames import DATA, END_HEADERS, END_STREAM, FRAME_BYTES_MAX, HEADERS
from kvorum.http2.hpack import indexed_literal, literal
from kvorum.http2.streams import Stream
from kvorum.rpc.grpc.frames import HEAD_BYTES

_CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_STATUS_OK: Final = (b"grpc-status", b"0")
_STATUS_200: Final = b"\x88"

# Headers and trailers of a successful response, by the content of the client's table: nothing, the
# content type, or both (the status then has the lower index). Building a block can add an entry,
# so blocks must be sent in the order in which they are built. 0xBE is HPACK's reference to the
# newest entry of the table, and 0xBF to the one before.
_START: Final = (
    _STATUS_200 + indexed_literal(*_CONTENT_TYPE),
    _STATUS_200 + b"\xbe",
    _STATUS_200 + b"\xbf",
)
_TABLE_EMPTY: Final = 0
_TABLE_WITH_TYPE: Final = 1
_TABLE_FULL: Final = 2
"""Both entries are there from the second response on."""
_OK: Final = (literal(*_STATUS_OK), indexed_literal(*_STATUS_OK), b"\xbe")
_NO_TABLE_START: Final = _STATUS_200 + literal(*_CONTENT_TYPE)
_NO_TABLE_OK: Final = literal(*_STATUS_OK)
CACHED_MESSAGE_BYTES_MAX: Final = 512


def start_block(stream: Stream) -> bytes:
    """Return the headers of a successful response. Send them before building another block."""
    connection = stream.connection
    if not connection.table_allowed:  # the client has asked for a smaller table
        return _NO_TABLE_START
    entries = connection.table_entries
    if entries == _TABLE_EMPTY:  # this block adds the content type
        connection.table_entries = _TABLE_WITH_TYPE
    return _START[entries]


def ok_block(stream: Stream) -> bytes:
    """Return the trailers of a successful response. Send them before building another block."""
    connection = stream.connection
    if not connection.table_allowed:
        return _NO_TABLE_OK
    if stream.pending is not None:
        return _NO_TABLE_OK  # sent later, when the table may have changed
    entries = connection.table_entries
    if entries == _TABLE_WITH_TYPE:  # this block adds the status
        connection.table_entries = _TABLE_FULL
    return _OK[entries]


_FIRST_FRAME: Final = bytes((0, 0, 2, HEADERS, END_HEADERS))
_LAST_FRAME: Final = bytes((0, 0, 1, HEADERS, END_HEADERS | END_STREAM))
"""Frame headers of a response's headers and trailers, without the stream ID."""
_SHORTEST_OK: Final = _OK[_TABLE_FULL]
_AROUND: Final[dict[int, tuple[bytes, bytes]]] = {}
"""Cache of `_around`: at most `FRAME_BYTES_MAX` entries, 3 MB."""


def _around(length: int) -> tuple[bytes, bytes]:
    """Return the bytes around the stream ID in the DATA frame of a `length`-byte response."""
    head = (length + HEAD_BYTES).to_bytes(3, "big") + bytes((DATA, 0))
    framing = _AROUND[length] = (_START[_TABLE_FULL] + head, length.to_bytes(HEAD_BYTES, "big"))
    return framing


def send_ok(stream: Stream, response: bytes) -> bool:
    """Send a complete successful response as one chunk, if possible. Hot path.

    Returns:
        False if nothing was sent: the client's dynamic table lacks our entries, or the response
            does not fit in the windows or in one frame.
    """
    connection = stream.connection
    length = len(response)
    size = length + HEAD_BYTES
    if (
        connection.table_entries != _TABLE_FULL
        or size > connection.window
        or size > stream.window
        or size > FRAME_BYTES_MAX
        or not connection.table_allowed
    ):
        return False
    connection.window -= size
    connection.sent_since_ping = True  # the next ping does not count against the client
    middle, prefix = _AROUND.get(length) or _around(length)
    id_ = stream.id.to_bytes(4, "big")
    chunks = (_FIRST_FRAME, id_, middle, id_, prefix, response, _LAST_FRAME, id_, _SHORTEST_OK)
    connection.emit_whole(stream, b"".join(chunks))
    return True


def _status_fields(status: int, message: str) -> bytes:
    return literal(b"grpc-status", b"%d" % status) + literal(
        b"grpc-message", percent_encode(message)
    )


_status_fields_cached = lru_cache(maxsize=256)(_status_fields)


def status_block(error: WireError) -> bytes:
    """Return the trailers of a failed call."""
    status, message = status_of(error), error.message
    if len(message) > CACHED_MESSAGE_BYTES_MAX:
        return _status_fields(status, message)
    return _status_fields_cached(status, message)


def trailers_only_block(error: WireError) -> bytes:
    """Return the Trailers-Only block of a call that failed before it sent anything."""
    return _STATUS_200 + literal(*_CONTENT_TYPE) + status_block(error)


def percent_encode(text: str) -> bytes:
    """Encode a `grpc-message`: UTF-8, with `%` and all but printable ASCII as `%XX`."""
    return b"".join(
        b"%c" % byte if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte
        for byte in text.encode()
    )
