"""Finds the cluster to back up, if the endpoints lead to several.

A member that has lost its directory, or was restored alone, responds for a cluster of its own. The
client would take whichever endpoint comes first.
"""

import asyncio
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from kvorum.client import Client, parse_endpoint
from kvorum.errors import WireError
from kvorum.network.resolving import look_up_host, socket_address
from kvorum.ops.backup.catalog.choice import choose_lineage
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.stores.fanout import to_daemon_thread
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.maintenance.defrag import is_local
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import (
    ClusterView,
    MemberView,
    fetch_cluster_status,
    fetch_status,
)
from kvorum.ops.status.foreign_endpoints import find_foreign_endpoints
from kvorum.ops.status.member_reads import list_members
from kvorum.proto.rpc_pb2 import MemberListResponse, StatusResponse


class NoMajorityError(RefusedError):
    """The endpoints lead to several clusters, and none has over half of the responding members."""


@dataclass(frozen=True, slots=True)
class _Endpoint:
    url: str
    status: StatusResponse
    listed: MemberListResponse | None
    """None for a learner, which may not serve the member list."""


class MemberEndpoints:
    """Lets a client that was given only this machine's member outlast that member.

    Any other endpoint stays as it is: the operator may point a name or a balancer at a new cluster.
    """

    def __init__(self, client: Client) -> None:
        self._client, self._given = client, client.endpoints
        self._is_local = len(self._given) == 1 and is_local(self._given[0])

    async def recall(self, store: Store) -> None:
        """If this machine's member is down and no other is known, find them by the last backup.

        Raises:
            StoreError
        """
        client, own = self._client, self._given[0]
        if not self._is_local or len(client.endpoints) > 1:
            return
        if not isinstance((await fetch_status(client, own))[1], str):
            return  # it responds: a string would be the reason why not
        backups = (await to_daemon_thread(read_recent, store)).backups
        if not backups or (choice := choose_lineage(backups)).refusal:
            return  # the last backup may be another cluster's
        last, urls = choice.lineage.last, []
        stored_urls = [url for url in last.client_urls.split(",") if url]
        if not await to_daemon_thread(_has_member_at, stored_urls, own):
            return  # a drill with a copy of the store must not adopt the live cluster
        for url in stored_urls:
            # The store must not make the service send its password in plain text.
            is_weaker = url.startswith(("http:", "unix:")) and own.startswith(("https:", "unixs:"))
            if url == own or is_weaker or parse_endpoint(url).problem:
                continue
            async with client.at(url) as member:  # a token of one cluster is not valid in another
                _, status = await fetch_status(member, url)
            if not isinstance(status, str) and f"{status.header.cluster_id:x}" == last.cluster_id:
                urls.append(url)
        client.use_endpoints([own, *urls])

    def learn(self, members: Sequence[MemberView]) -> None:
        """Add the URL at which each voter has responded, and drop those of former members."""
        if self._is_local:
            known, voters = self._client.endpoints, [one for one in members if not one.is_learner]
            urls = [one.endpoint for one in voters if one.endpoint]
            urls += [url for one in voters for url in one.client_urls if url in known]
            self._client.use_endpoints([*dict.fromkeys([*self._given, *urls])])


def _has_member_at(client_urls: Sequence[str], loopback_url: str) -> bool:
    """Return whether a URL has an address of this machine, and the port of `loopback_url`."""
    own_address = parse_endpoint(loopback_url).address
    for url in client_urls:
        address = parse_endpoint(url).address
        host, _, port = address.rpartition(":")
        if address == own_address:
            return True
        if port == own_address.rpartition(":")[2] and _is_own_host(host.strip("[]")):
            return True
    return False


def _is_own_host(host: str) -> bool:
    with suppress(OSError):
        for address in look_up_host(host).result():
            family, target = socket_address(address, port=0)
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind(target)  # only an address of this machine can be bound
                return True
    return False


