"""The fast path of `etcdctl get`: a minimal gRPC client, for calls in shell loops.

Importing asyncio and the message classes takes over 100 ms; the request takes 2 ms. This module
writes the HTTP/2 frames of one call itself, and imports nothing from `rpc` or `proto`. It handles
only success. On any failure it returns None, and the caller repeats the request with the client
library, which has failover, retries and error texts. It is therefore safe only for reads.

Source: RFC 9113 (HTTP/2), RFC 7541 (HPACK), gRPC over HTTP/2.
"""

from __future__ import annotations

import os
import re
import socket
from time import monotonic

from kvorum.cli.shared.settings import Settings

TYPE_CHECKING = False  # see kvorum.cli.shared
if TYPE_CHECKING:
    from typing import Any

CONNECT_S = 0.5
"""Timeout for connecting and for the server's first frame."""
SILENCE_S = 2.0
"""Timeout for later frames if there is another endpoint. Equals the client's `read_attempt_s`."""
REQUEST_BYTES_MAX = 16_384
"""One frame."""
RESPONSE_BYTES_MAX = 2**31 - 1

_ADDRESS = r"(?:http://)?(([0-9A-Za-z.-]{1,100}):([0-9]{1,5}))"
_DATA, _HEADERS, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 4, 6, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_WINDOW_MAX = 2**31 - 1
_STATUS_OK = (b"\x0bgrpc-status\x010", b"\x88\x9a\xca\xc8\xb2\x12\x34\xda\x8f\x010")
"""`grpc-status: 0` in a header block, literal and Huffman-coded.

It cannot occur in an error message, where gRPC escapes control characters.
"""


def try_call(settings: Settings, path: bytes, request: bytes) -> bytes | None:
    """Send an encoded request. Return the encoded response, or None to fall back."""
    endpoints = settings.endpoints or ("",)
    address = re.fullmatch(_ADDRESS, endpoints[os.urandom(1)[0] % len(endpoints)])
    if (
        address is None
        or _has_proxy()
        or not _is_plain(settings)
        or len(request) > REQUEST_BYTES_MAX - 5
    ):
        return None
    # A str host would import the IDNA codec.
    target: Any = address[2].encode(), int(address[3])
    timeout_s = settings.command_timeout_s
    until_s = monotonic() + timeout_s
    silence_s = SILENCE_S if len(settings.endpoints) > 1 else timeout_s
    try:
        with socket.create_connection(target, CONNECT_S) as connection:
            connection.sendall(_call(address[1].encode(), path, request, timeout_s))
            return _read_response(connection, until_s, silence_s)
    except (OSError, OverflowError):  # OverflowError: invalid port
        return None


def _has_proxy() -> bool:
    return bool(os.environ.get("HTTPS_PROXY") or os.environ.get("https_proxy"))


def _is_plain(settings: Settings) -> bool:
    """Return whether the settings need nothing that only the client library supports."""
    return settings.insecure_transport and not (
        settings.cacert
        or settings.cert
        or settings.key
        or settings.user
        or settings.auth_jwt_token
        or settings.discovery_srv
        or settings.max_request_bytes
        or settings.max_recv_bytes
        or settings.debug
        or settings.command_timeout_s <= 0
    )


def _call(authority: bytes, path: bytes, request: bytes, timeout_s: float) -> bytes:
    """Encode the whole call: preface, settings, headers and message."""
    timeout = b"%dm" % min(max(timeout_s * 1000, 1), 99_999_999)
    headers = b"".join(
        (
            b"\x83\x86",  # :method POST, :scheme http
            b"\x04" + _text(path),
            b"\x01" + _text(authority),
            b"\x0f\x10" + _text(b"application/grpc"),  # content-type
            b"\x00" + _text(b"te") + _text(b"trailers"),
            b"\x00" + _text(b"grpc-timeout") + _text(timeout),
        )
    )
    return b"".join(
        (
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            _frame(_SETTINGS, 0, 0, b"\x00\x04" + _WINDOW_MAX.to_bytes(4, "big")),
            _frame(_WINDOW_UPDATE, 0, 0, (_WINDOW_MAX - 65_535).to_bytes(4, "big")),
            _frame(_HEADERS, _END_HEADERS, 1, headers),
            _frame(_DATA, _END_STREAM, 1, b"\x00" + len(request).to_bytes(4, "big") + request),
        )
    )


def _read_response(connection: socket.socket, until_s: float, silence_s: float) -> bytes | None:
    """Read frames until the call ends."""
    incoming = connection.makefile("rb")
    parts: list[bytes] = []
    size_bytes, frame_timeout_s = 0, CONNECT_S
    while (left_s := until_s - monotonic()) > 0:
        connection.settimeout(min(frame_timeout_s, left_s))
        head = incoming.read(9)
        payload = incoming.read(int.from_bytes(head[:3], "big"))
        if len(head) < 9 or len(payload) < int.from_bytes(head[:3], "big"):
            return None
        frame_timeout_s = silence_s
        kind, flags = head[3], head[4]
        if kind == _DATA and flags == 0:
            parts.append(payload)
            size_bytes += len(payload)
            if size_bytes > RESPONSE_BYTES_MAX:
                return None
        elif kind == _HEADERS and flags == _END_HEADERS | _END_STREAM:
            return (
                _message(b"".join(parts)) if any(good in payload for good in _STATUS_OK) else None
            )
        elif kind in {_SETTINGS, _PING}:
            if flags != _ACK:
                connection.sendall(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
        elif kind != _WINDOW_UPDATE and (kind != _HEADERS or flags != _END_HEADERS):
            return None  # a reset, a GOAWAY or an unexpected frame
    return None


def _message(data: bytes) -> bytes | None:
    """Return the payload if `data` is exactly one uncompressed gRPC message."""
    is_whole = len(data) >= 5 and data[0] == 0 and int.from_bytes(data[1:5], "big") == len(data) - 5
    return data[5:] if is_whole else None


def _frame(kind: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    size = len(payload).to_bytes(3, "big")
    return size + bytes((kind, flags)) + stream_id.to_bytes(4, "big") + payload


def _text(value: bytes) -> bytes:
    """Encode an HPACK string of less than 127 bytes."""
    return bytes((len(value),)) + value
