"""Cluster bootstrap: determines the initial members for a member without a WAL.

The member queries its peers first. For a new cluster it checks that it has not already been
bootstrapped, which would mean that it lost its data. To join an existing cluster it fetches the
cluster ID and member IDs.

As in etcd, a member that has a WAL takes its identity from there and ignores these flags.

Source: docs/facts/peer.md, "Bootstrap and join"; etcd server/config (VerifyBootstrap),
server/embed; texts checked against 3.5.1.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final

from kvorum.cluster.bootstrap import Bootstrap, Joining, bootstrap
from kvorum.cluster.ids import bootstrap_member_id, hex_id
from kvorum.cluster.initial_cluster import (
    InitialMembers,
    Resolve,
    check_advertised,
    check_distinct,
    check_named,
    difference,
)
from kvorum.cluster.member import Member
from kvorum.cluster.urls import parse_initial_cluster
from kvorum.config.config import Config
from kvorum.embed.network import peer_requests
from kvorum.embed.tls import Security
from kvorum.errors import ConfigError, DecodeError
from kvorum.logs.logger import Logger
from kvorum.network.resolving import resolve
from kvorum.peer.api_client import HttpPeerApiClient
from kvorum.proto.versions import MIN_CLUSTER_VERSION, VERSION_NOT_DECIDED, parse_version
from kvorum.runtime.threads import start_call
from kvorum.server.bootstrap import InitialState
from kvorum.server.interfaces.peers import PeerError
from kvorum.wal import exists
lazy from kvorum.embed.discovery import discover_cluster
lazy from kvorum.embed.discovery_srv import srv_cluster

UrlsKey = Callable[[Sequence[str]], frozenset[str]]
"""Maps peer URLs to a value that is equal for two spellings of the same addresses."""

PEER_QUERY_TIMEOUT_S: Final = 2.0
"""Timeout for querying the other initial members. Stock waits one second for each in turn."""


async def resolve_initial_cluster(config: Config, security: Security, log: Logger) -> InitialState:
    """Return a callable that gives the initial cluster, for use if the member has no data.

    Raises:
        ConfigError: The flags contradict each other or the running cluster.
    """
    token = config.discovery or config.discovery_token
    discovers = bool(token or config.discovery_srv)
    if exists(config.wal_path):
        # The first start has compared the advertised URLs, before it created the WAL.
        return _unfinished if discovers else lambda: build_new_cluster(config, resolve=None)
    queries = peer_requests(config, security)
    joins = config.joins
    if token:
        if joins:
            raise ConfigError(
                "discovery URL should not be set when joining existing initial cluster"
            )
        named = await discover_cluster(config, token, log)
    else:
        named = await _configured_members(config, log)
        if joins:
            with closing(queries):
                joined = await _join(config, named, queries, log)
            return lambda: joined
    cluster, own = await _resolving(partial(build_new_cluster, config, named=named, token=token))
    await _check_not_bootstrapped(cluster, own, queries)
    return lambda: (cluster, own)


def build_new_cluster(
    config: Config,
    resolve: Resolve | None = resolve,
    *,
    named: InitialMembers | None = None,
    token: str = "",
) -> tuple[Bootstrap, Member]:
    """Return the cluster to bootstrap and the local member in it.

    Without `resolve`, the advertised peer URLs are not compared. `named` and `token` override
    `--initial-cluster` and `--initial-cluster-token`, as discovery does.

    Raises:
        ConfigError: The initial members are invalid or do not include this member.
    """
    named = initial_cluster(config) if named is None else named
    check_named(named, config.name)
    if resolve is not None:
        check_advertised(named, config.name, config.initial_advertise_peer_urls, resolve)
    check_distinct(named)
    cluster = bootstrap(named, token or config.initial_cluster_token)
    return cluster, cluster.member_named(config.name)


def initial_cluster(config: Config) -> dict[str, tuple[str, ...]]:
    """Parse `--initial-cluster` into peer URLs by member name. Raises ConfigError."""
    if not config.initial_cluster:
        return {config.name: config.initial_advertise_peer_urls}
    try:
        return parse_initial_cluster(config.initial_cluster)
    except ConfigError as error:
        raise ConfigError(f"error setting up initial cluster: {error}") from None


def _unfinished() -> tuple[Bootstrap, Member]:
    """Fail for a WAL without entries: the result of the earlier discovery was not stored."""
    raise ConfigError(
        "the first start of this member ended before it wrote any WAL entry; remove its data "
        "directory and start it again"
    )


async def _configured_members(config: Config, log: Logger) -> InitialMembers:
    """Return the members listed in `--initial-cluster` or in DNS SRV records."""
    if config.discovery_srv:
        return await _resolving(partial(srv_cluster, config, log))
    return initial_cluster(config)


async def _resolving[T](work: Callable[[], T]) -> T:
    """Run `work`, which blocks on DNS lookups, without delaying a shutdown."""
    return await asyncio.wrap_future(start_call(work))


async def _check_not_bootstrapped(
    cluster: Bootstrap, own: Member, queries: HttpPeerApiClient
) -> None:
    """Fail if a peer reports this member as already started, meaning that its data was lost.

    Peers are queried concurrently, and the first member list decides. A stock member that is
    starting at the same time has its port open but does not respond while it queries us.
    """

    async def fetch_members(member: Member) -> list[dict[str, Any]] | None:
        try:
            return (await queries.members(member.peer_urls))[1]  # [0] is the cluster ID
        except PeerError:
            return None

    others = [member for member in cluster.members if member.id != own.id]
    requests = [asyncio.ensure_future(fetch_members(member)) for member in others]
    try:
        for pending in asyncio.as_completed(requests, timeout=PEER_QUERY_TIMEOUT_S):
            records = await pending
            if records is None:
                continue
            if any(record.get("id") == own.id and record.get("clientURLs") for record in records):
                raise ConfigError(f"member {hex_id(own.id)} has already been bootstrapped")
            return
    except TimeoutError:
        return
    finally:
        for request in requests:
            request.cancel()


async def _join(
    config: Config, named: InitialMembers, queries: HttpPeerApiClient, log: Logger
) -> tuple[Bootstrap, Member]:
    """Return the running cluster and our member in it, if `named` matches its members."""
    check_named(named, config.name)
    check_distinct(named)
    others = [url for name, urls in named.items() if name != config.name for url in urls]
    cluster_id, records = await _cluster_of(others, queries)
    try:
        members = [Member.from_record(record) for record in records]
    except DecodeError as error:
        raise ConfigError(f"cannot fetch cluster info from peer urls: {error}") from None
    # A URL that both sides spell alike needs no lookup: it may be that of a member that is down.
    configured_urls = {url for urls in named.values() for url in urls}
    differing = sorted(configured_urls ^ {url for member in members for url in member.peer_urls})
    lookups = (_resolving(partial(_resolved, url)) for url in differing)
    resolved = dict(zip(differing, await asyncio.gather(*lookups), strict=True))

    def key_of(urls: Sequence[str]) -> frozenset[str]:
        return frozenset(resolved.get(url, url) for url in urls)

    await _resolving(
        partial(_match, cluster_id, members, named, config.initial_cluster_token, key_of)
    )
    own = {key_of(member.peer_urls): member for member in members}[key_of(named[config.name])]
    # Skip ourselves: our peer port is open, but does not respond until we have started.
    await _check_version(config, [member for member in members if member is not own], queries, log)
    return Joining(cluster_id=cluster_id, members=tuple(members)), own


async def _cluster_of(
    urls: Sequence[str], queries: HttpPeerApiClient
) -> tuple[int, list[dict[str, Any]]]:
    """Return the cluster ID and the member records from the first URL that responds."""
    for url in urls:
        try:
            return await queries.members([url])
        except PeerError:
            continue
    raise ConfigError(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information "
        "from the given URLs"
    )


def _match(
    cluster_id: int, theirs: list[Member], named: InitialMembers, token: str, key_of: UrlsKey
) -> None:
    """Fail if `--initial-cluster` does not match the cluster's actual members."""
    printed = " ".join(map(_printed, theirs))
    problem = ""
    if len(theirs) != len(named):
        problem = "member count is unequal"
    else:
        problem = _unmatched(theirs, named, token, key_of)
    if problem:
        raise ConfigError(
            f"error validating peerURLs {{ClusterID:{hex_id(cluster_id)} Members:[{printed}] "
            f"RemovedMemberIDs:[]}}: {problem}; --initial-cluster must name exactly the members "
            "that `etcdctl member list` shows"
        )


