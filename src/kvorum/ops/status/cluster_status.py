"""Cluster status as the members report it: membership, leader, alarms and health problems.

It uses only the client API, so the cluster may mix Kvorum and stock etcd members.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from kvorum.client import Client, parse_endpoint
from kvorum.client.calls.endpoint import MemberUrl
from kvorum.errors import StatusError, UnavailableError, WireError
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status import member_reads
from kvorum.ops.status.connection_errors import is_auth_error, reason_of
from kvorum.ops.status.foreign_endpoints import find_foreign_endpoints
from kvorum.ops.status.member_reads import applied_index, list_members, read_revision, wait_applied
from kvorum.proto.alarms import DATABASE_DAMAGED, DISK_STALLED, alarm_name
from kvorum.proto.rpc_pb2 import (
    NOSPACE,
    AlarmMember,
    Member,
    MemberListResponse,
    StatusResponse,
)
from kvorum.proto.versions import NEWEST_STOCK, OLDEST_STOCK, Version, parse_version
from kvorum.runtime.clock import monotonic_s

NO_QUORUM = (UnavailableError, StatusError)
"""The errors of a request that needs quorum when there is none.

StatusError is included because a 3.4 member may respond with the code Unknown just before the
client's deadline.
"""
REQUEST_TIMEOUT_S = member_reads.REQUEST_TIMEOUT_S
REFUSED_S = 0.5
"""Long enough to learn whether a connection is refused."""
ELECTION_S_MAX = 3.0
"""How long a reachable quorum may be without a leader: an election takes 1 to 2 s by default."""
HEARTBEAT_S_MAX = 0.3
"""How long a member may take to hear of a new leader."""
POLL_S = 0.1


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
    """The URL at which it responded. A call to it checks that it still leads to this member."""
    status: StatusResponse | None = None
    """None if it is unreachable."""
    error: str = ""
    """Why it is unreachable."""
    read_error: str = ""
    """Why its linearizable read failed. A learner serves none, and must catch up instead."""

    @property
    def label(self) -> str:
        """Its name, or its ID if the name is empty or unprintable."""
        return self.name if self.name and self.name.isprintable() else f"{self.id:x}"

    @property
    def applied_index(self) -> int:
        return applied_index(self.status) if self.status else 0

    @property
    def is_disk_stalled(self) -> bool:
        return DISK_STALLED in (self.read_error, *(self.status.errors if self.status else ()))

    @property
    def is_damaged(self) -> bool:
        return self.status is not None and DATABASE_DAMAGED in self.status.errors

    def has_id(self, word: str) -> bool:
        return word in {f"{self.id:x}", f"{self.id:016x}"}


@dataclass(frozen=True)
class ClusterView:
    """The status of all members at about the same moment."""

    id: int
    members: tuple[MemberView, ...]
    leader_id: int
    """0 if no quorum is known to agree on a leader."""
    revision: int
    alarms: tuple[AlarmMember, ...] = ()
    foreign_endpoints: tuple[str, ...] = ()
    """A message for each of the client's endpoints that belongs to another cluster."""
    stray_endpoints: tuple[tuple[str, str], ...] = ()
    """Each of the client's endpoints at which no member responds, with a message.

    It may be outdated, or the machine of a member that the cluster should have. Only the operator
    knows which, so it is no problem that stops an operation, but the health is not verified.
    """
    alarms_error: str = ""
    """Why the alarms are unknown."""
    divergences: tuple[str, ...] = ()
    """A message for each member whose linearizable read is older than another member's."""
    has_committed: bool = False
    """The cluster has committed an entry for us, whichever members we can reach."""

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
        """The members that count for the quorum, and whose database is not damaged."""
        return tuple(member for member in self.voting if not member.is_damaged)

    @property
    def voting(self) -> tuple[MemberView, ...]:
        """The voters that agree on the leader and serve a linearizable read."""
        return tuple(
            member for member in self.voters if self.leader_id and not self._outage_of(member)
        )

    @property
    def has_quorum(self) -> bool:
        return self.has_committed or len(self.voting) >= self.quorum

    @property
    def out_of_reach(self) -> tuple[MemberView, ...]:
        """The unreachable members, if the quorum works without enough reachable voters.

        Some of them must then be running, so this machine cannot tell which are down.
        """
        silent = tuple(member for member in self.members if member.name and member.status is None)
        reachable = sum(member.status is not None for member in self.voters)
        return silent if self.has_committed and reachable < self.quorum else ()

    @property
    def remedy(self) -> str:
        """The next step if `find_problems` finds any."""
        if self.out_of_reach:
            return "pass a URL of each member in --endpoints, or run this on a member's machine"
        return "`kvorum doctor` names the remedy"

    @property
    def client_urls(self) -> list[str]:
        return [url for member in self.members for url in member.client_urls]

    @property
    def nospace_alarms(self) -> list[AlarmMember]:
        return [alarm for alarm in self.alarms if alarm.alarm == NOSPACE]

    @property
    def oldest_version(self) -> Version:
        """The lowest minor version of the reachable members."""
        return min(self._versions(), default=OLDEST_STOCK)

    def _versions(self) -> list[Version]:
        return [parse_version(one.status.version).cluster for one in self.members if one.status]

    def member(self, member_id: int) -> MemberView | None:
        return next((member for member in self.members if member.id == member_id), None)

    def label_of(self, member_id: int) -> str:
        member = self.member(member_id)
        return member.label if member else f"{member_id:x}"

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
        for version in self._versions():
            if not since <= version <= NEWEST_STOCK:
                raise RefusedError(
                    f"{what} works with etcd {since.short} to {NEWEST_STOCK.short}, and a member"
                    f" runs {version.short}",
                    instead if version < since else "use a later release of Kvorum",
                )
        return min(self._versions(), default=since)

    def problem_of(self, member: MemberView) -> str:
        """Return why a member is unhealthy; empty if it is not."""
        damage = f"{member.label} has a damaged database" if member.is_damaged else ""
        return self._outage_of(member) or damage

    def _outage_of(self, member: MemberView) -> str:
        """Return why a member does not follow the leader; empty if it does."""
        label = member.label
        if member in self.out_of_reach:
            return f"{label} cannot be checked from here: {member.error}"
        if member.status is None:
            if member.name:
                return f"{label} is unreachable: {member.error}"
            return f"{label} has not been started ({', '.join(member.peer_urls)})"
        if member.is_disk_stalled:
            return f"{label} cannot write: its disk is stalled"
        if member.status.leader != self.leader_id:
            return f"{label} has no leader, or a different one"
        if member.read_error:
            behind = max(one.applied_index for one in self.members) - member.applied_index
            fails = "does not replicate" if member.is_learner else "fails a linearizable read"
            return f"{label} is {behind} entries behind, and {fails}: {member.read_error}"
        return ""

    def find_problems(self, *, nospace: bool = True) -> list[str]:
        """Return a message for each health problem; empty if the cluster is known to be healthy.

        Pass `nospace=False` for an operation that also works during that alarm.
        """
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
        problems += filter(None, map(self.problem_of, self.members))
        problems += self.divergences
        for alarm in self.alarms:
            if nospace or alarm.alarm != NOSPACE:
                label = self.label_of(alarm.memberID)
                problems.append(f"{label} has an active {alarm_name(alarm.alarm)} alarm")
        return problems


