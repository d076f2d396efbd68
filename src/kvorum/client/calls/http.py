"""Plain HTTP to a member's client port: for metrics and other things that gRPC does not tell."""

from __future__ import annotations

from http.client import HTTPConnection, HTTPSConnection

from kvorum.client.calls.endpoint import TlsUse, parse_endpoint
from kvorum.client.calls.tls import TlsOptions, load_context


def plain_connection(
    endpoint: str, tls: TlsOptions | None, *, verify: bool, timeout_s: float
) -> HTTPConnection:
    """A connection that speaks TLS where the calls of a client with `tls` would.

    Args:
        endpoint: as users write it; not a Unix socket.
        tls: None: only an endpoint that asks for TLS gets it.
        verify: whether the member's certificate must be trusted.
        timeout_s: for connecting, and for each read and write.
    """
    parsed = parse_endpoint(endpoint)
    if parsed.tls is TlsUse.ALWAYS or (parsed.tls is TlsUse.IF_CONFIGURED and tls is not None):
        context = load_context(tls or TlsOptions(), verify=verify)
        return HTTPSConnection(parsed.address, timeout=timeout_s, context=context)
    return HTTPConnection(parsed.address, timeout=timeout_s)
