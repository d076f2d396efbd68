"""Alias of `kvorum.client.calls.endpoint`, kept for compatibility."""

from kvorum.client.calls.endpoint import Endpoint, TlsUse, parse_endpoint

__all__ = ["Endpoint", "TlsUse", "parse_endpoint"]
