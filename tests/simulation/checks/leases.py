"""Checks when leases end: none before its renewals allow, and none long after.

Renewals and expiries are observed on the leader, so the checks hold for any kind of client. The
leader's own deadlines are compared with the promises too: a wrong one does harm only if no renewal
follows.
"""

from collections.abc import Awaitable
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import Any

from kvorum.lease import Lessor
from kvorum.proto import entries
from kvorum.proto.raftpb import Entry
from kvorum.server.interfaces.coroutines import Deferred
from kvorum.server.interfaces.peers import NOT_READY
from kvorum.server.maintenance.lease_expiry import LeaseManager
from tests.simulation.checks import quorum
from tests.simulation.situations import situation
lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches

INTERVAL_S = 0.25
GRACE_S = 5
SPREAD_PER_S_MIN = 2
"""The lowest rate to which a new leader spreads the expiries; see `limits`."""
ROUNDING_S = 1e-3

EXPIRY = situation("a leader proposes a lease's expiry", pairs=True)
CHECKPOINT = situation("a leader proposes a lease's checkpoint", pairs=True)
QUEUED = situation("a leader proposes an expiry or a checkpoint during a WAL write")
RESET = situation("a leader proposes to reset a checkpoint")
LATE_RESET = situation("a new leader applies its predecessor's reset of a checkpoint")
WAITING_RENEWAL = situation("the response to a renewal waits", pairs=True)
CHECKPOINTED_PROMOTION = situation("a new leader takes a lease's TTL from a checkpoint")


@dataclass
class Lease:
    """From one grant to its revoke. A later grant may use the ID again."""

    ttl_s: int
    touched_s: float
    """The last time at which a leader may have restarted the TTL."""
    promised_until_s: float = 0.0
    """By the grant and the successful renewals."""
    ended_s: float | None = None
    has_expired: bool = False
    checkpoint_s: int = 0
    """The remaining TTL in the last checkpoint."""


