"""A cluster as its members tell it: who is there, who leads, what is wrong.

Only the client API is asked, so a cluster may have members of Kvorum and of stock etcd.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvorum.client import Client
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
"""What a call that needs a majority ends with when there is none. The second: a member of 3.4 may
answer a moment before our time is over, with the code Unknown."""
ANSWER_S_MAX = 3.0
"""A member that says nothing for so long counts as gone."""
REFUSED_S = 0.5
"""By then it is known whether somebody listens."""
LAG_ENTRIES_MAX = 5_000
"""A member that has applied so many entries fewer than another is behind."""


@dataclass(frozen=True)
class MemberView:
    """One member: what the cluster knows of it, and what it says of itself."""

    id: int
    name: str
    """Empty: it has never been started."""
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool
    endpoint: str = ""
    """Where it answered: an endpoint of the client, or one of its client URLs."""
    status: StatusResponse | None = None
    """None: no answer."""
    error: str = ""
    """Why there is no answer."""

    @property
    def label(self) -> str:
        """Its name, or its id if it has no name that can be typed."""
        return self.name if self.name and self.name.isprintable() else f"{self.id:x}"

    @property
    def applied_index(self) -> int:
        """Before 3.4 a member tells only its commit index."""
        return (self.status.raftAppliedIndex or self.status.raftIndex) if self.status else 0

    def has_id(self, word: str) -> bool:
        return word in {f"{self.id:x}", f"{self.id:016x}"}


@dataclass(frozen=True)
class ClusterView:
    """All members at about the same moment."""

    id: int
    members: tuple[MemberView, ...]
    leader_id: int
    """0: a majority knows none."""
    revision: int
    alarms: tuple[AlarmMember, ...] = ()
    foreign_endpoints: tuple[str, ...] = ()
    """One sentence for each of the client's endpoints that belongs to another cluster."""

    @property
    def voters(self) -> tuple[MemberView, ...]:
        return tuple(one for one in self.members if not one.is_learner)

    @property
    def learners(self) -> tuple[MemberView, ...]:
        return tuple(one for one in self.members if one.is_learner)

    @property
    def quorum(self) -> int:
        """How many voters must run."""
        return len(self.voters) // 2 + 1

    @property
    def healthy(self) -> tuple[MemberView, ...]:
        """The voters that answer and know the leader."""
        return tuple(
            one
            for one in self.voters
            if one.status is not None and self.leader_id and one.status.leader == self.leader_id
        )

    @property
    def has_quorum(self) -> bool:
        return len(self.healthy) >= self.quorum

    def member(self, member_id: int) -> MemberView | None:
        return next((one for one in self.members if one.id == member_id), None)

    def named(self, word: str) -> list[MemberView]:
        """The members that a user may mean by a name, an id or a URL."""
        found = [one for one in self.members if word and one.name == word]
        return found or [
            one
            for one in self.members
            if one.has_id(word) or word in (*one.peer_urls, *one.client_urls)
        ]

    def require_one_cluster(self) -> None:
        """Refuse to go on if a request could reach another cluster than this one.

        Raises:
            RefusedError
        """
        if self.foreign_endpoints:
            raise RefusedError(
                "; ".join(self.foreign_endpoints), "pass the endpoints of one cluster only"
            )

    def require_version(
        self, what: str, since: Version = OLDEST_STOCK, instead: str = ""
    ) -> Version:
        """Return the lowest minor version of the members, if `what` works with all of them.

        Raises:
            RefusedError
        """
        known = [parse_version(one.status.version).cluster for one in self.members if one.status]
        for version in known:
            if not since <= version <= NEWEST_STOCK:
                raise RefusedError(
                    f"{what} works with etcd {since.short} to {NEWEST_STOCK.short}, and a member"
                    f" runs {version.short}",
                    instead if version < since else "use a later release of Kvorum",
                )
        return min(known, default=since)

    def check_well(self) -> list[str]:
        """What is wrong, in words; empty: the cluster is well."""
        wrong = list(self.foreign_endpoints)
        if not self.leader_id:
            wrong.append("there is no leader")
        if not self.has_quorum:
            wrong.append(
                f"{len(self.healthy)} of {len(self.voters)} voting members are well, "
                f"and {self.quorum} are needed for a majority"
            )
        applied = max((one.applied_index for one in self.members), default=0)
        for one in self.members:
            if one.status is None:
                wrong.append(
                    f"{one.label} does not answer: {one.error}"
                    if one.name
                    else f"{one.label} has not been started ({', '.join(one.peer_urls)})"
                )
            elif one.status.leader != self.leader_id:
                wrong.append(f"{one.label} knows no leader, or another one")
            elif (behind := applied - one.applied_index) > LAG_ENTRIES_MAX:
                wrong.append(f"{one.label} is {behind} entries behind")
        for alarm in self.alarms:
            member = self.member(alarm.memberID)
            label = member.label if member else f"{alarm.memberID:x}"
            wrong.append(f"{label} has raised the alarm {alarm_name(alarm.alarm)}")
        return wrong


