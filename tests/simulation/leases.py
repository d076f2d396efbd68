"""Checks when leases end: none before its renewals allow, and none long after."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from kvorum.proto import entries
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, EntryType
from tests.simulation import quorum
from tests.simulation.timeline import describe

if TYPE_CHECKING:
    from tests.simulation.client import Call
    from tests.simulation.cluster import Simulation

INTERVAL_S = 1.0
GRACE_S = 5


@dataclass
class Lease:
    """From one grant to its revoke. A later grant may use the ID again."""

    ttl_s: int
    granted_s: float
    promised_until_s: float = 0.0
    """By the acknowledged grant and renewals, counted from when they were sent."""
    ended_s: float | None = None
    is_checkpointed: bool = False


class Leases:
    def __init__(self, sim: Simulation) -> None:
        self.by_id: dict[int, Lease] = {}
        """The newest lease of each ID."""
        self._sim, self._kernel = sim, sim.kernel
        self._revoked_by_client: set[int] = set()
        self._touched_s: dict[int, float] = {}
        """The last time at which a renewal may have reached a member."""
        self._kernel.after(INTERVAL_S, self._check_expiry)

    # What clients do.

    def revoking(self, lease_id: int) -> None:
        """Note that a client is about to revoke a lease."""
        self._revoked_by_client.add(lease_id)

    def renewing(self, lease_id: int, until_s: float) -> None:
        """Note that a client's renewals may reach a member until a time."""
        self._touched_s[lease_id] = max(until_s, self._touched_s.get(lease_id, 0))

    def on_call(self, call: Call, timeout_s: float) -> None:
        if call.method == "Lease/LeaseRevoke":
            self.revoking(call.request.ID)
        elif call.method == "Lease/LeaseKeepAlive":
            self.renewing(call.request.ID, self._kernel.now + timeout_s)

    def on_response(self, call: Call, response: Any) -> None:
        if call.method not in {"Lease/LeaseGrant", "Lease/LeaseKeepAlive"} or response.TTL <= 0:
            return
        sim, machine = self._sim, call.machine
        self.renewed(response.ID or call.request.ID, call.sent_s)
        if call.was_leader and machine.is_leader and machine.server.node.raw.term == call.seen_term:
            # A new leader extends the leases by only that much.
            timeout_s = machine.server.options.election_timeout_s * (1 + 2 * sim.settings.drift)
            is_confirmed = quorum.has_heard(sim, machine, call.sent_s - timeout_s)
            self._kernel.check(is_confirmed, "unconfirmed renewal", lambda: f"by {machine}")

    def renewed(self, lease_id: int, sent_s: float) -> None:
        """Note an acknowledged grant or renewal."""
        lease = self.by_id[lease_id]
        self._promise(lease, sent_s)
        self._kernel.check(
            lease.ended_s is None or lease.ended_s >= sent_s,
            "lease renewed after its end",
            lambda: f"lease {lease_id} ended at {lease.ended_s:.3f}",
        )
        self._check_promise(lease_id)

    # What members do.

    def on_applied(self, kind: str, request: Any) -> None:
        """Note an entry that the model has accepted."""
        if kind == "lease_grant":
            self.by_id[request.ID] = Lease(request.TTL, self._kernel.now)
        elif kind == "lease_revoke":
            lease, oracle = self.by_id[request.ID], self._sim.oracle
            lease.ended_s = self._kernel.now
            if not lease.is_checkpointed:  # a new leader starts the TTL again
                self._promise(lease, oracle.elected_s.get(oracle.log[-1].term, 0))
            self._check_promise(request.ID)
        elif kind == "lease_checkpoint":
            for one in request.checkpoints:
                self.by_id[one.ID].is_checkpointed = True

    def check_forwarded(self, name: str, proposals: list[Entry]) -> None:
        """Only the leader of the moment may decide that a lease has expired, or how long it has."""
        for entry in proposals:
            request = entry.type == EntryType.NORMAL and entries.decode(entry.data)
            if isinstance(request, InternalRaftRequest):
                is_expiry = request.HasField("lease_revoke") and (
                    request.lease_revoke.ID not in self._revoked_by_client
                )
                is_own = is_expiry or request.HasField("lease_checkpoint")
                detail = partial(describe, name, request)
                self._kernel.check(not is_own, "forwarded decision", detail)

    def _promise(self, lease: Lease, start_s: float) -> None:
        until_s = start_s + lease.ttl_s * (1 - 2 * self._sim.settings.drift)
        lease.promised_until_s = max(lease.promised_until_s, until_s)

    def _check_promise(self, lease_id: int) -> None:
        lease = self.by_id[lease_id]
        if lease.ended_s is not None and lease_id not in self._revoked_by_client:
            self._kernel.check(
                lease.ended_s >= lease.promised_until_s,
                "lease ended early",
                lambda: f"lease {lease_id}: {lease}",
            )

    def _check_expiry(self, quorum_index: int = 0, catching_up_s: float = 0.0) -> None:
        """A lease that nobody renews ends, once the cluster has had one leader and no fault.

        No revoke can commit while the quorum needs a new voter that is still catching up. That
        time does not count, as long as the voter advances.
        """
        sim, kernel = self._sim, self._kernel
        oracle, leader = sim.oracle, sim.leader
        if leader is not None:
            raft = leader.server.node.raw.raft
            before, quorum_index = quorum_index, raft.tracker.committed_index()
            if before < quorum_index < raft.log.committed:
                catching_up_s = kernel.now
        stable_s = max(oracle.term_started_s, sim.troubled_until_s, sim.elected_s, catching_up_s)
        live = oracle.model.now.leases
        for lease_id in live if leader is not None else ():
            lease = self.by_id[lease_id]
            start_s = max(lease.granted_s, self._touched_s.get(lease_id, 0), stable_s)
            # A new leader adds an election timeout, and spreads the expiries.
            bound_s = 1.1 * (lease.ttl_s + 1 + len(live) / 2) + GRACE_S
            if kernel.now > start_s + bound_s:
                kernel.check(False, "lease outlives its TTL", f"lease {lease_id}: {lease}".__str__)
        kernel.after(INTERVAL_S, self._check_expiry, quorum_index, catching_up_s)
