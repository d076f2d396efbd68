"""Header blocks of gRPC responses.

A good response's blocks are of two or three bytes, by way of the client's header table: our
encoder puts two entries into it, once. What it holds is `Sender.response_state`.

Source: gRPC over HTTP/2, "Responses"; RFC 7541, sections 2.3.2 and 6.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from kvorum.errors import WireError, status_of
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, FRAME_BYTES_MAX, HEADERS
from kvorum.rpc.http2.hpack import indexed_literal, literal
from kvorum.rpc.http2.streams import Stream

_CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_STATUS_OK: Final = (b"grpc-status", b"0")
_STATUS_200: Final = b"\x88"

# The two header blocks of a good response, by what the client's table knows already: nothing, the
# content type, or both (then the status is in front of it). A block moves the state on, so blocks
# must be sent in the order in which they are made.
_START: Final = (
    _STATUS_200 + indexed_literal(*_CONTENT_TYPE),
    _STATUS_200 + b"\xbe",
    _STATUS_200 + b"\xbf",
)
_TABLE_FULL: Final = 2
"""The state in which both are known: from the second response on."""
_OK: Final = (literal(*_STATUS_OK), indexed_literal(*_STATUS_OK), b"\xbe")
_NO_TABLE_START: Final = _STATUS_200 + literal(*_CONTENT_TYPE)
_NO_TABLE_OK: Final = literal(*_STATUS_OK)
MESSAGE_REMEMBERED_BYTES_MAX: Final = 512


def start_block(stream: Stream) -> bytes:
    """The first header block of a good response. Send it before making another block."""
    connection = stream.connection
    if not connection.table_allowed:
        return _NO_TABLE_START
    state = connection.response_state
    if state == 0:
        connection.response_state = 1
    return _START[state]


def ok_block(stream: Stream) -> bytes:
    """The last header block of a good response. Send it before making another block."""
    connection = stream.connection
    if not connection.table_allowed:
        return _NO_TABLE_OK
    if stream.pending is not None:
        return _NO_TABLE_OK  # it will be sent later, when the table may be another
    state = connection.response_state
    if state == 1:
        connection.response_state = 2
    return _OK[state]


_FIRST_FRAME: Final = bytes((0, 0, 2, HEADERS, END_HEADERS))
_LAST_FRAME: Final = bytes((0, 0, 1, HEADERS, END_HEADERS | END_STREAM))
"""Heads of the frames around a whole response, without the stream's id."""
_SHORTEST_OK: Final = _OK[_TABLE_FULL]
_AROUND: Final[dict[int, tuple[bytes, bytes]]] = {}
"""What `_around` has made. At most `FRAME_BYTES_MAX` of them: 3 MB."""


def _around(length: int) -> tuple[bytes, bytes]:
    """What stands before and behind the id in the data frame of a response of `length` bytes."""
    head = (length + HEAD_BYTES).to_bytes(3, "big") + bytes((DATA, 0))
    made = _AROUND[length] = (_START[_TABLE_FULL] + head, length.to_bytes(HEAD_BYTES, "big"))
    return made


def send_ok(stream: Stream, response: bytes) -> bool:
    """Send a whole good response in one piece, where that is possible. Hot.

    Returns:
        False: nothing was sent. The client's header table does not hold what the blocks name, or
        its windows have no room.
    """
    connection = stream.connection
    length = len(response)
    size = length + HEAD_BYTES
    if (
        connection.response_state != _TABLE_FULL
        or size > connection.window
        or size > stream.window
        or size > FRAME_BYTES_MAX
        or not connection.table_allowed
    ):
        return False
    connection.window -= size
    connection.sent_since_ping = True
    # The stream's id stands between four pieces: to pack or format them takes twice as long.
    middle, prefix = _AROUND.get(length) or _around(length)
    pieces = (_FIRST_FRAME, middle, prefix + response + _LAST_FRAME, _SHORTEST_OK)
    connection.emit_whole(stream, stream.id.to_bytes(4, "big").join(pieces))
    return True


def _status_fields(status: int, message: str) -> bytes:
    return literal(b"grpc-status", b"%d" % status) + literal(
        b"grpc-message", percent_encode(message)
    )


_status_fields_remembered = lru_cache(maxsize=256)(_status_fields)


def status_block(error: WireError) -> bytes:
    """The last header block of a call that failed."""
    status, message = status_of(error), error.message
    if len(message) > MESSAGE_REMEMBERED_BYTES_MAX:
        return _status_fields(status, message)
    return _status_fields_remembered(status, message)


def refusal_block(error: WireError) -> bytes:
    """The only header block of a call that failed before it sent anything."""
    return _STATUS_200 + literal(*_CONTENT_TYPE) + status_block(error)


def percent_encode(text: str) -> bytes:
    """`text` as a `grpc-message`: printable ASCII but `%` stays, all else is `%XX` of UTF-8."""
    return b"".join(
        b"%c" % byte if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte
        for byte in text.encode()
    )
