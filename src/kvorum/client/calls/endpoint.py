"""Endpoint parsing and selection.

    127.0.0.1:2379            TLS only if the client has TLS options
    http://127.0.0.1:2379     never TLS
    https://127.0.0.1:2379    always TLS
    :2379                     localhost
    unix:///run/etcd.sock     a Unix socket; `unixs://` with TLS

Parsing an invalid address does not raise, because other endpoints may work. It yields an endpoint
that always fails, with the reason in `problem`.

Source: etcd client/v3/internal/endpoint, Interpret; Go net.SplitHostPort and net.Dial.
"""

import re
import socket
import string
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum
from ipaddress import IPv6Address
from time import monotonic
from urllib.parse import quote

from kvorum.base.option import listed
from kvorum.errors import ConfigError
from kvorum.golang.text import read_digits


class TlsUse(Enum):
    """Whether connections to an endpoint use TLS."""

    NEVER = "never"
    IF_CONFIGURED = "if configured"
    ALWAYS = "always"


class MemberUrl(str):
    """An endpoint that is meant for one member.

    A URL does not identify a member: a load balancer, a forwarded port or a reused address may lead
    to another. So a call to this endpoint is sent only on a connection that has reported the ID.
    """

    member_id: int

    @classmethod
    def of(cls, url: str, member_id: int) -> MemberUrl:
        new = cls(url)
        new.member_id = member_id
        return new


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A parsed member address.

    Attributes:
        text: The endpoint as the user wrote it.
        address: `host:port`, or the path of a Unix socket.
        target: The gRPC target name.
        tls: Whether to use TLS.
        problem: Why the endpoint cannot be dialed. Empty if it is valid.
        member_id: The ID of a `MemberUrl`; 0 if any member will do.
    """

    text: str
    address: str
    target: str
    tls: TlsUse
    problem: str = ""
    member_id: int = field(default=0, compare=False, repr=False)

    @property
    def is_unix(self) -> bool:
        return self.target.startswith("unix:")

    @property
    def host(self) -> str:
        """The name that the server's certificate must be valid for."""
        return "localhost" if self.is_unix else self.address.rpartition(":")[0].strip("[]")

    @property
    def authority(self) -> str:
        """The value of HTTP/2's `:authority`."""
        return self.host if self.is_unix else self.address


_WEB_SCHEMES = {"http": TlsUse.NEVER, "https": TlsUse.ALWAYS}
_SOCKET_SCHEMES = {"unix": TlsUse.IF_CONFIGURED, "unixs": TlsUse.ALWAYS}
_GRPC_SCHEMES = frozenset(
    {"dns", "fake", "google-c2p", "ipv4", "ipv6", "unix", "unix-abstract", "vsock", "xds"}
)
"""Host names that gRPC would mistake for a target's scheme."""
_HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)
_ZONE = re.compile(r"[\w.-]*", re.ASCII)
_NUMBER = re.compile(r"([-+]?)([0-9]*)")
_PORT_MAX = 65_535


def parse_endpoint(text: str) -> Endpoint:
    """Parse an endpoint, ignoring surrounding whitespace. Errors go in `Endpoint.problem`."""
    if isinstance(text, MemberUrl):
        return replace(parse_endpoint(str(text)), member_id=text.member_id)
    text = text.strip()
    scheme, _, rest = text.partition(":")
    if rest.startswith("//") and scheme.lower() in _WEB_SCHEMES:
        authority = re.split(r"[/?#]", rest[2:], maxsplit=1)[0]
        address = authority.rpartition("@")[2].replace("%25", "%")  # unescape an IPv6 zone
        return _network(text, address, _WEB_SCHEMES[scheme.lower()])
    if scheme in _SOCKET_SCHEMES and scheme != text:
        path = rest.removeprefix("//")
        problem = "invalid argument" if "\0" in path else "" if path else "missing address"
        escaped = quote(path, safe=string.punctuation, errors="surrogateescape")
        return Endpoint(text, path, f"unix:{escaped}", _SOCKET_SCHEMES[scheme], problem)
    return _network(text, text, TlsUse.IF_CONFIGURED)


