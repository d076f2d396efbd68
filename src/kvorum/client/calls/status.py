"""The headers of gRPC requests, the status of responses, and why a connection ended.

Source: gRPC over HTTP/2; gRPC's "HTTP to gRPC Status Code Mapping"; texts: grpc-go.
"""

import os
from functools import lru_cache
from math import ceil
lazy from typing import Final
lazy from urllib.parse import unquote_to_bytes

from kvorum.client.errors import ConnectionLostError, DeadlineExceededError
from kvorum.errors import Code, StatusError, WireError, from_wire
from kvorum.http2.headers import DecodedHeaders
from kvorum.http2.hpack import literal
lazy from kvorum.client.calls.classify import mark_transient
lazy from kvorum.client.calls.token import Metadata

CLOSED: Final = "connection closed"
PING_TIMED_OUT: Final = "keepalive ping failed to receive ACK within timeout"
_ALERTS: Final = {
    "unknown ca": "unknown certificate authority",
    "certificate expired": "expired certificate",
    "certificate revoked": "revoked certificate",
    "certificate unknown": "unknown certificate",
}
"""OpenSSL's names of alerts, where Go's differ."""
_TIMEOUT_MAX: Final = 99_999_999
_HTTP_CODES: Final = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    **dict.fromkeys((b"429", b"502", b"503", b"504"), Code.UNAVAILABLE),
}
_CODES: Final = {b"%d" % code: code for code in Code}


@lru_cache(maxsize=256)
def _fixed_headers(authority: str, is_secure: bool, path: str) -> bytes:
    return b"".join(
        (
            b"\x83\x87" if is_secure else b"\x83\x86",  # :method POST and :scheme, by static index
            literal(b":path", path.encode()),
            literal(b":authority", authority.encode()),
            literal(b"content-type", b"application/grpc"),
            literal(b"te", b"trailers"),
            literal(b"user-agent", b"kvorum"),
        )
    )


@lru_cache(maxsize=256)
def _timeout_header(timeout_ms: int) -> bytes:
    return literal(b"grpc-timeout", b"%dm" % max(1, timeout_ms))


def request_headers(
    authority: str, is_secure: bool, path: str, metadata: Metadata, timeout_s: float | None
) -> bytes:
    """Encode the header block of a call."""
    block = _fixed_headers(authority, is_secure, path)
    for name, value in metadata:
        block += literal(name.encode(), value.encode(errors="surrogateescape"))
    # Rounded up, so that our own deadline passes first. Beyond 27 hours only ours applies.
    if timeout_s is not None and timeout_s * 1000 <= _TIMEOUT_MAX:
        block += _timeout_header(ceil(timeout_s * 1000))
    return block


class Head:
    """The meaning of a response's headers or trailers.

    Attributes:
        is_grpc: As the first block of a response, it announces gRPC messages.
        code: The status, if the block ends the call.
        text: The status message.
    """

    def __init__(self, is_grpc: bool, code: Code, text: str) -> None:
        self.is_grpc, self.code, self.text = is_grpc, code, text


def read_head(headers: DecodedHeaders) -> Head:
    """Interpret a header block. The result is cached with the block."""
    head: Head | None = headers.parsed
    if head is None:
        head = headers.parsed = _parse(dict(headers))
    return head


def _parse(fields: dict[bytes, bytes]) -> Head:
    http_status, kind = fields.get(b":status", b"200"), fields.get(b"content-type", b"")
    is_grpc = http_status == b"200" and kind.startswith(b"application/grpc")
    if b"grpc-status" in fields:
        message = fields.get(b"grpc-message", b"")
        if b"%" in message:
            message = unquote_to_bytes(message)
        text = message.decode(errors="replace")
        return Head(is_grpc, _CODES.get(fields[b"grpc-status"], Code.UNKNOWN), text)
    if http_status != b"200":
        text = f"unexpected HTTP status code received from server: {repr(http_status)[2:-1]}"
        return Head(is_grpc=False, code=_HTTP_CODES.get(http_status, Code.UNKNOWN), text=text)
    if b":status" in fields and not is_grpc:
        return Head(False, Code.UNKNOWN, f'unexpected content-type "{repr(kind)[2:-1]}"')
    return Head(is_grpc, Code.UNAVAILABLE, "server closed the stream without sending a status")


def wire_error(code: Code, text: str, endpoint: str) -> WireError:
    """Return the error for a status from `endpoint`."""
    if code is Code.DEADLINE_EXCEEDED:
        return DeadlineExceededError(endpoint)  # whichever side noticed first
    error = from_wire(code, text)
    if not isinstance(error, StatusError):
        return error
    if code is Code.UNAVAILABLE:
        return ConnectionLostError(text, endpoint)  # from a proxy, or a member that is stopping
    return mark_transient(error)


def describe_loss(error: Exception | None) -> str:
    """Return why a connection ended."""
    if reason := getattr(error, "reason", None):  # an `ssl.SSLError`
        _, is_alert, alert = reason.lower().replace("_", " ").partition(" alert ")
        if is_alert:
            return f"remote error: tls: {_ALERTS.get(alert, alert)}"
        if reason in {"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"}:
            return "tls: first record does not look like a TLS handshake"
        return f"tls: {reason.lower().replace('_', ' ')}"
    return CLOSED if error is None or isinstance(error, ConnectionError) else go_text(error)


def go_text(error: Exception) -> str:
    """Return a system error's text as Go prints it."""
    number = getattr(error, "errno", None)
    text = os.strerror(number) if number else str(error)
    return text[:1].lower() + text[1:]
