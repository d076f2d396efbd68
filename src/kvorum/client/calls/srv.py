"""DNS SRV discovery.

    _etcd-server-ssl._tcp.example.com.  SRV 0 0 2380 infra0.example.com.     peers, TLS
    _etcd-server._tcp.example.com.      SRV 0 0 2380 infra0.example.com.     peers, plaintext
    _etcd-client-ssl._tcp…, _etcd-client._tcp…                               the same for clients

Uses the system's name servers (/etc/resolv.conf), or the `address:port` in the environment variable
`KVORUM_DNS_SERVER`.

Source: etcd client/pkg/srv; RFC 2782.
"""

import os
from typing import Any, NamedTuple

lazy from dns.exception import DNSException
lazy from dns.resolver import NXDOMAIN, NoAnswer

from kvorum.errors import ConfigError
from kvorum.golang.text import read_digits
from kvorum.network.resolving import canonical_address, dns_resolver

SERVER_VARIABLE = "KVORUM_DNS_SERVER"


class LookupFailedError(ConfigError):
    """A DNS lookup failed or returned no records."""


class Target(NamedTuple):
    """An SRV record. `host` has no trailing dot."""

    host: str
    port: int
    priority: int = 0
    """Lower values are tried first."""


def service_name(service: str, suffix: str) -> str:
    """Append the `--discovery-srv-name` suffix to a service name."""
    return f"{service}-{suffix}" if suffix else service


def lookup(service: str, domain: str) -> list[Target]:
    """Return the SRV records of `_service._tcp.domain`, by priority and weight.

    Raises:
        LookupFailedError: There are no records, or no name server responded.
    """
    try:
        unknown = NXDOMAIN, NoAnswer
    except ImportError:
        raise ConfigError("SRV discovery needs the extra `srv` of kvorum-client") from None

    name = f"_{service}._tcp.{domain.rstrip('.')}"
    try:
        resolver = dns_resolver(_given_server())
        try:
            answer = resolver.resolve(f"{name}.", "SRV")
        except unknown:
            if domain.endswith("."):
                raise
            answer = resolver.resolve(name, "SRV", search=True)  # as in `etcd.default.svc`
    except unknown:
        server: Any = resolver.nameservers[0]
        asked = f"{server.address}:{server.port}"
        raise LookupFailedError(f"lookup {name} on {asked}: no such host") from None
    except DNSException as error:
        raise LookupFailedError(f"lookup {name}: {error}") from None
    records = sorted(answer, key=lambda one: (one.priority, -one.weight, str(one.target)))
    return [Target(str(one.target).rstrip("."), one.port, one.priority) for one in records]


def _given_server() -> tuple[str, int] | None:
    given = os.environ.get(SERVER_VARIABLE, "")
    if not given:
        return None
    host, _, port = given.rpartition(":")
    address = canonical_address(host.strip("[]"))
    if not (address and port.isdecimal() and read_digits(port) < 65536):
        raise LookupFailedError(f"{SERVER_VARIABLE}={given}: must be address:port")
    return address, int(port)


def client_endpoints(domain: str, suffix: str = "") -> list[str]:
    """Return the client URLs that `domain` publishes, `https` first.

    Raises:
        LookupFailedError: It publishes none.
    """
    return list(client_priorities(domain, suffix))


def client_priorities(domain: str, suffix: str = "") -> dict[str, int]:
    """Return the SRV priority of each client URL that `domain` publishes, `https` first."""
    found: dict[str, int] = {}
    problems: list[str] = []
    for service, scheme in (("etcd-client-ssl", "https"), ("etcd-client", "http")):
        try:
            targets = lookup(service_name(service, suffix), domain)
        except LookupFailedError as error:
            problems.append(str(error))
            continue
        found |= {url_of(scheme, target): target.priority for target in targets}
    if not found:
        raise LookupFailedError(f"dns lookup errors: {' and '.join(problems)}")
    return found


def url_of(scheme: str, target: Target) -> str:
    host = f"[{target.host}]" if ":" in target.host else target.host
    return f"{scheme}://{host}:{target.port}"
