"""Founding members that find each other through a service (`--discovery`, `--discovery-endpoints`).

Somebody puts the size of the new cluster there, under a token that nobody else uses. Each member
writes itself down and waits until `size` have. Those that came first are the cluster; who comes
later is refused.

Source: etcd server/etcdserver/api, v3discovery and v2discovery (3.6, read); texts from there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kvorum.cluster.bootstrap import bootstrap
from kvorum.cluster.ids import hex_id
from kvorum.cluster.initial_cluster import Founders
from kvorum.cluster.urls import format_initial_cluster, parse_initial_cluster
from kvorum.config.config import Config
from kvorum.embed.discovery_registry import Registered, Registry, Service
from kvorum.embed.discovery_v2 import KeysService
from kvorum.embed.discovery_v3 import EtcdService
from kvorum.errors import ConfigError, UnavailableError
from kvorum.logs.logger import Logger

T = TypeVar("T")

RETRY_S, RETRY_S_MAX = 1.0, 16.0
"""Between attempts to reach the discovery service; doubled each time."""


async def discover_cluster(config: Config, token: str, log: Logger) -> Founders:
    """Write this member down and wait for the others. Returns peer URLs by name.

    Waits as long as it takes: the others may be started tomorrow. A member that is started again
    while it waits goes on; stock refuses it with `--discovery`, for it has been there before.

    Args:
        config: the member's.
        token: which of the clusters that meet there this is; the ids are made of it.
        log: where to tell who is missing.

    Raises:
        ConfigError: the token has no size, all places are taken, or what stands there is bad.
    """
    urls = config.initial_advertise_peer_urls
    alone = bootstrap({config.name: urls}, token)
    own = Registered(hex_id(alone.members[0].id), format_initial_cluster({config.name: urls}))
    if config.discovery:
        log.warn("V2 discovery is deprecated!")
    service: Service = KeysService(config) if config.discovery else EtcdService(config)
    try:
        return _cluster_of(await _meet(service, own, log))
    finally:
        await service.close()


async def _meet(service: Service, own: Registered, log: Logger) -> Registry:
    """Return when as many members are there as there are to be, this one among them."""
    registry = await _persist(service.read, log)
    _check_place(registry, own, before=True)
    if all(one.id_hex != own.id_hex for one in registry.members):
        await _persist(lambda: service.register(own), log)
        log.info("register member with the discovery service", member=own.urls)
    while True:
        registry = await _persist(service.read, log)
        _check_place(registry, own, before=False)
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
            log.warn("watching the discovery service ended", error=error)


async def _persist(attempt: Callable[[], Awaitable[T]], log: Logger) -> T:
    """Try until the service can be reached."""
    delay_s = RETRY_S
    while True:
        try:
            return await attempt()
        except UnavailableError as error:
            log.warn(
                "failed to reach the discovery service; trying again",
                retry_after=f"{delay_s:g}s",
                error=error,
            )
        await asyncio.sleep(delay_s)
        delay_s = min(2 * delay_s, RETRY_S_MAX)


def _check_place(registry: Registry, own: Registered, *, before: bool) -> None:
    """Refuse a member for which there is no place.

    `before`: it has not written itself down yet, or did so in an earlier life.
    """
    first = [one.id_hex for one in registry.members[: registry.size]]
    if own.id_hex in first or (before and len(first) < registry.size):
        return
    raise ConfigError("discovery: cluster is full")


def _cluster_of(registry: Registry) -> Founders:
    texts = [one.urls for one in registry.members[: registry.size]]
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
