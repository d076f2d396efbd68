"""Endpoints: how a user writes the address of a member, and what is dialled for it.

    127.0.0.1:2379            TLS if the client has TLS settings, else none
    http://127.0.0.1:2379     never TLS
    https://127.0.0.1:2379    always TLS
    :2379                     this machine
    unix:///run/etcd.sock     a Unix socket; `unixs://` with TLS

An address that can never be dialled is no error when it is read: other endpoints may be well, so it
is one endpoint that always fails, with the reason in `problem`.

Source: etcd client/v3/internal/endpoint, Interpret; Go net.SplitHostPort and net.Dial.
"""

from __future__ import annotations

import re
import socket
import string
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv6Address
from time import monotonic
from urllib.parse import quote

from kvorum.errors import ConfigError
from kvorum.golang.text import read_digits
from kvorum.option import listed


class TlsUse(Enum):
    """Whether an endpoint is spoken to with TLS."""

    NEVER = "never"
    IF_CONFIGURED = "if configured"
    ALWAYS = "always"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One address of a member. `address` is host:port or a path; `target` is gRPC's name for it."""

    text: str
    address: str
    target: str
    tls: TlsUse
    problem: str = ""


_WEB_SCHEMES = {"http": TlsUse.NEVER, "https": TlsUse.ALWAYS}
_SOCKET_SCHEMES = {"unix": TlsUse.IF_CONFIGURED, "unixs": TlsUse.ALWAYS}
_GRPC_SCHEMES = frozenset(
    {"dns", "fake", "google-c2p", "ipv4", "ipv6", "unix", "unix-abstract", "vsock", "xds"}
)
"""Host names that gRPC would take for the scheme of a target."""
_HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)
_ZONE = re.compile(r"[\w.-]*", re.ASCII)
_NUMBER = re.compile(r"([-+]?)([0-9]*)")
_PORT_MAX = 65_535


def parse_endpoint(text: str) -> Endpoint:
    """Read one endpoint as a user writes it; spaces around it, as behind a comma, do not count."""
    text = text.strip()
    scheme, _, rest = text.partition(":")
    if rest.startswith("//") and scheme.lower() in _WEB_SCHEMES:
        authority = re.split(r"[/?#]", rest[2:], maxsplit=1)[0]
        address = authority.rpartition("@")[2].replace("%25", "%")  # the escape of an IPv6 zone
        return _network(text, address, _WEB_SCHEMES[scheme.lower()])
    if scheme in _SOCKET_SCHEMES and scheme != text:
        path = rest.removeprefix("//")
        problem = "invalid argument" if "\0" in path else "" if path else "missing address"
        escaped = quote(path, safe=string.punctuation, errors="surrogateescape")
        return Endpoint(text, path, f"unix:{escaped}", _SOCKET_SCHEMES[scheme], problem)
    return _network(text, text, TlsUse.IF_CONFIGURED)


def _network(text: str, address: str, tls: TlsUse) -> Endpoint:
    try:
        host, service = _split(address)
        port = _port(service)
        host = _host(host)
    except ConfigError as error:
        return Endpoint(text, address, address, tls, str(error))
    address = f"{host}:{port}"
    prefix = "dns:///" if host.lower() in _GRPC_SCHEMES else ""
    return Endpoint(text, address, prefix + address, tls)


def _split(address: str) -> tuple[str, str]:
    """Host and port; brackets may enclose any host."""
    if not address:
        raise ConfigError("missing address")
    host, colon, port = address.rpartition(":")
    problem = ""
    if not colon:
        problem = "missing port"
    elif address.startswith("["):
        host, bracket, rest = address[1:].partition("]")
        if not bracket:
            problem = "missing ']'"
        elif rest != f":{port}":
            problem = "too many colons" if rest.startswith(":") else "missing port"
    elif ":" in host:
        problem = "too many colons"
    for bracket in "[]":
        if not problem and bracket in host + port:
            problem = f"unexpected '{bracket}'"
    if problem:
        raise ConfigError(f"address {address}: {problem} in address")
    return host, port


def _host(host: str) -> str:
    """The host as it stands before the colon; none means this machine."""
    address, _, zone = host.partition("%")
    if ":" in address and _ZONE.fullmatch(zone):
        with suppress(ValueError):
            parsed = IPv6Address(address)
            if parsed.is_unspecified:  # Go tries both families
                return "localhost"
            return str(parsed.ipv4_mapped or f"[{host}]")
    if host and not _HOST_NAME.fullmatch(host):
        raise ConfigError(f"lookup {host}: no such host")
    return host or "127.0.0.1"


def _port(service: str) -> int:
    """A number, or the name of a service in /etc/services."""
    if number := _NUMBER.fullmatch(service):
        port = read_digits(number[2].lstrip("0"))
        if port and port <= _PORT_MAX and number[1] != "-":
            return port
        if service.isdigit() and not port:
            return 0
    else:
        with suppress(OSError, ValueError):
            return socket.getservbyname(service.lower(), "tcp")
    raise ConfigError(f"address tcp/{service}: unknown port")


def _endpoints(texts: Sequence[str]) -> tuple[Endpoint, ...]:
    endpoints = tuple(map(parse_endpoint, listed(texts)))
    if not endpoints:
        raise ConfigError("etcdclient: no available endpoints")
    return endpoints


FAILED_S = 3.0
"""How long an endpoint that failed gets no turn while others work."""


class EndpointRing:
    """The endpoints of a client, which of them streams use, and whose turn it is.

    Streams stay with one endpoint until it fails; then the next one in order takes its place. A
    failure counts only for the endpoint that is in use: of a hundred requests that fail together,
    the first moves on and the others find that already done.

    Requests rotate, unless `round_robin` is off: then they use the streams' endpoint. One that
    failed is left out for `FAILED_S`, or until all others have failed too.
    """

    __slots__ = ("_failed_s", "_index", "_spread", "_turn", "endpoints")

    def __init__(self, texts: Sequence[str], *, round_robin: bool = False) -> None:
        self.endpoints = _endpoints(texts)
        self._spread = round_robin
        self._index = 0
        self._turn = -1
        self._failed_s: dict[Endpoint, float] = {}
        """When each endpoint failed (time.monotonic)."""

    def __len__(self) -> int:
        return len(self.endpoints)

    @property
    def current(self) -> Endpoint:
        """The endpoint of streams."""
        return self.endpoints[self._index]

    def next(self) -> Endpoint:
        """The endpoint of the next request."""
        endpoints = self.endpoints
        if not self._spread:
            return endpoints[self._index]
        for _ in endpoints:
            self._turn = (self._turn + 1) % len(endpoints)
            endpoint = endpoints[self._turn]
            if not self._failed_s or not self._has_failed(endpoint):
                return endpoint
        return self.current

    def failed(self, endpoint: Endpoint) -> None:
        """Go on to the next endpoint, if `endpoint` is the one in use; others get its turns."""
        self._failed_s[endpoint] = monotonic()
        if self.current == endpoint:
            self._index = (self._index + 1) % len(self.endpoints)

    def replace(self, texts: Sequence[str]) -> None:
        """Use other endpoints from now on; the one in use stays, if it is among them."""
        current = self.current
        self.endpoints = _endpoints(texts)
        self._index = self.endpoints.index(current) if current in self.endpoints else 0
        self._failed_s = {e: at for e, at in self._failed_s.items() if e in self.endpoints}

    def _has_failed(self, endpoint: Endpoint) -> bool:
        failed_s = self._failed_s.get(endpoint)
        if failed_s is None:
            return False
        if monotonic() - failed_s < FAILED_S:
            return True
        del self._failed_s[endpoint]
        return False