async def look(client: Client) -> ClusterView:
    """Ask every member how it is.

    Works without a quorum too: then the members are those that one member knows.

    Raises:
        WireError: no endpoint answers.
    """
    listed = await _list_members(client)
    urls = [*client.endpoints, *(url for one in listed.members for url in one.clientURLs)]
    answers = dict(await asyncio.gather(*(_ask(client, url) for url in dict.fromkeys(urls))))
    members = tuple(
        _view_of(one, listed.header.cluster_id, client.endpoints, answers)
        for one in sorted(listed.members, key=lambda one: (one.name, one.ID))
    )
    statuses = [one.status for one in members if one.status is not None]
    leader_id = _leader(statuses, sum(not one.is_learner for one in members))
    return ClusterView(
        id=listed.header.cluster_id,
        members=members,
        leader_id=leader_id,
        revision=max((one.header.revision for one in statuses), default=0),
        alarms=await _alarms(client),
        foreign_endpoints=await _foreign_endpoints(client, listed, leader_id, answers),
    )


def client_of(client: Client, member: MemberView) -> Client:
    """A client that speaks to this member alone, as the same user and with the same TLS.

    Raises:
        ConfigError: the member has told no client URL: it was never started.
    """
    return client.at(*([member.endpoint] if member.endpoint else member.client_urls))


async def _list_members(client: Client) -> MemberListResponse:
    try:
        return await client.cluster.member_list(timeout_s=ANSWER_S_MAX)
    except NO_QUORUM:  # perhaps for want of one, which this does not need
        return await client.cluster.member_list(linearizable=False, timeout_s=ANSWER_S_MAX)


async def _ask(client: Client, url: str) -> tuple[str, StatusResponse | str]:
    """The status of who answers at `url`, or why nobody does."""
    answer: StatusResponse | str = ""
    for timeout_s in (REFUSED_S, ANSWER_S_MAX - REFUSED_S):
        try:
            return url, await client.maintenance.status(url, timeout_s=timeout_s)
        except WireError as error:
            answer = reason_of(error)
        if "refused" in answer:  # nobody listens there, and more time would not help
            break
    return url, answer


async def _foreign_endpoints(
    client: Client,
    listed: MemberListResponse,
    leader_id: int,
    answers: dict[str, StatusResponse | str],
) -> tuple[str, ...]:
    """Find the endpoints that do not belong to the cluster of `listed`.

    Cluster ids are not enough: a copied data directory and --force-new-cluster keep the id.
    """
    cluster_id, sentences = listed.header.cluster_id, []
    first_url: dict[int, str] = {}
    for url in dict.fromkeys(client.endpoints):
        status = answers[url]
        if isinstance(status, str):
            continue
        header = status.header
        if header.cluster_id != cluster_id:
            sentences.append(f"{url} belongs to cluster {header.cluster_id:x}, not {cluster_id:x}")
            continue
        first = first_url.setdefault(header.member_id, url)
        # An endpoint that stops answering proves nothing; learners do not list members.
        with suppress(WireError):
            if first != url and await _are_copies(client, first, url):
                sentences.append(
                    f"{url} and {first} are separate copies of member {header.member_id:x}"
                )
            elif status.leader not in {0, leader_id} and (
                all(status.leader != one.ID for one in listed.members)
                or listed.header.member_id not in await _members_at(client, url)
            ):
                sentences.append(
                    f"{url} belongs to a separate cluster with the same id {cluster_id:x}"
                )
    return tuple(sentences)


async def _are_copies(client: Client, first: str, second: str) -> bool:
    """Whether two URLs that answer with one member id lead to different processes."""
    before, between, after = [
        await client.maintenance.status(url, timeout_s=ANSWER_S_MAX)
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
    async with client.at(url) as alone:
        listed = await alone.cluster.member_list(linearizable=False, timeout_s=ANSWER_S_MAX)
    return {one.ID: one for one in listed.members}


def _view_of(
    member: Member,
    cluster_id: int,
    endpoints: Iterable[str],
    answers: dict[str, StatusResponse | str],
) -> MemberView:
    """A member with its answer, wherever it came from.

    A URL such as http://localhost:2379 may lead to another member than the one that tells it.
    """
    found, error = None, ""
    for url in (*endpoints, *member.clientURLs):
        answer = answers[url]
        if isinstance(answer, str):
            error = error or (answer if url in member.clientURLs else "")
        elif (answer.header.cluster_id, answer.header.member_id) == (cluster_id, member.ID):
            found = (url, answer)
            break
    return MemberView(
        id=member.ID,
        name=member.name,
        peer_urls=tuple(member.peerURLs),
        client_urls=tuple(member.clientURLs),
        is_learner=member.isLearner,
        endpoint=found[0] if found else "",
        status=found[1] if found else None,
        error="" if found else error or "another member answers at its client URLs",
    )


def _leader(statuses: Sequence[StatusResponse], voters_count: int) -> int:
    """The leader that a majority of the voters knows; 0: there is none."""
    told = Counter(one.leader for one in statuses if one.leader and not one.isLearner)
    for leader_id, count in told.most_common(1):
        if 2 * count > voters_count:
            return leader_id
    return 0


async def _alarms(client: Client) -> tuple[AlarmMember, ...]:
    try:
        return tuple((await client.maintenance.alarms(timeout_s=ANSWER_S_MAX)).alarms)
    except NO_QUORUM:  # which is told of anyway
        return ()
