"""Translates common connection errors into messages that name the flag to fix."""

from typing import Final

from kvorum.client import (
    ConnectDeadlineError,
    ConnectionFailedError,
    DeadlineExceededError,
    describe,
)
from kvorum.client.calls.dial import HANDSHAKE_FAILED
from kvorum.client.calls.status import CLOSED
from kvorum.errors import (
    PermissionDeniedError,
    UnavailableError,
    UserEmptyError,
    UserNotFoundError,
    WireError,
)

_WANTS_CERTIFICATE: Final = (
    "it requires a valid client certificate from its CA: pass --cert and --key"
)
_REASONS: Final = (
    ("connect: connection refused", "connection refused"),
    ("no such host", "no such host"),
    ("not look like a TLS handshake", "it does not use TLS: write http:// instead of https://"),
    ("x509: certificate has expired", "its certificate has expired: renew it"),
    (
        "x509: certificate relies on legacy Common Name",
        "its certificate has the host name only as its CN: reissue it with a subjectAltName",
    ),
    (
        "x509: certificate is valid for",
        "its certificate is not valid for this host name or address",
    ),
    (
        "x509: certificate signed by unknown authority",
        "its certificate is not trusted: pass its CA certificate with --cacert",
    ),
    ("remote error: tls: certificate required", _WANTS_CERTIFICATE),
    ("remote error: tls: bad certificate", _WANTS_CERTIFICATE),
    ("remote error: tls: unknown certificate", _WANTS_CERTIFICATE),
    ("remote error: tls: revoked certificate", _WANTS_CERTIFICATE),
    (
        "remote error: tls: expired certificate",
        "the client certificate has expired, or is not valid yet: "
        "renew it, and pass --cert and --key",
    ),
)


def is_denied(error: WireError) -> bool:
    """Return whether the user lacks a permission. Before 3.6, some RPCs use another code."""
    return error.message.replace("auth:", "etcdserver:") == PermissionDeniedError.text


def is_auth_error(error: WireError) -> bool:
    """Return whether the member has rejected the caller, and not the request."""
    return is_denied(error) or isinstance(error, UserEmptyError | UserNotFoundError)


def is_outage(error: WireError) -> bool:
    """Return whether the cluster is down or has no quorum, as opposed to rejecting this client."""
    if isinstance(error, ConnectDeadlineError):
        message = error.connection_error.message
        is_closed = message in {CLOSED, f"{HANDSHAKE_FAILED}EOF"}
        return not (is_closed or "tls:" in message or "x509:" in message)
    return isinstance(error, UnavailableError) or DeadlineExceededError.text in describe(error)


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
    if failure.message == f"{HANDSHAKE_FAILED}EOF":
        return "it closed the connection in the TLS handshake: if it has no TLS, write http://"
    if failure.message == CLOSED:
        if failure.endpoint.startswith("https://"):
            return _WANTS_CERTIFICATE
        return "it closed the connection: if it uses TLS, write https:// before its address"
    return failure.message
