"""Handlers of the Cluster service, MoveLeader and Downgrade.

Source: etcd server (api/v3rpc/member, maintenance);
docs/facts/peer.md, "Leadership" and "Reconfiguration".
"""

from collections.abc import Sequence
from typing import Any, Final

from kvorum.cluster.member import Member
from kvorum.errors import Code, MemberBadUrlsError, StatusError, WireError
from kvorum.proto.rpc_pb2 import DowngradeRequest
from kvorum.server.api.parts import MemberParts

UNKNOWN_METHOD: Final = "etcdserver: unknown method"
PEER_URLS_MAX: Final = 1000
"""Per request. Validating the 100,000 that fit in one would block the event loop."""


def check_url_count(peer_urls: Sequence[str]) -> None:
    if len(peer_urls) > PEER_URLS_MAX:
        raise MemberBadUrlsError


class ClusterApi:
    """Implements `ClusterServer`."""

    def __init__(self, parts: MemberParts) -> None:
        self._state = parts.state
        self._node = parts.node
        self._reads = parts.reads
        self._membership = parts.membership
        self._counters = parts.counters

    def members(self) -> list[dict[str, Any]]:
        return [_fields(member) for member in self._state.cluster.members()]

    async def member_add(self, peer_urls: Sequence[str], *, is_learner: bool) -> dict[str, Any]:
        check_url_count(peer_urls)
        added = await self._membership.reconfiguration.add(peer_urls, is_learner=is_learner)
        return _fields(added)

    async def member_remove(self, member_id: int) -> None:
        await self._membership.reconfiguration.remove(member_id)

    async def member_update(self, member_id: int, peer_urls: Sequence[str]) -> None:
        check_url_count(peer_urls)
        member = self._state.cluster.member(member_id)
        if member is None or member.is_learner:
            await self._reads.wait_linearizable()  # the change repeats the member's current role
        await self._membership.reconfiguration.update(member_id, peer_urls)

    async def member_promote(self, member_id: int, token: str = "") -> None:
        membership, counters = self._membership, self._counters
        if not self._node.is_leader():
            await membership.leader_forwarder.promote(member_id, token)  # the leader counts it
            return
        try:
            # The learner's published attributes may not be applied here yet.
            await self._reads.wait_linearizable()
            await membership.reconfiguration.promote(member_id)
        except WireError as error:
            reason = error.message
            failures = counters.promote_failures
            failures[reason] = failures.get(reason, 0) + 1
            raise
        counters.promote_successes += 1

    async def move_leader(self, target_id: int) -> None:
        await self._membership.leadership.move(target_id)

    async def downgrade(self, request: DowngradeRequest) -> str:
        downgrading = self._membership.downgrading
        if request.action == DowngradeRequest.VALIDATE:
            return await downgrading.validate(request.version)
        if request.action == DowngradeRequest.ENABLE:
            return await downgrading.enable(request.version)
        if request.action == DowngradeRequest.CANCEL:
            return await downgrading.cancel()
        raise StatusError(Code.UNKNOWN, UNKNOWN_METHOD)


def _fields(member: Member) -> dict[str, Any]:
    """Return the fields of `etcdserverpb.Member`."""
    return {
        "ID": member.id,
        "name": member.name,
        "peerURLs": member.peer_urls,
        "clientURLs": member.client_urls,
        "isLearner": member.is_learner,
    }
