"""Checks what the transport owes to Raft: it sends or reports each message, and links recover."""

from collections import Counter
from math import inf
from typing import Any, NamedTuple

from kvorum.proto.raftpb import Message, MessageType
from kvorum.server.interfaces.peers import WrongTargetError
from tests.simulation.situations import situation
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

INTERVAL_S = 1.0
SLACK_S = 3.0
"""For a retransmission, a pause between dials, and a round trip."""

FROM_REMOVED = situation("a message of a removed member arrives")
SNAPSHOT_FAILED = situation("a snapshot transfer fails")


class Transfer(NamedTuple):
    """A snapshot that is being sent."""

    message: Message
    peer: Any
    sent_s: float
    earlier_failures: int


class Outbox:
    """Watches the calls between Raft and the transport, in one process of a member.

    Attributes:
        taken: the messages of this batch that a stream or a pipeline has accepted.
        snapshots: those that Raft awaits a report on, by peer.
        unreachable: the peers that Raft was told of, since this batch began.
        disconnects: how often Raft was told that a peer has disconnected.
    """

    def __init__(self, sim: Simulation, machine: Machine) -> None:
        self._sim, self._kernel, self._machine = sim, sim.kernel, machine
        self._server = server = machine.server
        self.taken: list[Message] = []
        self.snapshots: dict[int, Transfer] = {}
        self.disconnects: Counter[int] = Counter()
        self.unreachable: list[int] = []
        api, transport = server.raft_api, server.transport
        self._send, transport.send = transport.send, self._checked_send
        self._process, api.process = api.process, self._checked_process
        self._receive, api.receive_snapshot = api.receive_snapshot, self._checked_receive
        self._report, api.report_snapshot = api.report_snapshot, self._checked_report
        self._report_unreachable = api.report_unreachable
        api.report_unreachable = self._noted_unreachable
        self._report_disconnected = api.report_disconnected
        api.report_disconnected = self._noted_disconnected

    def _check(self, condition: object, problem: str, message: Message | None) -> None:
        self._sim.peers.check(condition, problem, message)

    def _checked_send(self, messages: list[Message]) -> None:
        transport = self._server.transport
        for message in messages:
            self._sim.peers.announce(self._machine, message)
        self.taken.clear()
        self.unreachable.clear()
        self._send(messages)
        for position, message in enumerate(messages):
            peer = transport.peer(message.to)
            if message.type == MessageType.SNAP:
                if sender := peer or transport._remotes.get(message.to):
                    failures = sender.snapshots.failures
                    self.snapshots[message.to] = Transfer(
                        message, sender, self._kernel.now, failures
                    )
            elif not any(one is message for one in self.taken):
                self._check_dropped(message, messages[position + 1 :])
            for writer in peer._writers.values() if peer else ():
                self._check(not writer._output, "has not flushed", message)

    def _check_dropped(self, message: Message, later: list[Message]) -> None:
        server = self._server
        is_explained = (
            message.to in self.unreachable
            or server.state.cluster.member(message.to) is None
            or server.stopping.is_set()
            or any(_supersedes(one, message) for one in later)
        )
        self._check(is_explained, "drops without telling Raft", message)

    def _noted_unreachable(self, member_id: int) -> None:
        self.unreachable.append(member_id)
        self._report_unreachable(member_id)

    def _noted_disconnected(self, member_id: int) -> None:
        self.disconnects[member_id] += 1
        self._report_disconnected(member_id)

    def _is_from_removed(self, message: Message) -> bool:
        removed = self._sim.oracle.states[self._server.state.applied.index].removed
        if message.from_ in removed:
            self._kernel.reach(FROM_REMOVED)
        return message.from_ in removed

    def _checked_process(self, message: Message) -> None:
        is_foreign = self._is_from_removed(message) or message.to != self._server.member_id
        self._process(message)
        self._check(not is_foreign, "accepts from a removed member, or for another", message)

    async def _checked_receive(self, message: Message, path: str) -> None:
        is_foreign = self._is_from_removed(message) or message.to != self._server.member_id
        delivered, link = self._sim.peers.snapshots, (message.from_, message.to)
        index = message.snapshot.metadata.index
        try:
            await self._receive(message, path)
        except WrongTargetError:  # answered with success, on purpose
            delivered[link] = index, self._kernel.now
            raise
        delivered[link] = index, self._kernel.now
        self._check(not is_foreign, "accepts from a removed member, or for another", message)

    def _checked_report(self, member_id: int, *, ok: bool) -> None:
        is_due = member_id in self.snapshots
        self._check(is_due, f"reports on a snapshot for {member_id:x} that is not due", None)
        message, peer, sent_s, earlier_failures = self.snapshots.pop(member_id)
        if ok:
            index, at_s = self._sim.peers.snapshots.get((message.from_, member_id), (0, 0))
            has_arrived = index >= message.snapshot.metadata.index and at_s >= sent_s
            self._check(has_arrived, "reports success, but the receiver lacks", message)
        else:
            has_failed = peer.snapshots.failures > earlier_failures
            self._check(has_failed, "reports failure without an error", message)
            self._kernel.reach(SNAPSHOT_FAILED, self._machine)
        self._report(member_id, ok=ok)


def _supersedes(later: Message, message: Message) -> bool:
    """Return whether the receiver learns from `later` all that `message` would have told it."""
    if (later.type, later.to) != (message.type, message.to) or later.reject or message.reject:
        return False
    if message.type == MessageType.APP:
        return not message.entries and later.commit >= message.commit
    return message.type == MessageType.APP_RESP


