"""HTTP/2 frame constants and layout, and per-connection limits.

Source: RFC 9113, sections 4, 6 and 7.
"""

from struct import Struct

from kvorum.base.static import Final
from kvorum.http2.errors import ErrorCode, Http2Error

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
PRIORITY_FLAG: Final = 0x20

FRAME_HEAD_BYTES: Final = 9
FRAME_BYTES_MAX: Final = 16_384
"""Our SETTINGS_MAX_FRAME_SIZE (the default), and the largest payload that we send."""
WINDOW_DEFAULT: Final = 65_535
WINDOW_MAX: Final = 2**31 - 1
CONNECTION_WINDOW: Final = 16 * 1024 * 1024
"""Receive window of the connection. Data is consumed on arrival."""
HEADER_BLOCK_BYTES_MAX: Final = 64 * 1024

FRAME_HEAD: Final = Struct(">HBBBI")
"""The length (its high 16 bits, its low 8), the type, the flags and the stream ID."""
U32: Final = Struct(">I")
SETTING: Final = Struct(">HI")

SETTING_TABLE_SIZE, SETTING_PUSH, SETTING_MAX_STREAMS, SETTING_WINDOW = 1, 2, 3, 4
SETTING_FRAME_SIZE, SETTING_HEADER_LIST = 5, 6


class Limits:
    """Limits of one connection. Not a dataclass, whose import would slow etcdctl down."""

    def __init__(
        self,
        *,
        concurrent_streams: int = 100_000,
        stream_window: int = 4 * 1024 * 1024,
        stream_buffer_bytes: int = 4 * 1024 * 1024,
        unsent_bytes: int = 256 * 1024 * 1024,
        held_bytes: int = 256 * 1024 * 1024,
        output_bytes: int = 1024 * 1024,
    ) -> None:
        self.concurrent_streams: Final = concurrent_streams
        """Further streams get REFUSED_STREAM, which the client may retry."""
        self.stream_window: Final = stream_window
        """Receive window of a stream; at least one message."""
        self.stream_buffer_bytes: Final = stream_buffer_bytes
        """Unsent data of one stream above which its sender is paused."""
        self.unsent_bytes: Final = unsent_bytes
        """Unsent data of all streams above which new requests wait."""
        self.held_bytes: Final = held_bytes
        """Buffered partial requests of all streams. A call that exceeds it fails."""
        self.output_bytes: Final = output_bytes
        """Data queued for the socket, however large the client's windows are."""


def frame(kind: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    size = len(payload)
    return FRAME_HEAD.pack(size >> 8, size & 0xFF, kind, flags, stream_id) + payload


def header_frames(stream_id: int, block: bytes, *, end: bool) -> bytes:
    """Encode a header block as a HEADERS frame and any CONTINUATION frames."""
    flags = END_STREAM if end else 0
    if len(block) <= FRAME_BYTES_MAX:
        return frame(HEADERS, flags | END_HEADERS, stream_id, block)
    chunks = [block[at : at + FRAME_BYTES_MAX] for at in range(0, len(block), FRAME_BYTES_MAX)]
    return b"".join(
        (
            frame(HEADERS, flags, stream_id, chunks[0]),
            *(frame(CONTINUATION, 0, stream_id, chunk) for chunk in chunks[1:-1]),
            frame(CONTINUATION, END_HEADERS, stream_id, chunks[-1]),
        )
    )


def unpadded(payload: bytes) -> bytes:
    """Strip the padding from a padded frame's payload (6.1)."""
    if not payload or payload[0] >= len(payload):
        raise Http2Error(ErrorCode.PROTOCOL_ERROR, "padding longer than the frame")
    return payload[1 : len(payload) - payload[0]]
