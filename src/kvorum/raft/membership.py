"""`Configuration`: the voters and learners, as an immutable value.

Invariants, checked on construction
    M1  a learner votes in neither half
    M2  `learners_next` are voters of the outgoing half only
    M3  without an outgoing half there is no `learners_next` and no `auto_leave`

Source: Raft thesis 4 (membership), 4.2.1 (learners as non-voting members), 4.3 (joint consensus).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from kvorum.proto.raftpb import ConfState
from kvorum.raft.quorum import VoteResult, joint_index, joint_vote

EMPTY: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Configuration:
    """Member IDs by role.

    Attributes:
        voters: the voters; while joint, those of the incoming configuration.
        outgoing: the voters of the outgoing configuration; empty unless joint.
        learners: members that replicate the log and do not vote.
        learners_next: outgoing voters that become learners when the joint configuration is left.
        auto_leave: the leader leaves the joint configuration automatically.
    """

    voters: frozenset[int] = EMPTY
    outgoing: frozenset[int] = EMPTY
    learners: frozenset[int] = EMPTY
    learners_next: frozenset[int] = EMPTY
    auto_leave: bool = False

    def __post_init__(self) -> None:
        assert not self.learners & self.all_voters, self  # M1
        assert self.learners_next <= self.outgoing, self  # M2
        assert not self.learners_next & self.voters, self  # M2
        assert self.outgoing or not self.auto_leave, self  # M3

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def all_voters(self) -> frozenset[int]:
        """The voters of either half."""
        return self.voters | self.outgoing if self.outgoing else self.voters

    @property
    def members(self) -> frozenset[int]:
        return self.all_voters | self.learners

    def committed(self, acked: Mapping[int, int]) -> int:
        """Return the highest index that a quorum has acknowledged."""
        return joint_index(self.voters, self.outgoing, acked)

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        return joint_vote(self.voters, self.outgoing, votes)

    def conf_state(self) -> ConfState:
        return ConfState(
            voters=sorted(self.voters),
            learners=sorted(self.learners),
            voters_outgoing=sorted(self.outgoing),
            learners_next=sorted(self.learners_next),
            auto_leave=self.auto_leave,
        )

    def __str__(self) -> str:
        """Format as etcd logs it: `voters=(1 2)&&(1) learners=(3) autoleave`."""
        text = f"voters={_ids(self.voters)}"
        if self.outgoing:
            text += f"&&{_ids(self.outgoing)}"
        if self.learners:
            text += f" learners={_ids(self.learners)}"
        if self.learners_next:
            text += f" learners_next={_ids(self.learners_next)}"
        return text + " autoleave" if self.auto_leave else text


def _ids(ids: Iterable[int]) -> str:
    return f"({' '.join(str(member) for member in sorted(ids))})"
