"""Cluster status as the members report it: membership, leader, alarms and health problems.

It uses only the client API, so the cluster may mix Kvorum and stock etcd members.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from kvorum.client import Client
from kvorum.clock import monotonic_s
from kvorum.errors import StatusError, UnavailableError, WireError
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import RefusedError
from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import (
    AlarmMember,
    Member,
    MemberListResponse,
    StatusResponse,
)
from kvorum.proto.versions import NEWEST_STOCK, OLDEST_STOCK, Version, parse_version

NO_QUORUM = (UnavailableError, StatusError)
"""The errors of a request that needs quorum when there is none.

StatusError is included because a 3.4 member may respond with the code Unknown just before the
client's deadline.
"""
REQUEST_TIMEOUT_S = 3.0
"""A member that does not respond within this time is unreachable."""
REFUSED_S = 0.5
"""Long enough to learn whether a connection is refused."""
ELECTION_S_MAX = 3.0
"""How long a reachable quorum may be without a leader: an election takes 1 to 2 s by default."""
HEARTBEAT_S_MAX = 0.3
"""How long a member may take to hear of a new leader."""
POLL_S = 0.1
LAG_ENTRIES_MAX = 5_000
"""A member whose applied index trails by more than this is lagging."""


@dataclass(frozen=True)
class MemberView:
    """One member: its entry in the member list, and its Status response."""

    id: int
    name: str
    """Empty if it has never been started."""
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool
    endpoint: str = ""
    """The URL at which it responded: one of the client's endpoints, or of its client URLs."""
    status: StatusResponse | None = None
    """None if it is unreachable."""
    error: str = ""
    """Why it is unreachable."""

    @property
    def label(self) -> str:
        """Its name, or its ID if the name is empty or unprintable."""
        return self.name if self.name and self.name.isprintable() else f"{self.id:x}"

    @property
    def applied_index(self) -> int:
        """The applied index; before 3.4 the commit index, since only that is reported."""
        return (self.status.raftAppliedIndex or self.status.raftIndex) if self.status else 0

    def has_id(self, word: str) -> bool:
        return word in {f"{self.id:x}", f"{self.id:016x}"}


@dataclass(frozen=True)
class ClusterView:
    """The status of all members at about the same moment."""

    id: int
    members: tuple[MemberView, ...]
    leader_id: int
    """0 if no quorum agrees on a leader."""
    revision: int
    alarms: tuple[AlarmMember, ...] = ()
    foreign_endpoints: tuple[str, ...] = ()
    """A message for each of the client's endpoints that belongs to another cluster."""
    alarms_error: str = ""
    """Why the alarms are unknown."""

    @property
    def voters(self) -> tuple[MemberView, ...]:
        return tuple(member for member in self.members if not member.is_learner)

    @property
    def learners(self) -> tuple[MemberView, ...]:
        return tuple(member for member in self.members if member.is_learner)

    @property
    def quorum(self) -> int:
        """The number of voting members needed for a majority."""
        return len(self.voters) // 2 + 1

    @property
    def healthy(self) -> tuple[MemberView, ...]:
        """The voting members that are reachable and agree on the leader."""
        return tuple(
            member
            for member in self.voters
            if member.status is not None
            and self.leader_id
            and member.status.leader == self.leader_id
        )

    @property
    def has_quorum(self) -> bool:
        return len(self.healthy) >= self.quorum

    def member(self, member_id: int) -> MemberView | None:
        return next((member for member in self.members if member.id == member_id), None)

    def named(self, word: str) -> list[MemberView]:
        """Return the members that match a name, an ID or a URL."""
        by_name = [member for member in self.members if word and member.name == word]
        return by_name or [
            member
            for member in self.members
            if member.has_id(word) or word in (*member.peer_urls, *member.client_urls)
        ]

    def require_one_cluster(self) -> None:
        """Raise RefusedError if an endpoint belongs to a different cluster."""
        if self.foreign_endpoints:
            raise RefusedError(
                "; ".join(self.foreign_endpoints), "pass the endpoints of one cluster only"
            )

    def require_version(
        self, what: str, since: Version = OLDEST_STOCK, instead: str = ""
    ) -> Version:
        """Return the members' lowest minor version; raise RefusedError if one is unsupported."""
        known = [
            parse_version(member.status.version).cluster for member in self.members if member.status
        ]
        for version in known:
            if not since <= version <= NEWEST_STOCK:
                raise RefusedError(
                    f"{what} works with etcd {since.short} to {NEWEST_STOCK.short}, and a member"
                    f" runs {version.short}",
                    instead if version < since else "use a later release of Kvorum",
                )
        return min(known, default=since)

    def find_problems(self) -> list[str]:
        """Return a message for each health problem; empty if the cluster is healthy."""
        problems = list(self.foreign_endpoints)
        if not self.leader_id:
            problems.append("there is no leader")
        if not self.has_quorum:
            problems.append(
                f"{len(self.healthy)} of {len(self.voters)} voting members are healthy; quorum is "
                f"{self.quorum}"
            )
        if self.alarms_error:
            problems.append(f"the alarms cannot be read: {self.alarms_error}")
        applied = max((member.applied_index for member in self.members), default=0)
        for other in self.members:
            if other.status is None:
                problems.append(
                    f"{other.label} is unreachable: {other.error}"
                    if other.name
                    else f"{other.label} has not been started ({', '.join(other.peer_urls)})"
                )
            elif other.status.leader != self.leader_id:
                problems.append(f"{other.label} has no leader, or a different one")
            elif (behind := applied - other.applied_index) > LAG_ENTRIES_MAX:
                problems.append(f"{other.label} is {behind} entries behind")
        for alarm in self.alarms:
            member = self.member(alarm.memberID)
            label = member.label if member else f"{alarm.memberID:x}"
            problems.append(f"{label} has an active {alarm_name(alarm.alarm)} alarm")
        return problems