async def fetch_cluster_status(client: Client, *, ignored: Iterable[str] = ()) -> ClusterView:
    """Fetch the member list and the alarms, and check that every member replicates.

    It waits for an election in progress, which would look like a loss of quorum. It also works
    without quorum: the member list is then one member's local view. The URLs in `ignored` are known
    to lead to another cluster, and count as unreachable.

    Raises:
        WireError: no endpoint is reachable.
        RefusedError: the endpoint is a gRPC proxy.
    """
    listed = await client.cluster.member_list(linearizable=False, timeout_s=2 * REQUEST_TIMEOUT_S)
    if not listed.header.cluster_id:  # it lists itself
        reason = "the endpoint is a gRPC proxy, which hides the members"
        raise RefusedError(
            reason, "pass a member's own URL, or a TCP load balancer, as --endpoints"
        )
    known: dict[str, StatusResponse | str] = dict.fromkeys(ignored, "it is in another cluster")
    view, responses = await _poll_members(client, listed, known)
    if (source := _closest_to_leader(view)) is None:
        view = replace(view, alarms_error="there is no leader")
    else:
        # The alarms come first. Their entry brings the member list of `source` up to date, and
        # gives every member something to replicate, even in an idle cluster.
        alarms, error = await _read_alarms(client, view, source.endpoint)
        if error and view.has_quorum:  # a member may have stopped since it responded
            known = {url: reply for url, reply in responses.items() if isinstance(reply, str)}
            view, responses = await _poll_members(client, listed, known)
        with suppress(*NO_QUORUM):
            current = listed if error else await list_members(client, source.endpoint)
            if current.members != listed.members:
                listed = current
                view, responses = await _poll_members(client, listed, responses)
        view = replace(view, alarms=alarms, alarms_error=error, has_committed=not error)
        if view.out_of_reach and source.status:
            view = replace(view, leader_id=source.status.leader)
        if view.has_quorum:
            view = await _with_reads(client, view, source.endpoint)
    foreign = await find_foreign_endpoints(client, listed, view.leader_id, responses)
    stray = tuple(_find_stray_endpoints(view, client.endpoints, responses))
    return replace(view, foreign_endpoints=foreign, stray_endpoints=stray)