class Links:
    """Checks each link that has been sound, or dead, for longer than the transport's timeouts."""

    def __init__(self, sim: Simulation) -> None:
        self._sim, self._kernel, self._network = sim, sim.kernel, sim.network
        self._since_s: dict[tuple[object, ...], float] = {}
        """By a `Peer` and its member's process, and the `Peer` there while that one runs."""
        self._kernel.after(INTERVAL_S, self._round)

    def _round(self) -> None:
        self._kernel.after(INTERVAL_S, self._round)
        now_s, before, self._since_s = self._kernel.now, self._since_s, {}
        running = [one for one in self._sim.machines if self._is_sound(one)]
        for own in running:
            self._check_reports(own)
            options = own.server.transport.options.config
            bound_s = 1.1 * (options.raft_read_timeout_s + options.dial_timeout_s) + SLACK_S
            if stale := self._stale_peers(own):  # a round may fall into the middle of an apply
                key = own.process, stale
                self._since_s[key] = since_s = before.get(key, now_s)
                is_recent = now_s < max(since_s, own.troubled_until_s) + SLACK_S
                self._check(is_recent, f"the peers of {own} are not its members: {sorted(stale)}")
            for peer in own.server.transport.peers():
                self._check_blocked(own, peer)
                other = self._network.machines.get(peer.urls.pick())
                if other in running and other.server.member_id == peer.id:
                    other_peer = other.server.transport.peer(own.server.member_id)
                    key = peer, other.process, other_peer
                    self._since_s[key] = since_s = before.get(key, now_s)
                    due_s = max(since_s, self._troubled_s(own, other)) + bound_s
                    if now_s > due_s:
                        self._check_link(own, peer, other, other_peer, now_s - due_s)
                elif other is not None and other.process is None:
                    key = peer, self._last_process(other)
                    self._since_s[key] = since_s = before.get(key, now_s)
                    late_s = self._network.disturbed_s.get((other, own), 0)
                    if now_s > max(since_s, own.troubled_until_s, late_s) + bound_s:
                        self._check(not peer.is_active, f"{own} counts {other} as active")
        streams = self._sim.peers.streams
        for socket in [one for one in streams if one.is_closed]:
            del streams[socket]

    def _stale_peers(self, machine: Machine) -> frozenset[tuple[int, tuple[str, ...]]]:
        """Return the IDs and URLs that only the transport has, or only the membership."""
        server = machine.server
        members = (one for one in server.state.cluster.members() if one.id != server.member_id)
        peers = frozenset((one.id, one.urls.urls) for one in server.transport.peers())
        return peers ^ {(one.id, tuple(one.peer_urls)) for one in members}

    def _last_process(self, machine: Machine) -> object:
        return next((one for one in self._kernel.processes[::-1] if one.host is machine), None)

    def _is_sound(self, machine: Machine) -> bool:
        server = machine.server
        return not (
            server is None or machine.is_paused or server.stopping.is_set() or server.failed.done()
        )

    def _troubled_s(self, own: Machine, other: Machine) -> float:
        disturbed_s = self._network.disturbed_s
        links_s = disturbed_s.get((own, other), 0), disturbed_s.get((other, own), 0)
        return max(own.troubled_until_s, other.troubled_until_s, *links_s)

    def _check(self, condition: object, problem: str) -> None:
        self._kernel.check(condition, "transport", problem.__str__)

    def _check_link(
        self, own: Machine, peer: Any, other: Machine, other_peer: Any, settled_s: float
    ) -> None:
        if other_peer is None:
            # It has had the time to dial, and to be told.
            is_removed = other.server.raft_api.is_removed(own.server.member_id)
            self._check(not is_removed, f"{own} runs on, although {other} knows of its removal")
            return
        self._check(peer.is_active, f"{own} counts {other} as inactive")
        active_s = (own.process.monotonic() - peer.active_since) / own.process.rate
        self._check(active_s >= settled_s, f"{own} has lost a sound stream from {other}")
        self._check(len(peer._writers) == 2, f"{own} lacks a stream to {other}")
        for writer in peer._writers.values():
            waiting = self._sim.peers.streams[writer.socket.peer]
            is_late = waiting and waiting[0].at_s < self._kernel.now - SLACK_S
            is_late = is_late and writer.socket.is_drained and writer.transport.blocked_s == inf
            self._check(not is_late, f"a message from {own} does not reach {other}")

    def _check_reports(self, machine: Machine) -> None:
        outbox, transport = machine.outbox, machine.server.transport
        for member_id, (message, peer, *_) in outbox.snapshots.items():
            if peer is transport.peer(member_id) and not peer.snapshots.is_sending:
                self._check(False, f"{machine} never tells Raft what became of {message}")
        for peer in transport.peers():
            is_told = outbox.disconnects[peer.id] >= peer.disconnects
            self._check(is_told, f"{machine} does not tell Raft of a lost peer")

    def _check_blocked(self, own: Machine, peer: Any) -> None:
        """A stream whose reader takes nothing is closed, which frees its buffer."""
        options = own.server.transport.options
        bound_s = (
            1.1 * (options.config.raft_write_timeout_s + 2 * options.link_heartbeat_s) + SLACK_S
        )
        for writer in peer._writers.values():
            since_s = max(writer.transport.blocked_s, own.troubled_until_s)
            self._check(self._kernel.now < since_s + bound_s, f"{own} keeps a blocked stream")
