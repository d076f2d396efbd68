"""Parsing of gRPC request headers.

Source: gRPC over HTTP/2, "Requests".
"""

from typing import Final

from kvorum.errors import Code, DeadlineError, StatusError, WireError, status_of
from kvorum.http2.headers import DecodedHeaders, Headers
from kvorum.rpc.grpc.frames import check_encoding

_UNITS_S: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
TIMEOUT_S_MIN: Final = 1e-6
"""A shorter timeout expires before the call can start."""
CLIENT_API_VERSION: Final = b"client-api-version"


class Metadata:
    """Request headers, searched on demand."""

    __slots__ = ("headers",)

    def __init__(self, headers: Headers) -> None:
        self.headers = headers

    def raw(self, name: bytes) -> bytes:
        """Return the first value of the header `name` (lower case), or empty if absent."""
        for key, value in self.headers:
            if key == name:
                return value
        return b""


class CallHead:
    """The parsed headers that routing and unary calls need.

    Parsed once for identical header blocks (`head_of`), which most calls of a connection share.
    """

    __slots__ = (
        "fault",
        "is_grpc",
        "is_special",
        "path",
        "timeout_s",
        "version",
        "wants_leader",
    )

    def __init__(self, headers: Headers) -> None:
        fields = dict(headers)
        self.path = fields.get(b":path", b"")
        self.is_grpc = fields.get(b"content-type", b"").startswith(b"application/grpc")
        self.version = fields.get(CLIENT_API_VERSION, b"")
        self.wants_leader = b"hasleader" in fields and (
            Metadata(headers).raw(b"hasleader") == b"true"
        )
        self.timeout_s: float | None = None
        self.fault: tuple[int, str] | None = None
        """Status and message that the call fails with, for a bad timeout or encoding."""
        try:
            timeout = fields.get(b"grpc-timeout")
            if timeout is not None:
                self.timeout_s = parse_timeout_s(timeout)
                if self.timeout_s < TIMEOUT_S_MIN:
                    raise DeadlineError
            if b"grpc-encoding" in fields:
                check_encoding(fields[b"grpc-encoding"])
        except WireError as error:
            self.fault = (status_of(error), error.message)
        self.is_special = bool(self.version or self.wants_leader or self.fault)
        """The call needs `check_head`, not only its timeout."""


def head_of(headers: DecodedHeaders) -> CallHead:
    """Return the parsed headers, cached on `headers`."""
    head: CallHead | None = headers.parsed
    if head is None:
        head = headers.parsed = CallHead(headers)
    return head


def parse_timeout_s(value: bytes) -> float:
    """Parse a `grpc-timeout` header (`"5S"`, `"4999999u"`) into seconds.

    Raises:
        StatusError: it is malformed; INTERNAL, as in grpc-go.
    """
    unit = _UNITS_S.get(value[-1:])
    digits = value[:-1]
    if unit is None or not digits.isdigit() or len(digits) > 8:
        text = value.decode("latin-1")
        raise StatusError(Code.INTERNAL, f'malformed grpc-timeout: "{text}"')
    return int(digits) * unit