def _find_stray_endpoints(
    view: ClusterView, endpoints: Sequence[str], responses: dict[str, StatusResponse | str]
) -> Iterator[tuple[str, str]]:
    """Leave out the URLs of unreachable members and of other clusters, which are problems."""
    unreachable = {
        parse_endpoint(url).address
        for member in view.members
        if member.status is None
        for url in member.client_urls
    }
    for url in dict.fromkeys(endpoints):
        response = responses[url]
        if isinstance(response, str):
            if parse_endpoint(url).address not in unreachable:
                yield url, f"the endpoint {url} does not respond: {response}"
        elif response.header.cluster_id == view.id and not view.member(response.header.member_id):
            yield url, f"the endpoint {url} is {response.header.member_id:x}, which is no member"


async def _poll_members(
    client: Client, listed: MemberListResponse, known: dict[str, StatusResponse | str]
) -> tuple[ClusterView, dict[str, StatusResponse | str]]:
    """Return the members' Status, once they agree on a leader or have had the time to."""
    urls = [*client.endpoints, *(url for member in listed.members for url in member.clientURLs)]
    responses = known | await _fetch_statuses(client, (url for url in urls if url not in known))
    view, started_s = _view_of(listed, client.endpoints, responses), monotonic_s()
    is_stale = not view.has_quorum  # ask again: waiting for the unreachable may have taken seconds
    while is_stale or monotonic_s() - started_s < _time_to_agree_s(view):
        await asyncio.sleep(POLL_S)
        reached = [url for url, response in responses.items() if not isinstance(response, str)]
        responses |= await _fetch_statuses(client, reached)
        view, is_stale = _view_of(listed, client.endpoints, responses), False
    return view, responses


def _closest_to_leader(view: ClusterView) -> MemberView | None:
    """Return the leader, or else the most advanced voter that knows one and can write."""
    return max(
        (member for member in view.voters if member.status and member.status.leader),
        key=lambda one: (not one.is_disk_stalled, one.id == view.leader_id, one.applied_index),
        default=None,
    )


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


async def _fetch_statuses(client: Client, urls: Iterable[str]) -> dict[str, StatusResponse | str]:
    return dict(await asyncio.gather(*(fetch_status(client, url) for url in dict.fromkeys(urls))))


class ConnectionRefusal(str):
    """The reason for a missing status, if nothing listens at the URL."""


async def fetch_status(client: Client, url: str) -> tuple[str, StatusResponse | str]:
    """Return `url` with its Status response, or with the reason why there is none."""
    response: StatusResponse | str = ""
    for timeout_s in (REFUSED_S, REQUEST_TIMEOUT_S - REFUSED_S):
        try:
            return url, await client.maintenance.status(url, timeout_s=timeout_s)
        except WireError as error:
            response = reason_of(error)
        if "refused" in response:  # nothing is listening, so a longer timeout would not help
            return url, ConnectionRefusal(response)
    return url, response


