"""Lease expiry, renewal and checkpoints on the leader.

Revokes and checkpoints go through Raft, so all members drop a lease at the same entry. At most
`REVOKES_PER_ROUND_MAX` are in flight, which caps them at `REVOKES_PER_S_MAX`: 100,000 leases that
expire together must not starve client writes.

A leader may have been deposed without knowing it: after a pause (SIGSTOP, suspend), a partition or
a transfer. Its clients renewed with the new leader, so by its clock all leases have expired. So it
confirms its leadership by ReadIndex before it revokes.

A new leader extends every lease by an election timeout, which covers only the renewals that the old
one grants within that time. So a renewal needs a confirmation that is at most that old. Stock
renews without confirming.

A new leader must not renew a lease that an earlier one is revoking. So revokes and checkpoints are
never forwarded, and a new leader applies its predecessors' entries before it renews.

A leader's apply can also lag behind a quorum's, because it waits for the local disk. A follower may
then have acknowledged a grant or a revoke, so the leader catches up before it renews. So may a
transferee, which needs no election timeout: after a transfer has begun, each renewal is confirmed.

Source: docs/facts/client.md, "Limits" and "Leases"; etcd server (LeaseRenew, revokeExpiredLeases;
etcd issues 15247 and 20615).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any, Final

from kvorum.clock import monotonic_s, since_boot_s
from kvorum.errors import (
    LeaseNotFoundError,
    NotLeaderError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
    WireError,
)
from kvorum.lease import Lessor
from kvorum.lease.lessor import CHECKPOINTS_PER_BATCH_MAX, REVOKES_PER_S_MAX
from kvorum.proto import entries
from kvorum.proto.rpc_pb2 import LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.coroutines import shared_result
from kvorum.server.options import ServerOptions
from kvorum.server.workers.steps import sorted_in_steps

ROUND_S: Final = 0.5
REVOKES_PER_ROUND_MAX: Final = int(REVOKES_PER_S_MAX * ROUND_S)
END_POLL_S: Final = 0.05

Done = Callable[["asyncio.Future[bytes]"], None]
ProposeOwn = Callable[[bytes, Any], "asyncio.Future[bytes]"]


class LeaseManager:
    """Expires and renews leases on the leader. Call `round` every `ROUND_S`.

    Args:
        lessor: the leases.
        propose: proposes a request of the member's own, as the leader.
        is_confirmed_leader: returns whether leadership is certain without asking peers.
        is_behind: returns whether committed entries wait to be applied, or a transferee may have
            committed some.
        wait_linearizable: the linearizable read barrier. If this member is the leader afterwards,
            its leadership was confirmed.
    """

    def __init__(
        self,
        lessor: Lessor,
        propose: ProposeOwn,
        options: ServerOptions,
        *,
        is_confirmed_leader: Callable[[], bool],
        is_behind: Callable[[], bool],
        wait_linearizable: Callable[[], Awaitable[None]],
    ) -> None:
        self._lessor = lessor
        self._propose = propose
        self._is_confirmed_leader = is_confirmed_leader
        self._is_behind = is_behind
        self._wait_linearizable = wait_linearizable
        self._checkpoints = options.lease_checkpoint_interval_s is not None
        self._election_timeout_s = options.election_timeout_s
        self._timeout_s = options.request_timeout_s
        self._elected_s = 0.0
        self._confirmed_s = -inf
        """When the last successful leadership confirmation started."""
        self._in_flight = 0
        self._revoking: asyncio.Task[None] | None = None
        self._stopped = False
        self.expired_total = 0
        """Leases revoked because they expired."""

    # Periodic work.

    def round(self) -> None:
        """Propose the revokes and checkpoints that are due."""
        revoking = self._revoking
        if revoking is not None and revoking.done():
            self._revoking = None
            revoking.result()  # a bug is fatal
        if self._lessor.has_due_expiries and self._revoking is None:
            if self._is_confirmed_leader():
                self._revoke()
            else:
                self._revoking = asyncio.ensure_future(self._revoke_if_leading())
        if self._checkpoints:
            self._checkpoint()

    def on_elected(self) -> None:
        """Require a confirmation before the next renewal."""
        self._elected_s = since_boot_s()

    def stop(self) -> None:
        self._stopped = True
        if self._revoking is not None:
            self._revoking.cancel()

    async def _revoke_if_leading(self) -> None:
        try:
            await self._confirm_lead()
        except WireError:
            return  # the next round retries
        if self._lessor.is_leader:
            self._revoke()

    def _revoke(self) -> None:
        free_slots = REVOKES_PER_ROUND_MAX - self._in_flight
        if free_slots > 0:
            for lease_id in self._lessor.expired(free_slots):
                self._send(entries.LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id), self._expired)

    # Client requests.

    def renew(self, lease_id: int) -> int | Awaitable[int]:
        """Renew a lease. Returns its TTL in seconds, or an awaitable of it.

        Either form raises:
            LeaseNotFoundError: the lease does not exist.
            NotLeaderError: forward the request to the leader.
            UnavailableError: it timed out.
        """
        if not self._lessor.is_leader:
            raise NotLeaderError
        is_current = (
            self._confirmed_s >= max(self._elected_s, since_boot_s() - self._election_timeout_s)
            and not self._is_behind()
            and self._lessor.exists(lease_id)
        )
        if not is_current and not self._is_confirmed_leader():
            return self._renew_if_leading(lease_id)
        return self._renew(lease_id)

    async def _renew_if_leading(self, lease_id: int) -> int:
        await self._confirm_unless_deposed()
        while self._elected_s > self._confirmed_s and self._lessor.is_leader:
            await self._confirm_unless_deposed()  # another leader responded, before the election
        ttl_s = self._renew(lease_id)
        return ttl_s if isinstance(ttl_s, int) else await ttl_s

    async def time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseTtl:
        """Return a lease's granted and remaining TTL. Raises the errors of `renew`."""
        await self._wait_linearizable()
        lessor = self._lessor
        granted_s, remaining_s = lessor.time_to_live(lease_id)
        keys = await sorted_in_steps(lessor.keys(lease_id)) if with_keys else ()
        return LeaseTtl(granted_s, remaining_s, keys)

    async def _confirm_lead(self) -> None:
        """Confirm leadership by ReadIndex, and apply everything committed before.

        Any leader responds, so the caller must check `lessor.is_leader` afterwards.
        """
        requested_s = since_boot_s()
        await self._wait_linearizable()
        self._confirmed_s = max(self._confirmed_s, requested_s)

    async def _confirm_unless_deposed(self) -> None:
        """Like `_confirm_lead`, but give up with the leadership: the local disk may be stalled."""
        confirming = asyncio.ensure_future(self._confirm_lead())
        try:
            while self._lessor.is_leader and not confirming.done():
                await asyncio.wait((confirming,), timeout=END_POLL_S)
            if confirming.done():
                confirming.result()
        finally:
            confirming.cancel()

    def _renew(self, lease_id: int) -> int | Awaitable[int]:
        lessor = self._lessor
        try:
            ttl_s = lessor.renew(lease_id)
        except LeaseNotFoundError:
            if lessor.exists(lease_id):
                return self._wait_end(lease_id)
            raise
        proposed = self.renewed()
        return ttl_s if proposed is None else self._after_reset(proposed, lease_id, ttl_s)

    async def _after_reset(self, reset: asyncio.Future[bytes], lease_id: int, ttl_s: int) -> int:
        """Return the TTL once the checkpoint reset is applied, unless a revoke came first."""
        await shared_result(reset)  # other renewals may share it
        if not self._lessor.exists(lease_id):
            raise LeaseNotFoundError
        return ttl_s

    async def _wait_end(self, lease_id: int) -> int:
        """Wait until an expired lease is revoked: a new leader might still keep it."""
        lessor, deadline_s = self._lessor, monotonic_s() + self._timeout_s
        while lessor.exists(lease_id):
            if not lessor.is_leader:
                raise NotLeaderError
            if self._stopped:
                raise StoppedError
            if monotonic_s() >= deadline_s:
                raise RequestTimeoutError
            await asyncio.sleep(END_POLL_S)
        raise LeaseNotFoundError

    def renewed(self) -> asyncio.Future[bytes] | None:
        """Reset checkpoints after a renewal, so that they cannot expire the lease early.

        Returns:
            The proposal to await before responding, or None.

        Raises:
            TooManyRequestsError: the proposal queue is full.
        """
        if not self._lessor.has_resets:
            return None
        proposed = self._checkpoint()
        if proposed is None:
            raise TooManyRequestsError  # the next renewal retries
        return proposed

    # Proposing.

    def _checkpoint(self) -> asyncio.Future[bytes] | None:
        due = self._lessor.due_checkpoints(CHECKPOINTS_PER_BATCH_MAX)
        if not due:
            return None
        checkpoints = [
            LeaseCheckpoint(ID=checkpoint.lease_id, remaining_TTL=checkpoint.remaining_s)
            for checkpoint in due
        ]
        request = LeaseCheckpointRequest(checkpoints=checkpoints)
        return self._send(entries.LEASE_CHECKPOINT, request)

    def _send(
        self, tag: bytes, request: Any, done: Done | None = None
    ) -> asyncio.Future[bytes] | None:
        try:
            future = self._propose(tag, request)
        except WireError:
            return None  # the queue is full; the lessor returns the lease again
        self._in_flight += 1
        future.add_done_callback(self._done)
        if done is not None:
            future.add_done_callback(done)
        return future

    def _expired(self, future: asyncio.Future[bytes]) -> None:
        if not future.cancelled() and future.exception() is None:
            self.expired_total += 1

    def _done(self, future: asyncio.Future[bytes]) -> None:
        self._in_flight -= 1
        if future.cancelled():
            return
        error = future.exception()
        # Revoked by a client meanwhile, or timed out, in which case it is retried.
        assert error is None or isinstance(error, LeaseNotFoundError | WireError), error


__all__ = ["ROUND_S", "LeaseManager"]