async def fetch_cluster_status(client: Client) -> ClusterView:
    """Fetch the member list, each member's Status and the active alarms.

    It waits for an election in progress, which would look like a loss of quorum. It also works
    without quorum: the member list is then one member's local view.

    Raises:
        WireError: no endpoint is reachable.
    """
    listed = await _list_members(client)
    urls = [*client.endpoints, *(url for member in listed.members for url in member.clientURLs)]
    responses = await _fetch_statuses(client, urls)
    view, started_s = _view_of(listed, client.endpoints, responses), monotonic_s()
    while monotonic_s() - started_s < _time_to_agree_s(view):
        await asyncio.sleep(POLL_S)
        reached = [url for url, response in responses.items() if not isinstance(response, str)]
        responses |= await _fetch_statuses(client, reached)
        view = _view_of(listed, client.endpoints, responses)
    view = await _with_alarms(client, view)
    foreign = await _foreign_endpoints(client, listed, view.leader_id, responses)
    return replace(view, foreign_endpoints=foreign)


def _view_of(
    listed: MemberListResponse, endpoints: Sequence[str], responses: dict[str, StatusResponse | str]
) -> ClusterView:
    members = tuple(
        _member_view(member, listed.header.cluster_id, endpoints, responses)
        for member in sorted(listed.members, key=lambda member: (member.name, member.ID))
    )
    statuses = [member.status for member in members if member.status is not None]
    return ClusterView(
        id=listed.header.cluster_id,
        members=members,
        leader_id=_leader(statuses, sum(not member.is_learner for member in members)),
        revision=max((status.header.revision for status in statuses), default=0),
    )


def _time_to_agree_s(view: ClusterView) -> float:
    """Return how long the members may disagree about the leader before that is a problem."""
    if not view.leader_id:
        reachable = sum(member.status is not None for member in view.voters)
        return ELECTION_S_MAX if reachable >= view.quorum else 0
    leaders = {member.status.leader for member in view.members if member.status is not None}
    return HEARTBEAT_S_MAX if len(leaders) > 1 else 0


def member_client(client: Client, member: MemberView) -> Client:
    """Return a client for this member only, with the same credentials and TLS settings.

    Raises:
        ConfigError: the member has no client URL, because it was never started.
    """
    return client.at(*([member.endpoint] if member.endpoint else member.client_urls))


async def _list_members(client: Client) -> MemberListResponse:
    try:
        return await client.cluster.member_list(timeout_s=REQUEST_TIMEOUT_S)
    except NO_QUORUM:  # a serializable read needs no quorum
        return await client.cluster.member_list(linearizable=False, timeout_s=REQUEST_TIMEOUT_S)


async def _fetch_statuses(client: Client, urls: Iterable[str]) -> dict[str, StatusResponse | str]:
    return dict(await asyncio.gather(*(_fetch_status(client, url) for url in dict.fromkeys(urls))))


async def _fetch_status(client: Client, url: str) -> tuple[str, StatusResponse | str]:
    """Return `url` with its Status response, or with the reason why there is none."""
    response: StatusResponse | str = ""
    for timeout_s in (REFUSED_S, REQUEST_TIMEOUT_S - REFUSED_S):
        try:
            return url, await client.maintenance.status(url, timeout_s=timeout_s)
        except WireError as error:
            response = reason_of(error)
        if "refused" in response:  # nothing is listening, so a longer timeout would not help
            break
    return url, response


