"""Translates gRPC and OpenSSL connection errors into messages that name the flag to fix.

Common errors are replaced; any other is passed on unchanged.

Source: grpcio 1.66 to 1.85 for the matched texts.
"""

from __future__ import annotations

from typing import Final

from kvorum.client import ConnectDeadlineError, ConnectionFailedError, describe
from kvorum.errors import WireError

_WANTS_CERTIFICATE: Final = (
    "it requires a valid client certificate from its CA: pass --cert and --key"
)
_REASONS: Final = (
    ("Connection refused", "connection refused"),
    ("errors resolving", "no such host"),
    ("DNS resolution failed", "no such host"),
    ("WRONG_VERSION_NUMBER", "it does not use TLS: write http:// instead of https://"),
    ("certificate has expired", "its certificate has expired: renew it"),
    (
        "Hostname Verification Check failed",
        "its certificate is not valid for this host name or address",
    ),
    (
        "CERTIFICATE_VERIFY_FAILED",
        "its certificate is not trusted: pass its CA certificate with --cacert",
    ),
    # With TLS 1.3 the member rejects the client after the client's side of the handshake.
    ("Unwrap failed", _WANTS_CERTIFICATE),
    ("CERTIFICATE_REQUIRED", _WANTS_CERTIFICATE),
    ("ALERT_BAD_CERTIFICATE", _WANTS_CERTIFICATE),
)
_CONNECTION_CLOSED: Final = ("Socket closed", "Connection reset by peer")


def reason_of(error: WireError) -> str:
    """Return why a request failed, preferring the connection error to the deadline."""
    if isinstance(error, ConnectDeadlineError):
        return explain(error.connection_error)
    return describe(error)


def explain(failure: ConnectionFailedError) -> str:
    """Return a readable reason for a connection failure."""
    for mark, reason in _REASONS:
        if mark in failure.message:
            return reason
    if any(mark in failure.message for mark in _CONNECTION_CLOSED):
        if failure.endpoint.startswith("https://"):
            return _WANTS_CERTIFICATE
        return "it closed the connection: if it uses TLS, write https:// before its address"
    return failure.message
