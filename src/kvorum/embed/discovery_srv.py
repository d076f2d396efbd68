"""Bootstrap from DNS SRV records (`--discovery-srv`).

SRV records carry no member names. A member recognizes its own record by resolving its advertised
peer URLs, and numbers the others until they publish their names. Member IDs are derived from the
URLs as they appear in the records.

Source: etcd client/pkg/srv (GetCluster), server/embed; texts checked against 3.5.1.
"""

from collections.abc import Callable
from itertools import count

from kvorum.client.calls.srv import LookupFailedError, Target, lookup, service_name, url_of
from kvorum.cluster.initial_cluster import InitialMembers, Resolve
from kvorum.cluster.urls import parse_initial_cluster, split_url
from kvorum.config.config import Config
from kvorum.errors import ConfigError
from kvorum.logs.logger import Logger
from kvorum.network.resolving import resolve
from kvorum.runtime.threads import start_call

SERVICES = (("etcd-server-ssl", "https"), ("etcd-server", "http"))

LookupService = Callable[[str, str], list[Target]]


def srv_cluster(
    config: Config,
    log: Logger,
    *,
    lookup: LookupService = lookup,
    resolve: Resolve = resolve,
) -> InitialMembers:
    """Return the initial members' peer URLs by name. Blocks on DNS lookups.

    Raises:
        ConfigError: There are no records, or none matches this member.
    """
    own = _own_addresses(config, resolve)
    numbers = count()
    parts: list[str] = []
    problems: list[str] = []
    for service, scheme in SERVICES:
        name = service_name(service, config.discovery_srv_name)
        try:
            targets = lookup(name, config.discovery_srv)
        except LookupFailedError as error:
            problems.append(f"error querying DNS SRV records for _{name} {error}")
            continue
        lookups = [start_call(resolve, target.host, target.port) for target in targets]
        for target, resolved in zip(targets, lookups, strict=True):
            try:
                address = resolved.result()
            except OSError as error:
                problems.append(f"{target.host}: {error}")
                continue
            expected = own.get(address)
            url = url_of(scheme, target)
            if expected is not None and split_url(expected).scheme != scheme:
                problems.append(
                    f"bootstrap at {target.host}:{target.port} from DNS for {service} has scheme "
                    f"mismatch with expected peer {expected}"
                )
                continue
            parts.append(f"{config.name if expected else next(numbers)}={url}")
        log.info("get cluster for etcd-server SRV", service_scheme=scheme, nodes=list(parts))
    for problem in problems:
        log.warn("failed to resolve during SRV discovery", error=problem)
    if not parts:
        raise ConfigError(f"error setting up initial cluster: {'; '.join(problems)}")
    named = parse_initial_cluster(",".join(parts))
    if config.name not in named:
        raise ConfigError(
            "error setting up initial cluster: cannot find local etcd member "
            f'"{config.name}" in SRV records'
        )
    return named


def _own_addresses(config: Config, resolve: Resolve) -> dict[str, str]:
    """Return the advertised peer URLs, keyed by resolved address."""
    urls = {}
    for text in config.initial_advertise_peer_urls:
        url = split_url(text)
        try:
            urls[resolve(url.host, url.port)] = text
        except OSError as error:
            raise ConfigError(f"error setting up initial cluster: {text}: {error}") from None
    return urls
