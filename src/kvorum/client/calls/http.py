"""HTTP/1.1 connections to a member's client port, for `/metrics` and other non-gRPC paths."""

from __future__ import annotations

from http.client import HTTPConnection, HTTPSConnection

from kvorum.client.calls.endpoint import TlsUse, parse_endpoint
from kvorum.client.calls.tls import TlsOptions, load_context


def http_connection(
    endpoint: str, tls: TlsOptions | None, *, verify: bool, timeout_s: float
) -> HTTPConnection:
    """Return an HTTP connection that uses TLS whenever a gRPC client with `tls` would.

    Args:
        endpoint: As the user wrote it. Unix sockets are not supported.
        tls: If None, only `https` endpoints use TLS.
        verify: Whether to verify the server's certificate.
        timeout_s: Applies to connecting and to each read and write.
    """
    parsed = parse_endpoint(endpoint)
    if parsed.tls is TlsUse.ALWAYS or (parsed.tls is TlsUse.IF_CONFIGURED and tls is not None):
        context = load_context(tls or TlsOptions(), verify=verify)
        return HTTPSConnection(parsed.address, timeout=timeout_s, context=context)
    return HTTPConnection(parsed.address, timeout=timeout_s)
