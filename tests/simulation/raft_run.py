"""One random run of the Raft core alone. It has what no server uses, such as joint consensus."""

from __future__ import annotations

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
from tests.simulation.raft_cluster import RaftCluster
from tests.simulation.raft_member import Member
from tests.simulation.raft_observer import ObservedNode

UNKNOWN = 9
"""Neither a type nor a transition of a configuration change."""
REFUSALS = (LocalMessageError, MalformedMessageError, PeerNotFoundError, ProposalDroppedError)


class RoughCluster(RaftCluster):
    """Adds rare options and invalid input. `RaftCluster` keeps the draws of its fixed seeds."""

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