def _unmatched(theirs: list[Member], named: InitialMembers, token: str, key_of: UrlsKey) -> str:
    """Describe the first member missing from `named`, in etcd's words, or return ""."""
    ours = {key_of(urls) for urls in named.values()}
    for member in sorted(theirs, key=lambda member: member.id):
        if key_of(member.peer_urls) not in ours:
            # etcd's text names the mismatch with the configured member that has the highest ID.
            by_id = {bootstrap_member_id(urls, token): urls for urls in named.values()}
            last = by_id[max(by_id)]
            return (
                "PeerURLs: no match found for existing member "
                f"({hex_id(member.id)}, [{' '.join(member.peer_urls)}]), last resolver error "
                f"({difference(member.peer_urls, last, resolve)})"
            )
    return ""


def _printed(member: Member) -> str:
    """Format a member as Go prints its struct."""
    return (
        f"&{{ID:{hex_id(member.id)} RaftAttributes:{{PeerURLs:[{' '.join(member.peer_urls)}] "
        f"IsLearner:{str(member.is_learner).lower()}}} Attributes:{{Name:{member.name} "
        f"ClientURLs:[{' '.join(member.client_urls)}]}}}}"
    )


def _resolved(url: str) -> str:
    """Resolve the host in a URL, so that two names for one address compare equal. Blocks."""
    scheme, _, address = url.partition("://")
    host, _, port = address.rpartition(":")
    try:
        return f"{scheme}://{resolve(host.strip('[]'), int(port))}"
    except OSError, ValueError:
        return url


async def _check_version(
    config: Config, members: list[Member], queries: HttpPeerApiClient, log: Logger
) -> None:
    """Fail if the cluster version is incompatible with this member's version."""
    ours = config.version
    # During a downgrade, the cluster may still be one minor version ahead.
    newest = (ours.major, ours.minor + await _is_downgraded(members, queries))
    reached = False
    for member in members:
        try:
            response = await queries.versions(member.peer_urls)
            version = parse_version(response.get("etcdcluster", VERSION_NOT_DECIDED))
        except PeerError:
            continue
        except ConfigError:
            reached = True  # its cluster version is not decided yet
            continue
        if not MIN_CLUSTER_VERSION[:2] <= version[:2] <= newest:
            log.warn(
                "cluster version of remote member is not compatible",
                remote_member_id=hex_id(member.id),
                remote_member_cluster_version=str(version),
                local_server_version=str(ours),
            )
            raise ConfigError("incompatible with current running cluster")
        reached = True
    if not reached:
        raise ConfigError("incompatible with current running cluster")


async def _is_downgraded(members: list[Member], queries: HttpPeerApiClient) -> bool:
    """Return whether a downgrade is enabled, which lets members of the lower version join."""
    for member in members:
        try:
            return await queries.downgrade_enabled(member.peer_urls)
        except PeerError:
            continue
    return False
