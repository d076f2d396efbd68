"""Leader changes and leadership transfer.

Source: etcd server (MoveLeader, TransferLeadership, parseProposeCtxErr); docs/facts/peer.md,
"Leadership".
"""

import asyncio
from collections.abc import Callable, Collection
from math import inf
from typing import Final, Protocol

from kvorum.cluster.ids import hex_id
from kvorum.cluster.member import Member
from kvorum.cluster.members import Cluster
from kvorum.errors import (
    BadLeaderTransfereeError,
    Code,
    NotLeaderError,
    RequestTimeoutError,
    StatusError,
    TimeoutConnectionLostError,
    TimeoutLeaderFailError,
    UnhealthyClusterError,
    WireError,
)
from kvorum.golang.text import duration_text
from kvorum.logs.logger import Logger
from kvorum.runtime.clock import monotonic_s
from kvorum.server.membership.connectivity import Connectivity
from kvorum.server.options import ServerOptions

LEADERLESS_MAX: Final = 3
"""Election timeouts without a leader before `require-leader` streams are cancelled.

Reopening them is expensive. Source: etcd api/v3rpc (maxNoLeaderCnt).
"""
DAMAGE_TRANSFER_PAUSE_S: Final = 60.0
"""If all voters are damaged, the leadership circles for as long as a member needs a snapshot."""
TRANSFER_TOOK_TOO_LONG: Final = "etcdserver: request timed out, leader transfer took too long"


class LeadershipNode(Protocol):
    """The part of the Raft node that `Leadership` uses."""

    def leader_id(self) -> int:
        """Return the leader's ID, or 0 if none is known."""
        ...

    def transfer_leader(self, member_id: int, followers: Collection[int] = ()) -> None: ...
    def is_transferring(self) -> bool: ...

    def matched(self) -> dict[int, int]:
        """Return each member's match index."""
        ...


