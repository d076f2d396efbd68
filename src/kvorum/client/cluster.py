"""The Cluster API: listing and changing members."""

import asyncio
import logging
import weakref
from collections.abc import Sequence
from contextlib import suppress

from kvorum.base.option import listed
from kvorum.client.background import PerLoop, spawn, stop
from kvorum.client.calls.call import DEFAULT, Service, Timeout
from kvorum.client.calls.methods import (
    MEMBER_ADD,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
)
from kvorum.client.calls.transport import Transport
from kvorum.client.errors import ClientClosedError
from kvorum.errors import KvorumError, WireError
from kvorum.proto.rpc_pb2 import (
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
    MemberUpdateRequest,
    MemberUpdateResponse,
)

_log = logging.getLogger("kvorum.client")


class Cluster(Service):
    """Membership operations, available as `Client.cluster`.

    The response to a change lists the members after the change.
    """

    __slots__ = ()

    async def member_list(
        self, *, linearizable: bool = True, timeout_s: Timeout = DEFAULT
    ) -> MemberListResponse:
        """Return the members. With `linearizable=False`, it needs no quorum but may be stale."""
        request = MemberListRequest(linearizable=linearizable)
        return await self._call(MEMBER_LIST, request, timeout_s)

    async def sync(self, *, timeout_s: Timeout = DEFAULT) -> tuple[str, ...]:
        """Replace the client's endpoints with the members' client URLs, and return them.

        Learners and unstarted members are excluded. If there are no URLs, the endpoints are kept.
        Source: etcd client/v3, Client.Sync.
        """
        response = await self.member_list(timeout_s=timeout_s)
        urls = [
            url
            for member in response.members
            if member.name and not member.isLearner
            for url in member.clientURLs
        ]
        if urls:
            self._transport.use_endpoints(urls)
        return tuple(endpoint.text for endpoint in self._transport.ring.endpoints)

    async def member_add(
        self, peer_urls: Sequence[str], *, learner: bool = False, timeout_s: Timeout = DEFAULT
    ) -> MemberAddResponse:
        """Add a member, or a non-voting learner. Start its process afterwards.

        Raises:
            MemberBadUrlsError: A peer URL is invalid.
            PeerUrlExistsError: Another member has one of the peer URLs.
            TooManyLearnersError: The cluster has reached `--max-learners`.
            MemberNotEnoughStartedError: Too few members have started to keep quorum.
            UnhealthyClusterError: Too few members are connected to keep quorum safely.
        """
        request = MemberAddRequest(peerURLs=listed(peer_urls), isLearner=learner)
        return await self._call(MEMBER_ADD, request, timeout_s)

    async def member_remove(
        self, member_id: int, *, timeout_s: Timeout = DEFAULT
    ) -> MemberRemoveResponse:
        """Remove a member permanently. Its process exits.

        Raises:
            MemberNotFoundError: The member does not exist.
            MemberNotEnoughStartedError: Too few started members would remain for quorum.
            UnhealthyClusterError: Too few connected members would remain for quorum.
        """
        request = MemberRemoveRequest(ID=member_id)
        return await self._call(MEMBER_REMOVE, request, timeout_s)

    async def member_update(
        self, member_id: int, peer_urls: Sequence[str], *, timeout_s: Timeout = DEFAULT
    ) -> MemberUpdateResponse:
        """Change a member's peer URLs.

        Raises:
            MemberNotFoundError: The member does not exist.
            MemberBadUrlsError: A peer URL is invalid.
            PeerUrlExistsError: Another member has one of the peer URLs.
        """
        request = MemberUpdateRequest(ID=member_id, peerURLs=listed(peer_urls))
        return await self._call(MEMBER_UPDATE, request, timeout_s)

    async def member_promote(
        self, member_id: int, *, timeout_s: Timeout = DEFAULT
    ) -> MemberPromoteResponse:
        """Promote a learner to a voting member.

        Raises:
            MemberNotFoundError: The member does not exist.
            MemberNotLearnerError: The member is not a learner.
            LearnerNotReadyError: The learner has not caught up with the leader.
        """
        request = MemberPromoteRequest(ID=member_id)
        return await self._call(MEMBER_PROMOTE, request, timeout_s)


class AutoSync:
    """Calls `Cluster.sync` at an interval, on each event loop from its first dial on."""

    def __init__(self, transport: Transport, interval_s: float) -> None:
        self._transport = weakref.ref(transport)
        """Weak, so that the task does not keep a client alive that is never closed."""
        self._interval_s = interval_s
        self._tasks = PerLoop(set[asyncio.Task[None]])
        self._is_closed = False
        transport.channels.on_dial = self.start

    def start(self) -> None:
        if not self._is_closed and not (tasks := self._tasks.get()):
            tasks.add(task := spawn(self._run(), "kvorum-sync", self._report))
            task.add_done_callback(tasks.discard)

    async def close(self) -> None:
        self._is_closed = True
        await stop(*self._tasks.get())

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._interval_s)
            if self._is_closed or (transport := self._transport()) is None:
                return
            with suppress(KvorumError):  # keep the current endpoints
                await Cluster(transport).sync()
            del transport  # no strong reference during the sleep

    def _report(self, error: WireError) -> None:
        if not isinstance(error, ClientClosedError):
            _log.warning("the endpoints are no longer refreshed: %s", error)
