"""Forwards to the leader the requests that only it can serve.

Only the leader knows lease TTLs and a learner's progress. A follower calls it on the peer port, and
retries until the request timeout, because leaders change.

Thousands of renewals may wait here, so waiting must cost next to nothing. An attempt has no timeout
of its own, since repeating it would only add to the load of a slow leader. It is abandoned when
another member leads. After a failure one call at a time tries again, and the others follow
once any call has had a response.

Source: etcd server (LeaseRenew, LeaseTimeToLive, PromoteMember, waitLeader).
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from kvorum.cluster.member import Member
from kvorum.cluster.members import Cluster
from kvorum.errors import (
    Code,
    LearnerNotReadyError,
    LeaseNotFoundError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NoLeaderError,
    NotLeaderError,
    RequestTimeoutError,
    StatusError,
    StoppedError,
    WireError,
    drop_tracebacks,
)
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import (
    PeerApiClient,
    PeerApiHandler,
    PeerError,
    PeerRefusedError,
)
from kvorum.server.scheduling.poller import POLL_INTERVAL_S, Poller

RETRY_S: Final = POLL_INTERVAL_S / 2
"""The least time between two retries, which allows one at each poll. etcd retries every 50 ms."""


class LeaderSource(Protocol):
    """The part of the Raft node that `LeaderForwarder` uses."""

    is_withdrawn: bool
    """It has left Raft over a stalled disk. Only `lease_leader_id` may still know a leader."""

    def leader_id(self) -> int: ...
    def lease_leader_id(self) -> int: ...


class LeaderForwarder:
    """Calls the leader, with retries until the request timeout.

    Args:
        queries: the peer API client; None without a network.
        stopping: set at shutdown.
    """

    def __init__(
        self,
        own_id: int,
        cluster: Cluster,
        node: LeaderSource,
        queries: PeerApiClient | None,
        *,
        stopping: asyncio.Event,
        timeout_s: float,
    ) -> None:
        self.local: PeerApiHandler
        """Serves the waiting lease calls once this member leads. Set before the start."""
        self._own_id = own_id
        self._cluster = cluster
        self._node = node
        self._queries = queries
        self._stopping = stopping
        self._timeout_s = timeout_s
        self._poller = Poller()
        self._responses = 0
        """The responses to all calls. A new one lets the calls that wait try again."""
        self._next_retry_s = 0.0

    async def lease_renew(self, lease_id: int, authorize: Callable[[], None] = lambda: None) -> int:
        """Renew a lease on the leader, and return its TTL. `authorize` precedes each attempt.

        Raises:
            LeaseNotFoundError
            UnavailableError: no leader responded in time.
        """

        def call(queries: PeerApiClient, leader: Member) -> Awaitable[int]:
            if leader.id == self._own_id:
                return self.local.lease_renew_here(lease_id)
            return self._while_leading(leader, queries.lease_renew(leader.peer_urls, lease_id))

        return await self._request(self._node.lease_leader_id, call, _to_lease_error, authorize)

    async def lease_time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseTtl:
        """Fetch a lease's TTL from the leader. Raises the errors of `lease_renew`."""

        def call(queries: PeerApiClient, leader: Member) -> Awaitable[LeaseTtl]:
            if leader.id == self._own_id:
                return self.local.lease_time_to_live_here(lease_id, with_keys=with_keys)
            attempt = queries.lease_time_to_live(leader.peer_urls, lease_id, with_keys=with_keys)
            return self._while_leading(leader, attempt)

        return await self._request(self._node.lease_leader_id, call, _to_lease_error)

    async def promote(self, member_id: int, token: str = "") -> None:
        """Ask the leader to promote a learner. With auth enabled it needs a root token.

        An attempt outlasts a change of leader, since its entry may still be committed.

        Raises:
            MemberNotFoundError, MemberNotLearnerError, LearnerNotReadyError
            UnavailableError: no leader responded in time.
        """
        await self._request(
            self._node.leader_id,
            lambda queries, leader: queries.promote(leader.peer_urls, member_id, token),
            _to_promote_error,
        )

    def stop(self) -> None:
        if self._queries is not None:
            self._queries.close()

    def _while_leading[T](self, leader: Member, attempt: Awaitable[T]) -> Awaitable[T]:
        def is_replaced() -> bool:
            # A member that only misses some heartbeats may still get its response.
            leader_id = self._node.lease_leader_id()
            return leader_id != leader.id and (leader_id != 0 or self._node.is_withdrawn)

        return self._poller.cancel_when(is_replaced, attempt)

    async def _request[T](
        self,
        leader_id: Callable[[], int],
        call: Callable[[PeerApiClient, Member], Awaitable[T]],
        refusal: Callable[[PeerRefusedError], WireError | None],
        authorize: Callable[[], None] = lambda: None,
    ) -> T:
        """Call the leader until it responds. `refusal` returns a final error, or None to retry."""
        try:
            async with asyncio.timeout(self._timeout_s):
                while not self._stopping.is_set():
                    authorize()
                    if self._queries is None:
                        raise NoLeaderError  # no peers, and not the leader
                    tried_id = leader_id()
                    try:
                        if (leader := self._cluster.member(tried_id)) is not None:
                            response = await call(self._queries, leader)
                            self._responses += 1
                            return response
                    except PeerRefusedError as error:
                        final = refusal(error)
                        if final is not None:
                            self._responses += 1
                            try:
                                raise final from None
                            finally:
                                del final  # its traceback refers to this frame
                    except PeerError, NotLeaderError, TimeoutError:
                        pass  # the leader is down, or was replaced
                    if leader_id() == tried_id:
                        await self._wait_retry(leader_id, tried_id)
        except TimeoutError as error:
            drop_tracebacks(error)
            raise (RequestTimeoutError if self._node.leader_id() else NoLeaderError) from None
        raise StoppedError

    async def _wait_retry(self, leader_id: Callable[[], int], tried_id: int) -> None:
        node, responses = self._node, self._responses
        if node.is_withdrawn:
            raise NoLeaderError  # the client is better off with any other member

        def is_due() -> bool:
            if leader_id() != tried_id or self._responses != responses:
                return True
            return node.is_withdrawn or self._stopping.is_set() or self._take_retry()

        await self._poller.wait_until(is_due)

    def _take_retry(self) -> bool:
        """Return True for one call every `RETRY_S`, which then tries again."""
        now_s = monotonic_s()
        if now_s < self._next_retry_s:
            return False
        self._next_retry_s = now_s + RETRY_S
        return True


def _to_lease_error(error: PeerRefusedError) -> WireError | None:
    """Return the final error for a response, or None to retry."""
    return LeaseNotFoundError() if error.status == 404 else None


def _to_promote_error(error: PeerRefusedError) -> WireError | None:
    text = error.text
    for kind in (LearnerNotReadyError, MemberNotLearnerError):
        if kind.text.removeprefix("etcdserver: ") in text:
            return kind()
    if error.status == 404:
        return MemberNotFoundError()
    if error.status in {408, 503}:
        return RequestTimeoutError()
    return StatusError(Code.UNKNOWN, f"member promote: unknown error({text})")
