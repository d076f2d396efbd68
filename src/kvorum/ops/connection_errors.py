"""Why no connection to a member could be made, and which flag helps.

gRPC tells it in words of its own and of OpenSSL's. Those that users meet are replaced here; any
other is passed on as it is.

Source: grpcio 1.66 to 1.85 for the texts that are looked for.
"""

from __future__ import annotations

from typing import Final

from kvorum.client import ConnectDeadlineError, ConnectionFailedError, describe
from kvorum.errors import WireError

_WANTS_CERTIFICATE: Final = (
    "it accepts valid certificates of its own CA only: give one with --cert and --key"
)
_REASONS: Final = (
    ("Connection refused", "connection refused"),
    ("errors resolving", "there is no such host"),
    ("DNS resolution failed", "there is no such host"),
    ("WRONG_VERSION_NUMBER", "it does not speak TLS there: write http:// instead of https://"),
    ("certificate has expired", "its certificate has expired: renew it"),
    ("Hostname Verification Check failed", "its certificate is for other names and addresses"),
    (
        "CERTIFICATE_VERIFY_FAILED",
        "its certificate is not trusted: name the file of its CA with --cacert",
    ),
    # With TLS 1.3 the member refuses us after our side of the handshake is over.
    ("Unwrap failed", _WANTS_CERTIFICATE),
    ("CERTIFICATE_REQUIRED", _WANTS_CERTIFICATE),
    ("ALERT_BAD_CERTIFICATE", _WANTS_CERTIFICATE),
)
_BROKEN_OFF: Final = ("Socket closed", "Connection reset by peer")


def reason_of(error: WireError) -> str:
    """Why a member did not answer: what keeps a connection from it says more than the deadline."""
    if isinstance(error, ConnectDeadlineError):
        return explain(error.connection_error)
    return describe(error)


def explain(failure: ConnectionFailedError) -> str:
    """The reason in plain words."""
    for mark, reason in _REASONS:
        if mark in failure.message:
            return reason
    if any(mark in failure.message for mark in _BROKEN_OFF):
        if failure.endpoint.startswith("https://"):
            return _WANTS_CERTIFICATE
        return "it closes the connection: if it speaks TLS, write https:// before its address"
    return failure.message
