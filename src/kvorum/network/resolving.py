"""The resolver, and listening sockets, with the rules of Go's package net.

Each lookup has a thread of its own, which concurrent lookups of the same name share. Nothing is
cached. The C library finds the addresses of a name. It returns only one name of an address, and may
stop at the first matching line of the hosts file, so those two are looked up here.

Source: Go net (hosts.go, dnsclient.go, dnsclient_unix.go).
"""

import re
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from io import StringIO
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

lazy from dns.exception import DNSException
lazy from dns.nameserver import Do53Nameserver, Nameserver
lazy from dns.query import udp_with_fallback
lazy from dns.resolver import Resolver

from kvorum.runtime.threads import start_call

HOSTS: Final = Path("/etc/hosts")
NSSWITCH_CONF: Final = Path("/etc/nsswitch.conf")
RESOLV_CONF: Final = Path("/etc/resolv.conf")
DNS_PORT: Final = 53
QUERY_TIMEOUT_S: Final = 5.0
"""The wait for one name server, unless resolv.conf sets it. dnspython's default is only 2 s."""
QUERY_ATTEMPTS: Final = 2

_LABEL: Final = r"(?!-)[\w-]{1,63}(?<!-)"
_HOST_NAME: Final = rf"(?=.*[^\d.]){_LABEL}(\.{_LABEL})*\.?"


def look_up_host(host: str) -> Future[list[str]]:
    """Start a lookup of the IP addresses of `host`. It fails with OSError if there are none."""
    if not _is_numeric(host):
        return start_call(_find_addresses, host)
    future: Future[list[str]] = Future()
    future.set_result(_ask_c_library(host))
    return future


def look_up_address(address: str) -> Future[list[str]]:
    """Start a lookup of all names of an IP address, without trailing dots. There may be none."""
    return start_call(_find_names, canonical_address(address))


def resolve(host: str, port: int) -> str:
    """Resolve a host and port to `address:port`, preferring IPv4 as Go does. Blocks.

    Raises:
        OSError: the name is unknown.
    """
    address = min(look_up_host(host).result(), key=lambda address: ":" in address)
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def socket_address(address: str, port: int) -> tuple[int, Any]:
    """Return the family of an IP address, and the argument for `connect` or `bind`."""
    # Only getaddrinfo turns the zone of `fe80::1%eth0` into a scope id.
    family, *_, target = _getaddrinfo(address, socket.AI_NUMERICHOST)[0]
    return family, (target[0], port, *target[2:])


def is_host_name(text: str) -> bool:
    """Return whether `text` is a valid host name that the C library cannot take for an address.

    For it, unlike for Go, `127.1`, `0x7f.1` and `2130706433` are addresses.
    """
    return bool(re.fullmatch(_HOST_NAME, text, re.ASCII)) and not _is_numeric(text)


def _is_numeric(host: str) -> bool:
    try:
        return bool(_getaddrinfo(host, socket.AI_NUMERICHOST))
    except OSError, UnicodeError:
        return False


def _getaddrinfo(host: str, flags: int = 0) -> list[Any]:
    name = host.encode() if host.isascii() else host  # a str loads the IDNA codec
    return socket.getaddrinfo(name or None, 0, 0, socket.SOCK_STREAM, 0, flags)  # any family


def _ask_c_library(host: str) -> list[str]:
    with suppress(OSError, UnicodeError):
        targets = [entry[4] for entry in _getaddrinfo(host)]  # in IPv6, each ends with its zone
        return [f"{ip}%{rest[-1]}" if rest and rest[-1] else ip for ip, _, *rest in targets]
    return []


def _find_addresses(host: str) -> list[str]:
    addresses = []
    if _read_sources()[0] == "files":
        wanted = host.lower().removesuffix(".")
        addresses = [
            canonical_address(address)
            for address, *names in _read_table(HOSTS, wanted)
            if any(name.lower().removesuffix(".") == wanted for name in names)
        ]
    if addresses := [*filter(None, addresses)] or _ask_c_library(host):
        return list(dict.fromkeys(addresses))
    raise OSError(f"lookup {host}: no such host")


