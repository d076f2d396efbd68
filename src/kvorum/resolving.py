"""Name resolution and listening sockets, with the rules of Go's package net."""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import ip_address

from kvorum.cluster.urls import join_host_port


def resolve(host: str, port: int) -> str:
    """Resolve a host and port to `address:port`, preferring IPv4 as Go does.

    Raises:
        OSError: the name is unknown.
    """
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    best = min(found, key=lambda one: one[0] != socket.AF_INET)
    return join_host_port(str(best[4][0]), port)


def is_wildcard(host: str) -> bool:
    """Return whether `host` is `0.0.0.0` or `::`, in any spelling."""
    try:
        return ip_address(_unmapped(host)).is_unspecified
    except ValueError:
        return False


def listening_socket(host: str) -> tuple[socket.socket, str]:
    """Return an unbound TCP socket, and the address to bind it to for `host`.

    Either wildcard address is dual-stack, or IPv4 only on a machine without IPv6.

    Raises:
        OSError
    """
    if not is_wildcard(host):
        host = _unmapped(host)
        return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET), host
    if not socket.has_dualstack_ipv6():
        return socket.socket(socket.AF_INET), "0.0.0.0"
    listener = socket.socket(socket.AF_INET6)
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return listener, "::"


def _unmapped(host: str) -> str:
    with suppress(ValueError):
        return str(getattr(ip_address(host), "ipv4_mapped", None) or host)
    return host