async def _foreign_endpoints(
    client: Client,
    listed: MemberListResponse,
    leader_id: int,
    responses: dict[str, StatusResponse | str],
) -> tuple[str, ...]:
    """Find the endpoints that do not belong to the cluster of `listed`.

    Cluster IDs are not enough: a copied data directory and --force-new-cluster keep the ID.
    """
    cluster_id, messages = listed.header.cluster_id, []
    first_url: dict[int, str] = {}
    for url in dict.fromkeys(client.endpoints):
        status = responses[url]
        if isinstance(status, str):
            continue
        header = status.header
        if header.cluster_id != cluster_id:
            messages.append(f"{url} belongs to cluster {header.cluster_id:x}, not {cluster_id:x}")
            continue
        first = first_url.setdefault(header.member_id, url)
        # An endpoint that stops responding proves nothing; learners do not serve MemberList.
        with suppress(WireError):
            if first != url and await _are_copies(client, first, url):
                messages.append(
                    f"{url} and {first} are separate copies of member {header.member_id:x}"
                )
            elif status.leader not in {0, leader_id} and (
                all(status.leader != member.ID for member in listed.members)
                or listed.header.member_id not in await _members_at(client, url)
            ):
                messages.append(
                    f"{url} belongs to a separate cluster with the same id {cluster_id:x}"
                )
    return tuple(messages)


async def _are_copies(client: Client, first: str, second: str) -> bool:
    """Return whether two URLs that report the same member ID are different processes."""
    before, between, after = [
        await client.maintenance.status(url, timeout_s=REQUEST_TIMEOUT_S)
        for url in (first, second, first)
    ]
    member_id = before.header.member_id
    if not member_id == between.header.member_id == after.header.member_id:
        return False  # a load balancer
    # These never decrease within one process.
    if not (
        before.raftTerm <= between.raftTerm <= after.raftTerm
        and before.header.revision <= between.header.revision <= after.header.revision
    ):
        return True
    # Each copy has published its own name and client URLs.
    records = [(await _members_at(client, url)).get(member_id) for url in (first, second, first)]
    return records[1] not in (records[0], records[2])


async def _members_at(client: Client, url: str) -> dict[int, Member]:
    async with client.at(url) as single:
        listed = await single.cluster.member_list(linearizable=False, timeout_s=REQUEST_TIMEOUT_S)
    return {member.ID: member for member in listed.members}


def _member_view(
    member: Member,
    cluster_id: int,
    endpoints: Iterable[str],
    responses: dict[str, StatusResponse | str],
) -> MemberView:
    """Match a member with its Status response by ID, whichever URL that came from.

    A URL such as http://localhost:2379 may lead to a different member than the one advertising it.
    """
    reached, error = None, ""
    for url in (*endpoints, *member.clientURLs):
        response = responses[url]
        if isinstance(response, str):
            error = error or (response if url in member.clientURLs else "")
        elif (response.header.cluster_id, response.header.member_id) == (cluster_id, member.ID):
            reached = (url, response)
            break
    return MemberView(
        id=member.ID,
        name=member.name,
        peer_urls=tuple(member.peerURLs),
        client_urls=tuple(member.clientURLs),
        is_learner=member.isLearner,
        endpoint=reached[0] if reached else "",
        status=reached[1] if reached else None,
        error="" if reached else error or "another member responds at its client URLs",
    )


def _leader(statuses: Sequence[StatusResponse], voters_count: int) -> int:
    """Return the leader that a majority of the voting members reports, or 0."""
    votes = Counter(status.leader for status in statuses if status.leader and not status.isLearner)
    for leader_id, count in votes.most_common(1):
        if 2 * count > voters_count:
            return leader_id
    return 0


async def _with_alarms(client: Client, view: ClusterView) -> ClusterView:
    """Read the alarms. That is a proposal, which a leader change may drop, so it is retried."""
    deadline_s = monotonic_s() + 1.5 * REQUEST_TIMEOUT_S
    while True:
        try:
            response = await client.maintenance.alarms(timeout_s=REQUEST_TIMEOUT_S)
        except NO_QUORUM as error:
            if not view.has_quorum or monotonic_s() > deadline_s:
                return replace(view, alarms_error=reason_of(error))
            await asyncio.sleep(POLL_S)
        else:
            return replace(view, alarms=tuple(response.alarms))