def _find_names(address: str) -> list[str]:
    for source in _read_sources():
        if source == "files":
            lines = (line for line in _read_table(HOSTS) if canonical_address(line[0]) == address)
            names = [name for line in lines for name in line[1:]]
        else:
            names = _query_ptr_records(address)
        if names:
            return [name.removesuffix(".") for name in names if is_host_name(name)]
    return []


def _query_ptr_records(address: str) -> list[str]:
    # Few members ever need dnspython. If this thread cannot load it, the next lookup tries again.
    with suppress(ImportError, OSError), suppress(DNSException):
        return [str(record.target) for record in dns_resolver().resolve_address(address)]
    return []


def dns_resolver(server: tuple[str, int] | None = None) -> Resolver:
    """Return a resolver for PTR and SRV records, which asks `server` or the system's name servers.

    Raises:
        dns.exception.DNSException: The system's configuration is invalid.
    """
    resolver = Resolver(configure=sys.platform == "win32" and server is None)
    resolver.timeout = QUERY_TIMEOUT_S
    if server is None and not resolver.nameservers:
        # Go skips invalid name servers, and without any asks this machine. dnspython would raise.
        lines = [
            " ".join(line)
            for line in _read_table(RESOLV_CONF)
            if line[0] != "nameserver" or canonical_address(line[1])
        ]
        if not any(line.startswith("nameserver") for line in lines):
            lines.append("nameserver 127.0.0.1")
        resolver.read_resolv_conf(StringIO("\n".join(lines)))
    servers = [server] if server else [(str(address), DNS_PORT) for address in resolver.nameservers]
    resolver.nameservers = [_name_server(*server) for server in servers]
    resolver.timeout = max(1, resolver.timeout)
    resolver.lifetime = resolver.timeout * QUERY_ATTEMPTS * len(servers)
    return resolver


def _name_server(address: str, port: int) -> Nameserver:
    """Return a name server that fails at once if it is not running, so that the next is asked."""

    class Connected(Do53Nameserver):
        def query(self, request: Any, timeout: float, *_: Any, **__: Any) -> Any:
            family, target = socket_address(address, port)
            with socket.socket(family, socket.SOCK_DGRAM) as sock:
                sock.setblocking(False)
                sock.connect(target)  # only a connected socket gets the ICMP error
                return udp_with_fallback(
                    request, address, timeout, port, udp_sock=sock, ignore_errors=True
                )[0]

    # dnspython calls `sendto`, which macOS rejects on a connected socket.
    return (Connected if sys.platform == "linux" else Do53Nameserver)(address, port)


def _read_sources() -> list[str]:
    """Return `files` and `dns` in the order of nsswitch.conf."""
    for database, *services in _read_table(NSSWITCH_CONF):
        if database == "hosts:":
            # Without `dns`, another service such as systemd's `resolve` stands for it.
            known = [name for name in services if name in {"files", "dns"} or "dns" not in services]
            return list(dict.fromkeys("files" if name == "files" else "dns" for name in known))
    return ["files", "dns"]


def _read_table(path: Path, part: str = "") -> Iterator[list[str]]:
    """Yield the fields of the lines that contain `part` and have at least two."""
    with suppress(OSError):
        for line in path.read_text("ascii", "replace").splitlines():
            if part in line.lower() and len(fields := line.partition("#")[0].split()) > 1:
                yield fields


def is_wildcard(host: str) -> bool:
    """Return whether `host` is `0.0.0.0` or `::`, in any spelling."""
    return canonical_address(host) in {"0.0.0.0", "::"}


def listening_socket(host: str) -> tuple[socket.socket, str]:
    """Return an unbound TCP socket, and the address to bind it to for `host`.

    Either wildcard address is dual-stack, or IPv4 only on a machine without IPv6.

    Raises:
        OSError
    """
    if not is_wildcard(host):
        host = canonical_address(host) or host
        return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET), host
    if not socket.has_dualstack_ipv6():
        return socket.socket(socket.AF_INET), "0.0.0.0"
    listener = socket.socket(socket.AF_INET6)
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return listener, "::"


def canonical_address(text: str) -> str:
    """Return the canonical form of an IP address, or "" if `text` is not one."""
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    return str(getattr(address, "ipv4_mapped", None) or address)