class Leadership:
    """Tracks the leader and transfers leadership.

    Args:
        ended: returns whether the member has failed.
    """

    def __init__(
        self,
        own_id: int,
        options: ServerOptions,
        cluster: Cluster,
        connectivity: Connectivity,
        node: LeadershipNode,
        *,
        ended: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._own_id = own_id
        self._options = options
        self._cluster = cluster
        self._connectivity = connectivity
        self._node = node
        self._ended = ended
        self._log = log
        self._leader_id = 0
        self._elected_s = 0.0
        self._leaderless = 0
        self._damage_transferee_id = own_id
        self._damage_transfer_s = -inf
        self.on_leader_lost: Callable[[], None] = _noop
        """Called after `LEADERLESS_MAX` election timeouts without a leader, and after each further
        one: a withdrawn member's keep-alive streams can lose their leader later than the others.
        """

    def note(self, term: int) -> None:
        """Log a leader change in `term`, if there is one, and record the time of an election.

        Source: raft (node.run), whose log lines operators search for.
        """
        before, leader_id = self._leader_id, self._node.leader_id()
        if leader_id == before:
            return
        self._leader_id = leader_id
        if not leader_id:
            change = f"lost leader {hex_id(before)}"
        else:
            self._elected_s = monotonic_s()
            change = f"elected leader {hex_id(leader_id)}"
            if before:
                change = f"changed leader from {hex_id(before)} to {hex_id(leader_id)}"
        self._log.info(f"raft.node: {hex_id(self._own_id)} {change} at term {term}")

    def count_leaderless(self) -> None:
        """Count an election timeout, if there is no leader."""
        if self._node.leader_id():
            self._leaderless = 0
            return
        self._leaderless += 1
        if self._leaderless >= LEADERLESS_MAX:
            self.on_leader_lost()

    # The cause of a timeout.

    def timeout_error(self, started_s: float) -> WireError:
        """Return the most specific timeout error for a request that started at `started_s`."""
        elected_s, window_s = self._elected_s, 2 * self._options.election_timeout_s
        if elected_s - window_s < started_s < elected_s:  # it began just before an election
            return TimeoutLeaderFailError()
        leader_id = self._node.leader_id()
        connectivity = self._connectivity
        if leader_id == self._own_id:
            connected = connectivity.has_quorum_since(self._cluster.voters(), started_s)
        else:
            connected = not leader_id or connectivity.since(leader_id, started_s)
        return RequestTimeoutError() if connected else TimeoutConnectionLostError()

    # Leadership transfer.

    async def move(self, target_id: int) -> None:
        """Transfer leadership at a client's request (MoveLeader).

        Raises:
            NotLeaderError: this member is not the leader.
            BadLeaderTransfereeError: the target is not a voter.
            StatusError: the transfer timed out.
        """
        if self._node.leader_id() != self._own_id:
            raise NotLeaderError
        member = self._cluster.member(target_id)
        if member is None or member.is_learner:
            raise BadLeaderTransfereeError
        if not await self._transfer(target_id):
            raise StatusError(Code.UNKNOWN, TRANSFER_TOOK_TOO_LONG)

    async def transfer_on_shutdown(self) -> None:
        """Before shutdown, transfer leadership, if this member has it."""
        if self._node.leader_id() != self._own_id:
            return
        transferee = self._choose_transferee()
        if len(self._cluster.voters()) < 2 or (transferee and await self._transfer(transferee.id)):
            return
        self._log.warn(
            "leadership transfer failed",
            local_member_id=hex_id(self._own_id),
            error=TRANSFER_TOOK_TOO_LONG if transferee else UnhealthyClusterError.text,
        )

    def transfer_on_stall(self, waited_s: float) -> None:
        """Start a transfer, because this leader's disk has been stalled for `waited_s`."""
        reason, waited = "WAL writes are stalled", duration_text(waited_s)
        self._start_transfer(self._choose_transferee(), reason, waited=waited)

    def transfer_on_damage(self, first_index: int) -> None:
        """Start a transfer if this member leads, because damage has made a snapshot fail.

        The voters that need no snapshot, as of the log's `first_index`, take turns by their IDs. So
        two damaged ones never pass the leadership only between them.
        """
        now_s, matched = monotonic_s(), self._node.matched()
        is_leader = self._node.leader_id() == self._own_id
        if not is_leader or now_s < self._damage_transfer_s + DAMAGE_TRANSFER_PAUSE_S:
            return
        transferee = min(
            (one for one in self._reachable_voters() if matched.get(one.id, 0) >= first_index - 1),
            key=lambda one: (one.id <= self._damage_transferee_id, one.id),  # the next higher ID
            default=None,
        )
        if transferee and self._start_transfer(transferee, "this member is damaged"):
            self._damage_transferee_id, self._damage_transfer_s = transferee.id, now_s

    def _start_transfer(self, transferee: Member | None, reason: str, **fields: str) -> bool:
        """Return whether a transfer was started. `reason` and `fields` are for the log."""
        if transferee is None or self._node.is_transferring():
            return False
        self._log.warn(
            f"{reason}; transferring leadership",
            **fields,
            local_member_id=hex_id(self._own_id),
            transferee_member_id=hex_id(transferee.id),
        )
        self._node.transfer_leader(transferee.id)
        return True

    def _reachable_voters(self) -> list[Member]:
        return [
            member
            for member in self._cluster.voters()
            if member.id != self._own_id and self._connectivity.is_reachable(member.id)
        ]

    def _choose_transferee(self) -> Member | None:
        """Return the longest-connected of the voters that have stored the most entries.

        Stock goes by the connection alone, but a member whose disk is stalled stays connected.
        """
        matched, peers = self._node.matched(), self._reachable_voters()
        newest = max((matched.get(peer.id, 0) for peer in peers), default=0)
        return self._connectivity.longest(
            peer for peer in peers if matched.get(peer.id, 0) == newest
        )

    async def _transfer(self, target_id: int) -> bool:
        """Transfer leadership and wait. Returns False on a timeout or an unreachable target."""
        if not self._connectivity.is_reachable(target_id):
            # Raft would drop proposals while it waits for the transferee.
            return False
        own, target = hex_id(self._own_id), hex_id(target_id)
        self._log.info(
            "leadership transfer starting",
            local_member_id=own,
            current_leader_member_id=own,
            transferee_member_id=target,
        )
        started_s = monotonic_s()
        voters = (member.id for member in self._cluster.voters())
        self._node.transfer_leader(target_id, set(filter(self._connectivity.is_reachable, voters)))
        while self._node.leader_id() != target_id and not self._ended():
            late = monotonic_s() - started_s > self._options.request_timeout_s
            if late or not self._connectivity.is_reachable(target_id):
                return False  # it may be shutting down too
            await asyncio.sleep(self._options.heartbeat_interval_s)
        self._log.info(
            "leadership transfer finished",
            local_member_id=own,
            old_leader_member_id=own,
            new_leader_member_id=target,
            took=duration_text(monotonic_s() - started_s),
        )
        return True


def _noop() -> None:
    """Stand in for `on_leader_lost` until it is set."""