def _network(text: str, address: str, tls: TlsUse) -> Endpoint:
    """Parse `host:port`. An invalid address gives an endpoint with a `problem`."""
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
    """Split an address into host and port. Any host may be in brackets."""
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
    """Validate and normalize a host. An empty host means localhost."""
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
    """Parse a port number, or a service name from /etc/services."""
    if number := _NUMBER.fullmatch(service):
        port = read_digits(number[2].lstrip("0"))
        if port and port <= _PORT_MAX and number[1] != "-":
            return port
        if service.isdigit() and not port:
            return 0
        raise ConfigError(f"address {service}: invalid port")
    with suppress(OSError, ValueError):
        return socket.getservbyname(service.lower(), "tcp")
    raise ConfigError(f"lookup tcp/{service}: unknown port")


def _endpoints(texts: Sequence[str]) -> tuple[Endpoint, ...]:
    endpoints = tuple(map(parse_endpoint, listed(texts)))
    if not endpoints:
        raise ConfigError("etcdclient: no available endpoints")
    return endpoints


class EndpointRing:
    """A client's endpoints, whose turn it is, and which have failed. `Balancer` acts on that.

    Streams use the current endpoint until it fails, then the next one. Only a failure of the
    current endpoint advances it, so many requests that fail together cause one failover.

    Unary requests rotate over the endpoints, or use the current one if `round_robin` is off.

    Another thread may take turns while the event loop uses the ring.
    """

    __slots__ = ("_index", "_last_index", "_round_robin", "endpoints", "failed_s", "on_failed")

    def __init__(self, texts: Sequence[str], *, round_robin: bool = False) -> None:
        self.endpoints = _endpoints(texts)
        self._round_robin = round_robin
        self._index = 0
        self._last_index = -1
        self.failed_s: dict[str, float] = {}
        """The time of the last failure (time.monotonic) of each endpoint that has not recovered."""
        self.on_failed: set[Callable[[Endpoint], None]] = set()

    def __len__(self) -> int:
        return len(self.endpoints)

    @property
    def current(self) -> Endpoint:
        """The endpoint that streams use."""
        endpoints = self.endpoints
        return endpoints[self._index % len(endpoints)]

    def next(self) -> Endpoint:
        """Return the endpoint whose turn it is to get a unary request."""
        endpoints = self.endpoints
        if not self._round_robin:
            return self.current
        self._last_index = index = (self._last_index + 1) % len(endpoints)
        return endpoints[index]

    def starting_at(self, first: Endpoint) -> tuple[Endpoint, ...]:
        """Return the endpoints in their order from `first`, which may have been removed."""
        endpoints = self.endpoints
        index = _index_of(first, endpoints)
        return endpoints[index:] + endpoints[:index]

    def prefer(self, endpoint: Endpoint) -> None:
        """Make `endpoint` the current one, and the next for a unary request."""
        self._index = _index_of(endpoint, self.endpoints)
        self._last_index = self._index - 1

    def pass_turn(self, skipped: Endpoint, taker: Endpoint) -> None:
        """Take note that `taker` serves instead of `skipped`, so that it does not get two turns."""
        self._last_index = _index_of(taker, self.endpoints)
        if self.current.text == skipped.text:
            self._index = self._last_index

    def failed(self, endpoint: Endpoint) -> None:
        """Mark `endpoint` as failed, and fail over if it is the current one."""
        self.failed_s[endpoint.text] = monotonic()
        if self.current == endpoint:
            self._index = (self._index + 1) % len(self.endpoints)
        for callback in tuple(self.on_failed):
            callback(endpoint)

    def replace(self, texts: Sequence[str]) -> None:
        """Replace the endpoints, keeping the current one if it is among them."""
        current = self.current
        self.endpoints = _endpoints(texts)
        self._index = _index_of(current, self.endpoints)
        kept = {endpoint.text for endpoint in self.endpoints}
        self.failed_s = {text: at for text, at in self.failed_s.copy().items() if text in kept}


def _index_of(endpoint: Endpoint, endpoints: Sequence[Endpoint]) -> int:
    """Return the position of `endpoint`, or 0 if it has been removed."""
    return next((index for index, other in enumerate(endpoints) if other.text == endpoint.text), 0)
