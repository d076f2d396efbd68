"""What a gRPC request's headers say.

Source: gRPC over HTTP/2, "Requests".
"""

from __future__ import annotations

from typing import Final

from kvorum.errors import Code, DeadlineError, StatusError, WireError, status_of
from kvorum.rpc.grpc.frames import check_encoding
from kvorum.rpc.http2.headers import DecodedHeaders, Headers

_UNITS_S: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
TIMEOUT_S_MIN: Final = 1e-6
"""A shorter deadline has passed before the call can begin."""
CLIENT_API_VERSION: Final = b"client-api-version"


class Metadata:
    """Headers of a request, looked at only when somebody asks."""

    __slots__ = ("headers",)

    def __init__(self, headers: Headers) -> None:
        self.headers = headers

    def raw(self, name: bytes) -> bytes:
        """First value of the header `name` (lower case); empty: it is not there."""
        for key, value in self.headers:
            if key == name:
                return value
        return b""


class CallHead:
    """What a unary call and its routing look at in the headers.

    Read once for equal header blocks (`head_of`), which most calls of a connection have.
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
        """Status and text that the call ends with: it cannot be read as the headers want it."""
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
        """There is more to look at than the time that the call may take."""


def head_of(headers: DecodedHeaders) -> CallHead:
    """What `headers` say; they keep it."""
    head: CallHead | None = headers.reading
    if head is None:
        head = headers.reading = CallHead(headers)
    return head


def parse_timeout_s(value: bytes) -> float:
    """Seconds in a `grpc-timeout` header (`"5S"`, `"4999999u"`).

    Raises:
        StatusError: it is not one; grpc-go answers INTERNAL.
    """
    unit = _UNITS_S.get(value[-1:])
    digits = value[:-1]
    if unit is None or not digits.isdigit() or len(digits) > 8:
        text = value.decode("latin-1")
        raise StatusError(Code.INTERNAL, f'malformed grpc-timeout: "{text}"')
    return int(digits) * unit
