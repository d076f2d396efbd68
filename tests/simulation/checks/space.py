"""Checks how members manage space: the NOSPACE alarm, recovery from it, and defragmentation."""

import asyncio
from typing import Any

from kvorum.proto.kv_pb2 import Event
from kvorum.proto.raftpb import Entry
from kvorum.proto.rpc_pb2 import NOSPACE
from kvorum.server.maintenance import nospace
from tests.simulation.situations import situation
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

USAGE_DISARMED, USAGE_OF_DATA_MAX = 0.9, 0.85
"""Shares of the quota; see `kvorum.server.maintenance.nospace`."""
ATTEMPTS_S = 90.0
"""The time for the attempts to recover, without the pauses before them."""

FULL_MEMBER = situation("a member beyond its quota applies a put")
REFUSED_WRITE = situation("a full member refuses a write before any alarm of its own")
RAISED = situation("a member proposes the NOSPACE alarm", pairs=True)
DISARMED = situation("a leader disarms NOSPACE")
ASKED = situation("a leader has a member defragment", pairs=True)


class Space:
    """Watches one process of a member."""

    def __init__(self, sim: Simulation, machine: Machine) -> None:
        self._sim, self._kernel = sim, sim.kernel
        self._machine, self._server = machine, machine.server
        maintenance = self._server.maintenance
        recovery, rounds = maintenance.nospace_recovery, maintenance.defrag_rounds
        if sim.config.quota_backend_bytes:
            self._watch_quota()
        if recovery is not None:
            self._watch_recovery(recovery)
        if rounds is not None:
            self._watch_schedule(rounds)
        if asker := recovery or rounds:
            self._watch_turns(asker._databases)

    def _check(self, condition: object, name: str, problem: str) -> None:
        self._kernel.check(condition, name, lambda: f"{self._machine} {problem}")

    def _watch_quota(self) -> None:
        """A full member raises the alarm each time: when it refuses a write, or applies one."""
        node, state, oracle = self._server.node, self._server.state, self._sim.oracle
        apply, propose, reject = node._apply, state.quota._propose, state.quota.reject_no_space
        proposed: list[object] = []
        in_flight: set[asyncio.Future[bytes]] = set()

        def noted_propose(*arguments: Any) -> asyncio.Future[bytes]:
            proposed.append(arguments)  # also if it is refused
            self._kernel.reach(RAISED, self._machine)
            in_flight.add(future := propose(*arguments))
            future.add_done_callback(in_flight.discard)
            return future

        def check_proposed(count: int) -> None:
            self._check(len(proposed) > count, "quota exceeded", "is full, and raises no alarm")

        def checked_reject() -> asyncio.Future[bytes]:
            alarms, count = oracle.states[state.applied.index].alarms, len(proposed)
            refusal = reject()
            if not (in_flight or (state.member_id, NOSPACE) in alarms):
                self._kernel.reach(REFUSED_WRITE)
                refusal.add_done_callback(lambda _: refusal.cancelled() or check_proposed(count))
            return refusal

        def checked_apply(batch: list[Entry]) -> None:
            is_due = state.backend.size() >= self._sim.config.quota_backend_bytes and not in_flight
            is_due = is_due and state.has_joined()  # a joining member proposes nothing
            count = len(proposed)
            apply(batch)
            states = oracle.states[batch[0].index - 1 : batch[-1].index + 1]
            if is_due and not any(one.alarms for one in states):
                changes = oracle.model.events[states[0].revision + 1 : states[-1].revision + 1]
                if any(event.type == Event.PUT for events in changes for event in events):
                    self._kernel.reach(FULL_MEMBER)
                    check_proposed(count)

        node._apply, state.quota._propose = checked_apply, noted_propose
        state.quota.reject_no_space = checked_reject

    def _watch_recovery(self, recovery: Any) -> None:
        """NOSPACE is disarmed only after every member has reported enough room."""
        server, had_room_s = self._server, self._sim.reported_room_s
        own = server.maintenance.own_database
        report, attempt, disarm = own.state, recovery._try, recovery._disarm
        started_s, members = 0.0, []

        def noted_report() -> Any:
            if _usage(self._machine) < USAGE_DISARMED:
                had_room_s[server.member_id] = self._kernel.now
            return report()

        async def noted_attempt() -> None:
            nonlocal started_s, members
            started_s, members = self._kernel.now, server.state.cluster.members()
            await attempt()

        async def checked_disarm(member_id: int) -> None:
            self._kernel.reach(DISARMED)
            for one in members:
                has_room = had_room_s.get(one.id, -1) >= started_s
                is_gone = server.state.cluster.member(one.id) is None
                self._check(has_room or is_gone, "early disarm", f"ignores that {one.name} is full")
            await disarm(member_id)

        own.state, recovery._try, recovery._disarm = noted_report, noted_attempt, checked_disarm

    def _watch_schedule(self, rounds: Any) -> None:
        """The schedule is every minute. The leader alone starts a round, unless one is running."""
        poll = rounds.poll

        def checked_poll() -> None:
            task, minute = rounds._task, rounds._polled_at.timestamp() // 60
            may_start = self._server.node.is_leader() and (task is None or task.done())
            poll()
            is_due = may_start and rounds._polled_at.timestamp() // 60 > minute
            has_started = rounds._task is not task
            self._check(has_started == is_due, "defragmentation", "does not keep to the schedule")

        rounds.poll = checked_poll

    def _watch_turns(self, databases: Any) -> None:
        """A leader has one member defragment at a time."""
        request, cluster = databases._request, self._server.state.cluster
        running: dict[int, tuple[Any, asyncio.Task[None]]] = {}

        async def checked_request(member: Any, reason: Any = None) -> Any:
            if reason is None:
                return await request(member)
            for member_id, (process, task) in running.items():
                is_over = task.done() or not (process.is_alive and cluster.member(member_id))
                self._check(is_over, "defragmentation", f"asks {member.name} while another is busy")
            state = await request(member, reason)
            asked = self._sim.network.machines[member.peer_urls[0]]
            if asked.server and (task := asked.server.maintenance.own_database._task):
                running[member.id] = asked.process, task
                self._kernel.reach(ASKED, asked)
            return state

        databases._request = checked_request


def _usage(member: Machine) -> float:
    return member.server.state.backend.size() / member.server.options.quota_bytes


def check_recovery(sim: Simulation) -> None:
    """A cluster at rest recovers from NOSPACE, unless a member's data fills its quota."""
    model = sim.oracle.model
    if not (sim.config.kvorum_nospace_auto_recovery and model.now.alarms):
        return
    sim.settle()
    counts = {one: one.server.maintenance.defragmenter._count for one in sim.members()}

    def stays_full(member: Machine) -> bool:
        server = member.server
        data = server.state.backend.size_in_use() / server.options.quota_bytes
        # A second defragmentation shows that the first has freed too little.
        has_tried = server.maintenance.defragmenter._count > counts[member] + 1
        return _usage(member) >= USAGE_DISARMED and (data >= USAGE_OF_DATA_MAX or has_tried)

    sim.run_until(
        lambda: not model.now.alarms or any(map(stays_full, counts)),
        "NOSPACE is disarmed",
        seconds=2 * nospace.RETRY_S + ATTEMPTS_S,
    )