class Leases:
    def __init__(self, sim: Simulation) -> None:
        self.by_id: dict[int, Lease] = {}
        """The newest lease of each ID."""
        self._sim, self._kernel = sim, sim.kernel
        self._election_s = sim.options.get("election_timeout_ms", 1000) / 1000
        self._decisions: set[bytes] = set()
        """The entries of the expiries and checkpoints that leaders have proposed."""
        self._quorum_index, self._catching_up_s = 0, 0.0
        self._kernel.after(INTERVAL_S, self._round)

    def install(self, patches: Patches) -> None:
        renew, send = LeaseManager.renew, LeaseManager._send
        patches.set(LeaseManager, "renew", lambda *given: self._renew(renew, *given))
        renew_ready = LeaseManager.renew_ready
        patches.set(LeaseManager, "renew_ready", lambda *given: self._batch(renew_ready, *given))
        patches.set(LeaseManager, "_send", lambda *given: self._send(send, *given))
        patches.set(Lessor, "checkpoint", self._checked(Lessor.checkpoint))

    # Renewals.

    def _renew(self, renew: Any, manager: LeaseManager, lease_id: int) -> int | Awaitable[int]:
        machine, arrived_s = self._kernel.thread.process.host, self._kernel.now
        is_transferred = manager._is_transferred()
        renewed = partial(self._renewed, machine, lease_id, arrived_s, is_transferred)
        result = renew(manager, lease_id)
        self._touch(lease_id)
        if isinstance(result, int):
            return renewed(result)
        self._kernel.reach(WAITING_RENEWAL, machine)

        async def later() -> int:
            try:
                return renewed(await result)
            finally:
                self._touch(lease_id)

        return Deferred(later)

    async def _batch(self, renew: Any, manager: LeaseManager, lease_ids: list[int]) -> list[int]:
        machine, arrived_s = self._kernel.thread.process.host, self._kernel.now
        is_transferred = manager._is_transferred()

        def touch_all() -> None:
            for lease_id in lease_ids if manager._lessor.is_leader else ():
                self._touch(lease_id)

        touch_all()
        ttls = await renew(manager, lease_ids)
        touch_all()
        for lease_id, ttl_s in zip(lease_ids, ttls, strict=True):
            if ttl_s != NOT_READY:
                self._renewed(machine, lease_id, arrived_s, is_transferred, ttl_s)
        return ttls

    def _touch(self, lease_id: int) -> None:
        if lease_id in self.by_id:
            self.by_id[lease_id].touched_s = self._kernel.now

    def _renewed(
        self, machine: Machine, lease_id: int, arrived_s: float, is_transferred: bool, ttl_s: int
    ) -> int:
        # A new leader extends the leases by an election timeout. A transferee does not wait one.
        age_s = 0 if is_transferred else self._election_s * (1 + 2 * self._sim.settings.drift)
        is_confirmed = quorum.has_heard(self._sim, machine, arrived_s - age_s)
        self._kernel.check(is_confirmed, "unconfirmed renewal", lambda: f"by {machine}")
        self._promise(lease_id, arrived_s)
        return ttl_s

    def on_response(self, call: Call, response: Any) -> None:
        if call.method == "Lease/LeaseKeepAlive" and response.TTL > 0:
            lease = self.by_id[call.request.ID]
            self._kernel.check(
                lease.ended_s is None or lease.ended_s >= call.sent_s,
                "lease renewed after its end",
                lambda: f"lease {call.request.ID}: {lease}",
            )
            self._promise(call.request.ID, call.sent_s)
        elif call.method == "Lease/LeaseTimeToLive" and response.grantedTTL > 0:
            self._kernel.check(
                response.grantedTTL + self._extension_s() >= response.TTL,
                "remaining TTL",
                lambda: f"{call.machine} gives lease {call.request.ID} {response.TTL} s",
            )

    def _promise(self, lease_id: int, start_s: float) -> None:
        lease = self.by_id[lease_id]
        until_s = start_s + lease.ttl_s * (1 - 2 * self._sim.settings.drift)
        lease.promised_until_s = max(lease.promised_until_s, until_s)
        self._check_end(lease_id)

    def _extension_s(self) -> float:
        """Return the most that a new leader adds to a TTL."""
        most = max(len(state.leases) for state in self._sim.oracle.states)
        return self._election_s + most / SPREAD_PER_S_MIN + ROUNDING_S

    # Expiries and checkpoints.

    def _send(self, send: Any, manager: LeaseManager, tag: bytes, *arguments: Any) -> Any:
        machine = self._kernel.thread.process.host
        future = send(manager, tag, *arguments)
        if future is not None:
            self._decisions.add(next(reversed(machine.server.proposals.pending._by_data)))
            self._kernel.reach(EXPIRY if tag == entries.LEASE_REVOKE else CHECKPOINT, machine)
            if machine.server.node._appends_in_flight:
                self._kernel.reach(QUEUED, machine)
            if any(not one.remaining_TTL for one in getattr(arguments[0], "checkpoints", ())):
                self._kernel.reach(RESET, machine)
        return future

    def _checked(self, checkpoint: Any) -> Any:
        """After a reset, a lease lasts its whole TTL from the election.

        The previous leader may have applied the reset too, and answered the renewal.
        """

        def checked(lessor: Lessor, lease_id: int, remaining_s: int) -> None:
            lease = lessor._leases.get(lease_id)
            is_reset = lease is not None and lessor.is_leader and not remaining_s
            due_s = lessor._promoted_at + lease.ttl - ROUNDING_S if is_reset else None
            if is_reset and lease.expiry < due_s:
                self._kernel.reach(LATE_RESET)
            checkpoint(lessor, lease_id, remaining_s)
            is_kept = not is_reset or lease.expiry >= due_s
            self._kernel.check(is_kept, "lease would end early", lambda: f"{lease}, after a reset")

        return checked

    def check_forwarded(self, name: str, proposals: list[Entry]) -> None:
        """Only the leader of the moment may decide that a lease has expired, or how long it has."""
        is_own = any(entry.data in self._decisions for entry in proposals)
        self._kernel.check(not is_own, "forwarded decision", lambda: f"by {name}")

    def on_applied(self, kind: str, request: Any) -> None:
        """Note the log's last entry, which the model has accepted."""
        now_s = self._kernel.now
        if kind == "lease_grant":
            self.by_id[request.ID] = Lease(max(request.TTL, ceil(1.5 * self._election_s)), now_s)
            self._promise(request.ID, now_s)
        elif kind == "lease_revoke":
            lease = self.by_id[request.ID]
            lease.ended_s = now_s
            lease.has_expired = self._sim.oracle.log[-1].data in self._decisions
            self._check_end(request.ID)
        elif kind == "lease_checkpoint":
            for one in request.checkpoints:
                self.by_id[one.ID].checkpoint_s = one.remaining_TTL

    def _check_end(self, lease_id: int) -> None:
        lease = self.by_id[lease_id]
        self._kernel.check(
            not lease.has_expired or lease.ended_s >= lease.promised_until_s,
            "lease ended early",
            lambda: f"lease {lease_id}: {lease}",
        )

    # The leader's deadlines.

    def on_role(self, machine: Machine, *, is_elected: bool) -> None:
        """Check the lessor after it was told of a change of role."""
        lessor, check = machine.server.state.lessor, self._kernel.check
        check(lessor.is_leader == machine.is_leader, "lessor's role", lambda: f"on {machine}")
        for lease in lessor.leases() if is_elected else ():
            added_s = lease.expiry - lessor._promoted_at - (lease.remaining_s or lease.ttl)
            if not self._election_s - ROUNDING_S <= added_s <= self._extension_s():
                check(False, "promotion", f"{machine} extends {lease} by {added_s} s".__str__)
            if lease.remaining_s:
                self._kernel.reach(CHECKPOINTED_PROMOTION, machine)

    def _round(self) -> None:
        self._kernel.after(INTERVAL_S, self._round)
        leader, oracle = self._sim.leader, self._sim.oracle
        if leader is None:
            return
        term, state = leader.server.node.raw.term, leader.server.state
        is_newest = term == oracle.log[-1].term == max(oracle.elected_s, default=0)
        if is_newest and state.applied.index == oracle.index and state.lessor.is_leader:
            self._check_deadlines(leader)
        self._check_expiry(leader)

    def _check_deadlines(self, leader: Machine) -> None:
        lessor, process = leader.server.state.lessor, leader.process
        clock_s = process.monotonic() - lessor._clock._stalled_s
        for own in lessor.leases():
            lease = self.by_id[own.id]
            until_s = process.now_s() + (own.expiry - clock_s) / process.rate
            if until_s < lease.promised_until_s - ROUNDING_S:
                detail = f"{leader} keeps lease {own.id} until {until_s:.3f}: {lease}"
                self._kernel.check(False, "lease would end early", detail.__str__)

    def _check_expiry(self, leader: Machine) -> None:
        """A lease that nobody renews ends, once the cluster has had one leader and no fault.

        No revoke can commit while the quorum needs a new voter that is still catching up. That
        time does not count, as long as the voter advances.
        """
        sim, kernel, raft = self._sim, self._kernel, leader.server.node.raw.raft
        before, self._quorum_index = self._quorum_index, raft.tracker.committed_index()
        if before < self._quorum_index < raft.log.committed:
            self._catching_up_s = kernel.now
        live = sim.oracle.model.now.leases
        stable_s = max(
            sim.oracle.term_started_s, sim.troubled_until_s, sim.elected_s, self._catching_up_s
        )
        for lease_id in live:
            lease = self.by_id[lease_id]
            bound_s = 1.1 * (lease.ttl_s + self._election_s + len(live) / SPREAD_PER_S_MIN)
            if kernel.now > max(lease.touched_s, stable_s) + bound_s + GRACE_S:
                kernel.check(False, "lease outlives its TTL", f"lease {lease_id}: {lease}".__str__)