async def fetch_own_cluster(client: Client) -> ClusterView:
    """Return the status of the cluster that has more than half of the responding members.

    Its `foreign_endpoints` names the endpoints that were left out.

    Raises:
        NoMajorityError: there is no such cluster. Also see `fetch_cluster_status`.
    """
    view = await fetch_cluster_status(client)
    # Seen from some members, another cluster's endpoint only looks like no member's.
    if not (view.foreign_endpoints or view.stray_endpoints):
        return view
    groups = await _group_endpoints(client)
    if len(groups) < 2 and not view.foreign_endpoints:
        return view
    own, foreign = _split_by_majority(groups)
    urls = [endpoint.url for endpoint in own]
    async with client.at(*urls) as narrowed:
        view = await fetch_cluster_status(narrowed, ignored=_urls_of(foreign).difference(urls))
    messages = (f"{one.url} belongs to another cluster than {', '.join(urls)}" for one in foreign)
    return replace(view, foreign_endpoints=tuple(messages))


async def is_outvoted(client: Client, url: str) -> bool:
    """Return whether `url` leads to another cluster than most of the responding members do.

    It takes a URL, because a copy of a member has that member's ID. Raises NoMajorityError.
    """
    groups = await _group_endpoints(client)
    if len(groups) < 2:
        return False
    own, foreign = _split_by_majority(groups)
    return url in _urls_of(foreign).difference(endpoint.url for endpoint in own)


def _split_by_majority(groups: list[list[_Endpoint]]) -> tuple[list[_Endpoint], list[_Endpoint]]:
    """Return the group with more than half of the members, and all other endpoints."""
    groups = sorted(groups, key=_count_members, reverse=True)
    own, foreign = next(iter(groups), []), [one for group in groups[1:] for one in group]
    if 2 * _count_members(own) <= sum(map(_count_members, groups)):
        raise NoMajorityError(
            f"the endpoints belong to {len(groups)} clusters, and none has more than half of the"
            f" responding members: {'; '.join(map(_describe, groups))}",
            "pass the endpoints of one cluster only",
        )
    return own, foreign


async def _group_endpoints(client: Client) -> list[list[_Endpoint]]:
    """Group the endpoints that respond by their cluster."""
    read = await asyncio.gather(*(_read(client, url) for url in dict.fromkeys(client.endpoints)))
    groups: list[list[_Endpoint]] = []
    # The first of a group stands for it, so it should know the members and their leader.
    for endpoint in sorted(filter(None, read), key=lambda e: (not e.listed, not e.status.leader)):
        for group in groups:
            if await _are_one_cluster(client, group[0], endpoint):
                group.append(endpoint)
                break
        else:
            groups.append([endpoint])
    return groups


async def _read(client: Client, url: str) -> _Endpoint | None:
    async with client.at(url) as member:  # a token of one cluster is not valid in another
        _, status = await fetch_status(member, url)
        if isinstance(status, str):  # the reason why it does not respond
            return None
        with suppress(WireError):
            return _Endpoint(url, status, await list_members(member, url))
    return _Endpoint(url, status, None)


async def _are_one_cluster(client: Client, first: _Endpoint, second: _Endpoint) -> bool:
    """Ask from both sides: a leaderless member with the same cluster ID never looks foreign."""
    for one, other in ((first, second), (second, first)):
        listed = one.listed or MemberListResponse(header=one.status.header)
        if one.listed is None and listed.header.cluster_id == other.status.header.cluster_id:
            continue
        responses: dict[str, StatusResponse | str] = {one.url: one.status, other.url: other.status}
        async with client.at(one.url, other.url) as pair:
            if await find_foreign_endpoints(pair, listed, one.status.leader, responses):
                return False
    return True


def _count_members(group: Sequence[_Endpoint]) -> int:
    """Count a member once, even if several URLs lead to it."""
    return len({endpoint.status.header.member_id for endpoint in group})


def _describe(group: Sequence[_Endpoint]) -> str:
    urls = ", ".join(endpoint.url for endpoint in group)
    return f"{urls} (cluster {group[0].status.header.cluster_id:x})"


def _urls_of(endpoints: Sequence[_Endpoint]) -> set[str]:
    """Return the endpoints, and the URLs that their members advertise."""
    urls = {endpoint.url for endpoint in endpoints}
    for endpoint in endpoints:
        for member in endpoint.listed.members if endpoint.listed else ():
            if endpoint.status.header.member_id == member.ID:
                urls.update(member.clientURLs)
    return urls
