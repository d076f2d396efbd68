"""One random run of the Raft core alone. It has what no server uses, such as joint consensus."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeV2,
    Message,
    MessageType,
)
from kvorum.raft import (
    Config,
    LocalMessageError,
    MalformedMessageError,
    PeerNotFoundError,
    ProposalDroppedError,
)
from tests.simulation.checks.raft_observer import ObservedNode
from tests.simulation.core.raft_cluster import ELECTION_TICKS, IDS, RaftCluster
from tests.simulation.core.raft_member import Member

UNKNOWN = 9
"""Neither a type nor a transition of a configuration change."""
REFUSALS = (LocalMessageError, MalformedMessageError, PeerNotFoundError, ProposalDroppedError)


class RoughCluster(RaftCluster):
    """Adds rare options, slow disks, late messages and invalid input.

    `RaftCluster` keeps the draws of its fixed seeds.
    """

    _late: list[Message] | None = None

    def run(self, steps: int) -> None:
        share = self.rng.choice((0, 0.2, 0.5))
        for member in self.members.values():
            member.disk_speed = 0.03 if self.rng.random() < share else 1
        self._late = []
        for _ in range(self.rng.choice((0, 1, 3))):
            self._depose()
        super().run(steps)
        self._late = None
        for member in self.members.values():
            member.disk_speed = 1

    def _depose(self) -> None:
        """Have a new leader replace entries that the old one's minority has not stored yet."""
        leader, rng = self.leader(), self.rng
        if leader is None:
            return
        minority = {leader.id, rng.choice(IDS)}
        slow = self.members[rng.choice(sorted(minority))]
        speed, slow.disk_speed = slow.disk_speed, 0
        for is_cut in (False, True):
            self.cut = {
                (a, b) for a in IDS for b in IDS if is_cut and (a in minority) != (b in minority)
            }
            self.propose()
            self._spin(rng.randrange(1, 4))
        for _ in range(4 * ELECTION_TICKS):
            if self.leader() not in {leader, None}:
                break
            self._spin(1, ticking=set(IDS) - minority)
        self.propose()
        self.heal()
        self._spin(rng.randrange(1, 8), ticking=IDS)
        slow.disk_speed = speed

    def _spin(self, rounds: int, ticking: Collection[int] = ()) -> None:
        """Let each member work a little, and deliver what is in flight."""
        for _ in range(rounds):
            for member in self.members.values():
                if member.up and member.id in ticking:
                    member.node.tick()
                for _ in range(3):
                    self._on(lambda: member if member.up else None, Member.work)  # noqa: B023
            for _ in range(len(self.network)):
                self._deliver_one()

    def _deliver_late(self, message: Message) -> None:
        """Repeat messages much later, and send snapshots that the receiver does not need."""
        rng, sender = self.rng, self.members[message.from_]
        if rng.random() < 0.05:
            self._late.append(message)
        is_current = sender.leads and sender.node.term == message.term
        if is_current and message.type == MessageType.APP and rng.random() < 0.05:
            snapshot = sender.disk.visible.snapshot()
            needless = Message(MessageType.SNAP, message.to, sender.id, message.term)
            needless.snapshot = snapshot
            if snapshot.metadata.index:
                self.network.append(needless)
        if self._late and rng.random() < 0.05:
            self.network.append(self._late.pop(rng.randrange(len(self._late))))

    def _config(self, id_: int) -> Config:
        config, rng = super()._config(id_), self.rng
        return replace(
            config,
            heartbeat_tick=rng.choice((1, 1, 2)),
            max_committed_size_per_ready=rng.choice((None, config.max_committed_size_per_ready)),
            disable_proposal_forwarding=rng.random() < 0.2,
        )

    def _random_change(self) -> ConfChange | ConfChangeV2:
        if self.rng.random() < 0.9:
            return super()._random_change()
        unknown_type = ConfChangeV2(changes=[ConfChangeSingle(UNKNOWN, 1)])
        unknown_transition = ConfChangeV2(transition=UNKNOWN, changes=[ConfChangeSingle(0, 1)])
        return self.rng.choice((unknown_type, unknown_transition))

    def _hand_over(self, message: Message, receiver: Member) -> None:
        if self._late is not None:
            self._deliver_late(message)
        # As in etcd, a follower forwards a damaged read. It is the leader that refuses it.
        is_damaged = message.type == MessageType.READ_INDEX and not message.entries
        if is_damaged or self.rng.random() < 0.1:
            damaged, before = self._damaged(message), _promised(receiver.node)
            with suppress(*REFUSALS):
                receiver.node.step(damaged)
            assert _promised(receiver.node) == before, f"{receiver.id} has accepted {damaged!r}"
        if not is_damaged:
            super()._hand_over(message, receiver)

    def _damaged(self, original: Message) -> Message:
        """Return a copy that no correct member sends."""
        message, is_first = Message.decode(original.encode()), self.rng.random() < 0.5
        match message.type:
            case MessageType.APP if message.entries and is_first:
                message.entries[-1].index += 1
            case MessageType.APP if message.entries:
                message.entries[-1].term = message.term + 1
            case MessageType.APP | MessageType.HEARTBEAT | MessageType.VOTE:
                message.term = 0
            case MessageType.APP_RESP if not message.reject:
                message.index += 1_000_000
            case MessageType.SNAP if is_first:
                message.snapshot = None
            case MessageType.SNAP:
                state = message.snapshot.metadata.conf_state
                state.learners = state.voters
            case MessageType.PROP | MessageType.READ_INDEX | MessageType.READ_INDEX_RESP:
                message.entries = []
            case _:
                message.type = MessageType.HUP
        return message


def _promised(node: ObservedNode) -> tuple[object, ...]:
    raft, log = node.raft, node.raft.log
    return log.last_index, log.last_term, log.committed, raft.tracker.config, len(raft.read_states)


def run(cluster: RaftCluster) -> None:
    """`raft_observer` checks each step. In the end the cluster has to make progress."""
    cluster.run_with_faults(steps=3_000)
    for _ in range(4):
        cluster.run_without_faults(ticks=25)
        cluster.stop_removed()
    leader = cluster.leader()
    if leader is None:
        # A configuration counts from when it is applied. Who was removed or made a learner may hold
        # more of the log than the voters that are left, which still need its vote when they do not
        # know yet that its removal is committed. Or the second voter of two does not know yet that
        # it is one, and has a longer log than the first. etcd's core gets stuck there, too.
        assert cluster.may_be_stuck, "no leader after a time without faults"
        return
    if leader.node.id in leader.node.raft.tracker.config.members:
        leader.node.propose(b"the last one")
        cluster.run_without_faults(ticks=5)
    assert leader.applied == leader.node.raft.log.last_index
    for id_ in leader.node.raft.tracker.config.members:
        assert cluster.members[id_].applied == leader.applied, id_
