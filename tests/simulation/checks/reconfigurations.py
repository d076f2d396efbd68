"""Asks each member, every second, which changes of the membership it would propose.

An operator's real changes are too rare to meet each state of the peers. So a copy of the member's
`Reconfiguration` gets the requests, and stops short of the proposal.
"""

from collections.abc import Coroutine
from contextlib import closing
from copy import copy
from types import SimpleNamespace
from typing import Any

from kvorum import errors
from kvorum.logs.logger import Logger
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.model import answers
from tests.simulation.model.model_keys import ErrorKind
from tests.simulation.situations import situation
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

INTERVAL_S = 1.0
HEALTHY_S = 5.0
"""A peer is healthy after this long a connection. Source: etcd."""
READY_PERCENT = 90
"""A learner is ready with this much of the log. Source: etcd."""
UNUSED_URL = "http://10.0.0.98:2380"
REFUSALS = {
    kind: situation(f"a change of members would fail with {kind.__name__}")
    for kind in (
        errors.UnhealthyClusterError,
        errors.MemberNotEnoughStartedError,
        errors.LearnerNotReadyError,
    )
}


class DryRuns:
    """Runs on the event loop of one process of a member."""

    def __init__(self, sim: Simulation, machine: Machine) -> None:
        self._sim, self._machine, self._server = sim, machine, machine.server
        self._rng = sim.kernel.rng(f"dry runs/{machine.process.pid}")
        self._copy = copy(self._server.membership.reconfiguration)
        self._copy._log, self._copy._change = Logger(lambda _: None), _propose_nothing
        machine.loop.call_later(INTERVAL_S, self._round)

    def _round(self) -> None:
        if self._server.stopping.is_set() or self._server.failed.done():
            return
        self._machine.loop.call_later(INTERVAL_S, self._round)
        if self._machine.is_serving:
            with self._sim.kernel.unmetered():
                self._try_changes()

    def _try_changes(self) -> None:
        server, changes = self._server, self._copy
        state = self._sim.oracle.states[server.state.applied.index]
        is_learner, member_id = self._rng.random() < 0.3, self._rng.choice([*state.members])
        added = changes.add([UNUSED_URL], is_learner=is_learner)
        self._check("MemberAdd", rpc.MemberAddRequest(isLearner=is_learner), added)
        removed = changes.remove(member_id)
        self._check("MemberRemove", rpc.MemberRemoveRequest(ID=member_id), removed)
        for learner in state.members if server.node.is_leader() else ():
            if learner not in state.voters:
                promoted = changes.promote(learner)
                self._check("MemberPromote", rpc.MemberPromoteRequest(ID=learner), promoted)

    def _check(self, name: str, request: Any, change: Coroutine[Any, Any, Any]) -> None:
        # A peer may become healthy between the two verdicts.
        before, found, after = self._due(name, request), _refusal(change), self._due(name, request)
        if found in REFUSALS:
            self._sim.kernel.reach(REFUSALS[found])
        self._sim.kernel.check(
            found in {before, after},
            "reconfiguration check",
            lambda: f"{self._machine} answers {name} {request} with {found}, not {before}",
        )

    def _due(self, name: str, request: Any) -> ErrorKind | None:
        server = self._server
        state = self._sim.oracle.states[server.state.applied.index]
        if name == "MemberPromote":
            progress = server.node.raw.raft.tracker.progress
            matched = {one: peer.match for one, peer in progress.items()}
            if 100 * matched.get(request.ID, 0) < READY_PERCENT * max(matched.values()):
                return errors.LearnerNotReadyError
        if not server.options.strict_reconfig_check:
            return None
        call = SimpleNamespace(method=f"Cluster/{name}", request=request)
        if answers.leaves_too_few_started(call, state):
            return errors.MemberNotEnoughStartedError
        voters = len(state.voters)
        healthy = sum(self._is_connected(one, HEALTHY_S) for one in state.voters)
        if name == "MemberAdd":
            has_new_quorum = 2 * healthy > voters + 1 and server.options.version.minor >= 6
            is_safe = healthy == voters or has_new_quorum
        else:
            costs_vote = request.ID in state.voters and self._is_connected(request.ID, 0)
            is_safe = not costs_vote or 2 * (healthy - 1) > voters - 1
        return None if is_safe else errors.UnhealthyClusterError

    def _is_connected(self, member_id: int, for_s: float) -> bool:
        """`Links` checks that a peer counts as active when it should."""
        if member_id == self._server.member_id:
            return True
        peer = self._server.transport.peer(member_id)
        is_active = peer is not None and peer.is_active
        return is_active and peer.active_since <= self._machine.process.monotonic() - for_s


async def _propose_nothing(_: object) -> None:
    """Stand in for the proposal."""


def _refusal(change: Coroutine[Any, Any, Any]) -> ErrorKind | None:
    with closing(change):
        try:
            change.send(None)
        except StopIteration:
            return None
        except errors.WireError as error:
            return type(error)
    return errors.LearnerNotReadyError  # only a promotion waits, for its learner
