"""Forwards to the leader the requests that only it can serve.

Only the leader knows lease TTLs and a learner's progress. A follower calls it on the peer port, and
retries until the request timeout, because leaders change.

Source: etcd server (LeaseRenew, LeaseTimeToLive, PromoteMember, waitLeader).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from kvorum.cluster.member import Member
from kvorum.cluster.members import Cluster
from kvorum.errors import (
    Code,
    LearnerNotReadyError,
    LeaseNotFoundError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NoLeaderError,
    RequestTimeoutError,
    StatusError,
    StoppedError,
    WireError,
)
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import PeerApiClient, PeerError, PeerRefusedError

RETRY_S: Final = 0.05
"""The delay between attempts. Source: etcd (LeaseRenew)."""
ATTEMPT_ELECTIONS: Final = 2
"""The timeout of one attempt, in election timeouts: by then there is a new leader."""

T = TypeVar("T")


class LeaderForwarder:
    """Calls the leader, with retries until the request timeout.

    Args:
        leader_id: returns the leader's ID, or 0.
        queries: the peer API client; None without a network.
        stopping: set at shutdown.
    """

    def __init__(
        self,
        cluster: Cluster,
        queries: PeerApiClient | None,
        *,
        leader_id: Callable[[], int],
        stopping: asyncio.Event,
        election_timeout_s: float,
        timeout_s: float,
    ) -> None:
        self._cluster = cluster
        self._queries = queries
        self._leader_id = leader_id
        self._stopping = stopping
        self._attempt_s = ATTEMPT_ELECTIONS * election_timeout_s
        assert self._attempt_s <= timeout_s, "a silent leader would use up the whole time"
        self._timeout_s = timeout_s

    async def lease_renew(self, lease_id: int) -> int:
        """Renew a lease on the leader. Returns its TTL in seconds.

        Raises:
            LeaseNotFoundError
            UnavailableError: no leader responded in time.
        """
        return await self._request(
            lambda queries, leader: queries.lease_renew(leader.peer_urls, lease_id),
            _to_lease_error,
            self._attempt_s,
        )

    async def lease_time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseTtl:
        """Fetch a lease's TTL from the leader. Raises the errors of `lease_renew`."""
        return await self._request(
            lambda queries, leader: queries.lease_time_to_live(
                leader.peer_urls, lease_id, with_keys=with_keys
            ),
            _to_lease_error,
            self._attempt_s,
        )

    async def promote(self, member_id: int, token: str = "") -> None:
        """Ask the leader to promote a learner. With auth enabled it needs a root token.

        Raises:
            MemberNotFoundError, MemberNotLearnerError, LearnerNotReadyError
            UnavailableError: no leader responded in time.
        """
        await self._request(
            lambda queries, leader: queries.promote(leader.peer_urls, member_id, token),
            _to_promote_error,
            self._timeout_s,
        )

    def stop(self) -> None:
        """Close the peer API client."""
        if self._queries is not None:
            self._queries.close()

    async def _request(
        self,
        call: Callable[[PeerApiClient, Member], Awaitable[T]],
        refusal: Callable[[PeerRefusedError], WireError | None],
        attempt_s: float,
    ) -> T:
        queries = self._queries
        if queries is None:
            raise NoLeaderError  # no peers, and not the leader
        try:
            async with asyncio.timeout(self._timeout_s):
                while True:
                    leader = await self._wait_leader()
                    try:
                        async with asyncio.timeout(attempt_s):
                            return await call(queries, leader)
                    except PeerRefusedError as error:
                        final = refusal(error)
                        if final is not None:
                            try:
                                raise final from None
                            finally:
                                del final  # its traceback refers to this frame
                    except (PeerError, TimeoutError):
                        pass  # the leader is down, or about to be replaced
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            raise (RequestTimeoutError if self._leader_id() else NoLeaderError) from None

    async def _wait_leader(self) -> Member:
        while True:
            if self._stopping.is_set():
                raise StoppedError
            leader = self._cluster.member(self._leader_id())
            if leader is not None and leader.peer_urls:
                return leader
            await asyncio.sleep(RETRY_S)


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
