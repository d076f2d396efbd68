"""The candidate and pre-candidate roles."""

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import follower, replication
from kvorum.raft.config import NO_MEMBER
from kvorum.raft.election import Campaign, campaign
from kvorum.raft.errors import DropReason, ProposalDroppedError
from kvorum.raft.quorum import VoteResult
from kvorum.raft.ready import StateRole
from kvorum.raft.trace import TraceKind
lazy from kvorum.raft.core import Raft


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term."""
    kind = message.type
    if kind == MessageType.PROP:
        raise ProposalDroppedError(DropReason.CAMPAIGNING)
    if kind in follower.FROM_LEADER:
        # Another member has won the term or, during a pre-vote, still leads it.
        raft.follow(message.from_)
        follower.step(raft, message)
    elif kind == _expected_vote_response(raft):
        _count_vote(raft, message)
    else:
        # Includes late pre-vote responses, and MsgTimeoutNow: it is campaigning already.
        raft.ignore(message, "candidate")


def _expected_vote_response(raft: Raft) -> MessageType:
    pre = raft.role is StateRole.PRE_CANDIDATE
    return MessageType.PRE_VOTE_RESP if pre else MessageType.VOTE_RESP


def _count_vote(raft: Raft, message: Message) -> None:
    tracker = raft.tracker
    tracker.record_vote(message.from_, not message.reject)
    granted, refused, result = tracker.tally()
    raft.emit(
        TraceKind.VOTE_COUNTED,
        sender=message.from_,
        granted=not message.reject,
        granted_count=granted,
        refused_count=refused,
    )
    if result is VoteResult.LOST:
        # A pre-vote rejection with a higher term has already made this member a follower, so the
        # term stays.
        raft.become_follower(raft.term, NO_MEMBER)
    elif result is VoteResult.WON:
        if raft.role is StateRole.PRE_CANDIDATE:
            campaign(raft, Campaign.ELECTION)
        elif raft.id in tracker.votes:
            # Its own vote arrives once the term is durable. Leading before that, it could crash,
            # win the same term again, and write other entries with the same term and index.
            raft.become_leader()
            replication.broadcast_append(raft)
