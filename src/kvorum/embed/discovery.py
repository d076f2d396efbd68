"""Bootstrap through a discovery service (`--discovery`, `--discovery-endpoints`).

An operator stores the cluster size under a unique token. Each member registers there and waits
until `size` members have. The first `size` members form the cluster; later ones are rejected.

Source: etcd server/etcdserver/api, v3discovery and v2discovery (3.6, read); texts from there.
"""

import asyncio
from collections.abc import Awaitable, Callable

from kvorum.client.calls.retry import exponential_delays
from kvorum.cluster.bootstrap import bootstrap
from kvorum.cluster.ids import hex_id
from kvorum.cluster.initial_cluster import InitialMembers
from kvorum.cluster.urls import format_initial_cluster, parse_initial_cluster
from kvorum.config.config import Config
from kvorum.embed.discovery_registry import DiscoveryService, Registered, Registry
from kvorum.embed.discovery_v2 import V2Discovery
from kvorum.embed.discovery_v3 import V3Discovery
from kvorum.errors import ConfigError, UnavailableError
from kvorum.logs.logger import Logger

RETRY_S, RETRY_S_MAX = 1.0, 16.0
"""Initial and maximum exponential backoff for reaching the discovery service."""


async def discover_cluster(config: Config, token: str, log: Logger) -> InitialMembers:
    """Register this member, wait for the others, and return the peer URLs by member name.

    There is no timeout, since the others may start much later. A member that is restarted while
    waiting resumes; stock rejects it with `--discovery` as a duplicate.

    `token` identifies the cluster. Member IDs are derived from it.

    Raises:
        ConfigError: The token has no size, the cluster is full, or a registration is invalid.
    """
    urls = config.initial_advertise_peer_urls
    alone = bootstrap({config.name: urls}, token)
    own = Registered(hex_id(alone.members[0].id), format_initial_cluster({config.name: urls}))
    if config.discovery:
        log.warn("V2 discovery is deprecated!")
    service: DiscoveryService = V2Discovery(config) if config.discovery else V3Discovery(config)
    try:
        return _cluster_of(await _register_and_wait(service, own, log))
    finally:
        await service.close()


async def _register_and_wait(service: DiscoveryService, own: Registered, log: Logger) -> Registry:
    registry = await _retry(service.read, log)
    _check_not_full(registry, own, before=True)
    if all(member.id_hex != own.id_hex for member in registry.members):
        await _retry(lambda: service.register(own), log)
        log.info("register member with the discovery service", member=own.urls)
    while True:
        registry = await _retry(service.read, log)
        _check_not_full(registry, own, before=False)
        missing = registry.size - len(registry.members)
        if missing <= 0:
            log.info("all peers are found from the discovery service")
            return registry
        log.info(
            "waiting for peers from the discovery service",
            found_peers=len(registry.members),
            needed_peers=missing,
        )
        try:
            await service.wait_change(registry)
        except UnavailableError as error:
            log.warn("the watch on the discovery service ended", error=error)


async def _retry[T](attempt: Callable[[], Awaitable[T]], log: Logger) -> T:
    """Retry `attempt` with backoff until the service is reachable."""
    delays = exponential_delays(RETRY_S, RETRY_S_MAX)
    while True:
        delay_s = next(delays)
        try:
            return await attempt()
        except UnavailableError as error:
            log.warn(
                "failed to reach the discovery service; retrying",
                retry_after=f"{delay_s:g}s",
                error=error,
            )
        await asyncio.sleep(delay_s)


def _check_not_full(registry: Registry, own: Registered, *, before: bool) -> None:
    """Fail if the cluster is full without this member.

    `before` is true before registering; the member may still be registered from an earlier run.
    """
    first = [member.id_hex for member in registry.members[: registry.size]]
    if own.id_hex in first or (before and len(first) < registry.size):
        return
    raise ConfigError("discovery: cluster is full")


def _cluster_of(registry: Registry) -> InitialMembers:
    texts = [member.urls for member in registry.members[: registry.size]]
    try:
        named = parse_initial_cluster(",".join(texts))
    except ConfigError as error:
        raise ConfigError(f"discovery: invalid peer URL: {error}") from None
    if len(named) != registry.size:
        raise ConfigError(
            f"discovery: invalid peer URL: {len(named)} names for {registry.size} members in "
            f"{','.join(texts)}"
        )
    return named
