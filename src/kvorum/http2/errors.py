"""HTTP/2 error codes and the connection error.

Source: RFC 9113, section 7.
"""

from enum import IntEnum

from kvorum.errors import KvorumError


class ErrorCode(IntEnum):
    """Error code of a RST_STREAM or GOAWAY frame."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12
    HTTP_1_1_REQUIRED = 13


class Http2Error(KvorumError):
    """A connection error: the peer violated the protocol, gets a GOAWAY and is disconnected."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code
