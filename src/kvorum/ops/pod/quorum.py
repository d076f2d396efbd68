"""A Pod's calls to the running cluster: finds a voter that has a quorum, and removes members."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlsplit

from kvorum.client import Client
from kvorum.client.calls.dial import DIAL_TIMED_OUT
from kvorum.client.calls.endpoint import MemberUrl
from kvorum.client.calls.methods import MEMBER_LIST
from kvorum.client.errors import ConnectDeadlineError, DeadlineExceededError
from kvorum.errors import AuthFailedError, WireError
from kvorum.ops.members.execute import disarm_alarms, remove_member
from kvorum.ops.members.plan import check_can_remove
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod.decision import is_surplus
from kvorum.ops.pod.facts import FOREIGN_POD, Members, Peer
from kvorum.ops.pod.password import client_with_password
from kvorum.ops.pod.release import Release
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.ops.status.connection_errors import is_auth_error, reason_of
from kvorum.ops.status.http_probes import parse_metrics
from kvorum.ops.status.invocation import Invocation
from kvorum.proto.rpc_pb2 import MemberListRequest

METRICS_PORT: Final = 2381
ANSWER_S_MIN: Final = 3.0
ANSWER_S_MAX: Final = 12.0
"""A Pod's time for a handshake, a login and the list. Each timeout doubles it.

It starts short, because Pods that are down delay the start of a member.
"""
LAST_ATTEMPT_S: Final = 2.0
"""The end of that time, in which no attempt begins."""


@dataclass(frozen=True)
class Quorum:
    """The members, and a client that reaches only the voter that has listed them."""

    release: Release
    client: Client
    url: MemberUrl
    members: Members

    async def remove(self, member_id: int) -> None:
        """Remove a member. Its alarms go first: a Pod that is killed in between has no journal."""
        listed = await self.client.maintenance.alarms()
        await disarm_alarms(self.client, [a for a in listed.alarms if a.memberID == member_id])
        await remove_member(self.client, member_id)

    async def shrink(self, replicas: int | None) -> None:
        """Remove one surplus member, or move the leadership to a Pod that stays and will."""
        view = await fetch_cluster_status(self.client)
        ordinals = {one.id: self.release.ordinal_at(one.peer_urls) for one in view.members}
        surplus = [one for one in view.members if is_surplus(ordinals[one.id], replicas)]
        check_can_remove(view, surplus)  # those that stay must be a quorum on their own
        leader = view.member(view.leader_id)
        if leader and leader in surplus:
            staying = next(member for member in view.healthy if member not in surplus)
            await self.client.maintenance.move_leader(staying.id, leader.endpoint)
        elif surplus:
            first = min(surplus, key=lambda one: (one in view.healthy, -ordinals[one.id]))
            await self.remove(first.id)


@dataclass(frozen=True)
class Miss:
    """Why a Pod has not listed the members."""

    reason: str
    is_denied: bool = False


class QuorumFinder:
    """Keeps a client for each Pod while that answers, so a look needs no handshake and no login."""

    def __init__(
        self,
        release: Release,
        invocation: Invocation,
        read_password: Callable[[], str] | None = None,
    ) -> None:
        self._release = release
        self._invocation = invocation
        self._read_password = read_password
        self._clients: dict[int, Client] = {}
        self._answer_s: dict[int, float] = {}

    async def aclose(self) -> None:
        while self._clients:
            await self._clients.popitem()[1].close()

    async def find(
        self, cluster_id: int, ordinals: Sequence[int], misses: dict[int, Miss]
    ) -> Quorum | None:
        """Ask these Pods at once. Each that fails is added to `misses`."""
        return await _first_found(self._ask(cluster_id, one, misses) for one in ordinals)

    async def is_answering(self, quorum: Quorum, member_id: int) -> bool:
        """Return whether a member answers the quorum's voter.

        A Pod cannot ask its predecessor directly: their common name leads to the Pod itself.
        """
        voter_id = quorum.url.member_id
        if voter_id == member_id:
            return True
        active = f'etcd_network_active_peers{{Local="{voter_id:x}",Remote="{member_id:x}"}}'
        # A user's flags can take HTTP off the first port, and a NetworkPolicy can close the second.
        for url in (quorum.url, f"http://{urlsplit(quorum.url).hostname}:{METRICS_PORT}"):
            metrics = await self._invocation.http_get(url, "/metrics")
            with suppress(KeyError, ValueError):
                return bool(parse_metrics(metrics.decode(errors="replace"))[active])
        raise OperationError(f"{quorum.url}/metrics does not say whether {member_id:x} still runs")

    async def _ask(self, cluster_id: int, ordinal: int, misses: dict[int, Miss]) -> Quorum | None:
        url = self._release.client_url.format(ordinal)
        if ordinal not in self._clients:
            self._clients[ordinal] = self._new_client(url)
        client, answer_s = self._clients[ordinal], self._answer_s.get(ordinal, ANSWER_S_MIN)
        try:
            if quorum := await self._list_members(client, url, cluster_id, answer_s):
                return quorum
            misses[ordinal] = Miss(f"{url}: it is not of this cluster")
        except WireError as error:
            is_denied = isinstance(error, AuthFailedError) or is_auth_error(error)
            misses[ordinal] = Miss(f"{url}: {reason_of(error)}", is_denied)
            longer_s = min(2 * answer_s, ANSWER_S_MAX)
            self._answer_s[ordinal] = longer_s if _may_be_slow(error) else ANSWER_S_MIN
        await self._clients.pop(ordinal).close()  # the address or the credentials may be new
        return None

    def _new_client(self, url: str) -> Client:
        if self._read_password is None:
            return self._invocation.client.at(url)
        return client_with_password(self._invocation, self._read_password(), url)

    async def _list_members(
        self, client: Client, url: str, cluster_id: int, answer_s: float
    ) -> Quorum | None:
        """Return None if the Pod at `url` is no member of this cluster and release."""
        listed = await client.transport.unary(
            MEMBER_LIST,
            MemberListRequest(linearizable=True),
            endpoint=url,
            timeout_s=answer_s,
            search_s=answer_s - LAST_ATTEMPT_S,
        )
        members = {
            member.ID: Peer(
                ordinal=self._release.ordinal_at(member.peerURLs),
                is_learner=member.isLearner,
                peer_urls=tuple(member.peerURLs),
            )
            for member in listed.members
        }
        # A stale name may lead to another cluster, now or at the next connection. In a copy of the
        # namespace, that can be the original, which has the same ID.
        voter = members.get(listed.header.member_id)
        if listed.header.cluster_id != cluster_id or not voter or voter.ordinal == FOREIGN_POD:
            return None
        voter_url = MemberUrl.of(url, listed.header.member_id)
        client.use_endpoints([voter_url])
        return Quorum(self._release, client, voter_url, members)


def _may_be_slow(error: WireError) -> bool:
    """Return whether the time ran out in silence, unlike for a refusal or an unknown name."""
    cause = error.connection_error if isinstance(error, ConnectDeadlineError) else error
    return cause.message in {DIAL_TIMED_OUT, DeadlineExceededError.text}


async def _first_found(calls: Iterable[Coroutine[Any, Any, Quorum | None]]) -> Quorum | None:
    tasks = [asyncio.create_task(call) for call in calls]
    try:
        pending = set(tasks)
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if quorum := task.result():
                    return quorum
        return None
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