def _member_view(
    member: Member,
    cluster_id: int,
    endpoints: Sequence[str],
    responses: dict[str, StatusResponse | str],
) -> MemberView:
    """Match a member with its Status response by ID, whichever URL that came from.

    A URL such as http://localhost:2379 may lead to a different member than the one advertising it.
    Still, the advertised URLs come first: an endpoint may be a load balancer.
    """
    reached, error = None, ""
    advertised = {parse_endpoint(url).address for url in member.clientURLs}
    given = (url for url in endpoints if parse_endpoint(url).address in advertised)
    for url in (*given, *member.clientURLs, *endpoints):
        response = responses[url]
        if isinstance(response, str):
            error = error or (response if url in member.clientURLs else "")
        elif (response.header.cluster_id, response.header.member_id) == (cluster_id, member.ID):
            reached = (url, response)
            break
    if not member.clientURLs:  # as after a restore
        error = "it has not been started, or has not yet published a client URL"
    return MemberView(
        id=member.ID,
        name=member.name,
        peer_urls=tuple(member.peerURLs),
        client_urls=tuple(member.clientURLs),
        is_learner=member.isLearner,
        endpoint=MemberUrl.of(reached[0], member.ID) if reached else "",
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


async def _read_alarms(
    client: Client, view: ClusterView, endpoint: str
) -> tuple[tuple[AlarmMember, ...], str]:
    """Return the alarms, or why they are unknown. A leader change may drop this proposal."""
    deadline_s = monotonic_s() + 1.5 * REQUEST_TIMEOUT_S
    while True:
        try:
            response = await client.maintenance.alarms(endpoint, timeout_s=REQUEST_TIMEOUT_S)
        except NO_QUORUM as error:
            if not view.has_quorum or monotonic_s() > deadline_s:
                return (), reason_of(error)
            await asyncio.sleep(POLL_S)
        else:
            return tuple(response.alarms), ""


async def _with_reads(client: Client, view: ClusterView, source: str) -> ClusterView:
    """Find the members that do not replicate, or that serve another history."""
    commit_index = max((one.status.raftIndex for one in view.members if one.status), default=0)
    if view.learners:
        with suppress(WireError):  # the index of the alarms' entry
            status = await client.maintenance.status(source, timeout_s=REQUEST_TIMEOUT_S)
            commit_index = max(commit_index, status.raftIndex)
    revisions: dict[int, int] = {}

    async def read(member: MemberView) -> MemberView:
        if member.is_disk_stalled:
            return replace(member, read_error=DISK_STALLED)
        if member.status is None or not member.status.leader:
            return member
        try:
            if not member.is_learner:
                with _suppress_auth_error():
                    revisions[member.id] = await read_revision(client, member.endpoint)
            # A read proves only that the entries have arrived, not that they are on disk.
            await wait_applied(client, member.endpoint, commit_index if member.is_learner else 0)
        except WireError as error:
            with suppress(WireError):  # the alarms' entry may have revealed a stalled disk
                status = await client.maintenance.status(member.endpoint, timeout_s=REFUSED_S)
                if DISK_STALLED in status.errors:
                    return replace(member, read_error=DISK_STALLED)
            return replace(member, read_error=reason_of(error))
        except TimeoutError:
            return replace(member, read_error="it has not caught up")
        return member

    first = await asyncio.gather(*map(read, view.members))
    newest = max(revisions.values(), default=0)
    # A member may have responded just before a write. A later read must not be older.
    late = [member for member in first if revisions.get(member.id, newest) < newest]
    second = {member.id: member for member in await asyncio.gather(*map(read, late))}
    members = tuple(second.get(member.id, member) for member in first)
    divergences = tuple(
        f"the members have diverged: {member.label} serves linearizable reads at revision"
        f" {revisions[member.id]}, another member at {newest}"
        for member in members
        if not member.read_error and revisions.get(member.id, newest) < newest
    )
    return replace(view, members=members, divergences=divergences)


@contextmanager
def _suppress_auth_error() -> Iterator[None]:
    """Accept a denied read, as `etcdctl endpoint health` does: it follows the ReadIndex."""
    try:
        yield
    except WireError as error:
        if not is_auth_error(error):
            raise
