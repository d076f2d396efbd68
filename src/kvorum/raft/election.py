"""Leader election: campaigning and voting.

An election starts on a timeout, at the driver's request, or by leadership transfer. With pre-vote
it first checks that it can win, so a partitioned member does not raise the term of a working
cluster.

Source: Raft paper 5.2, 5.4.1; Raft thesis 3.10 (transfer), 4.2.3 (disruptive servers), 9.6.
"""

from collections.abc import Callable
from enum import StrEnum
from typing import Final

from kvorum.proto.raftpb import EntryType, Message, MessageType
from kvorum.raft.config import NO_MEMBER
from kvorum.raft.ready import StateRole
from kvorum.raft.trace import TraceKind
lazy from kvorum.raft.core import Raft

TRANSFER_CONTEXT: Final = b"CampaignTransfer"
"""The context of a vote request that a leadership transfer started.

Source: docs/facts/peer.md, "Raft messages".
"""

_CONF_CHANGE_TYPES = frozenset({EntryType.CONF_CHANGE, EntryType.CONF_CHANGE_V2})


class Campaign(StrEnum):
    """The type of a campaign."""

    PRE_ELECTION = "pre-election"
    ELECTION = "election"
    TRANSFER = "transfer"


_BOOTSTRAP_TERM: Final = 1
TURN_TICKS: Final = 2
"""The stagger between members that campaign after losing the leader's connection."""


def tick(raft: Raft) -> None:
    """Tick a non-leader, and campaign at the election timeout."""
    raft.election_elapsed += 1
    timeout = raft.randomized_election_timeout
    if raft.leader_lost:
        timeout = min(timeout, _turn(raft))
    if raft.election_elapsed >= timeout and raft.promotable:
        raft.election_elapsed = 0
        raft.leader_lost = False  # if this campaign fails, the next timeout is random again
        start(raft, first_campaign(raft))


def fast_forward(raft: Raft, is_connected: Callable[[int], bool]) -> None:
    """Leave only the random part of the timeout of a new cluster's first election.

    The rest protects a leader, and none exists in the term of the bootstrap. If one was elected
    without this member, its term is at least that of this campaign, so it stays the leader.
    Without a connected majority the campaign would fail, and the next one wait a whole timeout.

    Source: etcd server/etcdserver/server.go (adjustTicks), which also does so after a restart.
    """
    if raft.term != _BOOTSTRAP_TERM or raft.role is not StateRole.FOLLOWER or raft.restart_ticks:
        return
    voters = raft.tracker.config.all_voters
    if 2 * sum(voter == raft.id or is_connected(voter) for voter in voters) > len(voters):
        raft.election_elapsed = max(raft.election_elapsed, raft.config.election_tick - 1)


def _turn(raft: Raft) -> int:
    """Return the ticks after which to campaign once the leader's connection has broken.

    Members that all noticed need no random timeout: they go in ID order, starting when votes are
    granted again (`is_withheld`; the others may be a tick behind). If one has not noticed or cannot
    win, the next follows.
    """
    others = raft.tracker.config.all_voters - {raft.lead}
    rank = sum(voter < raft.id for voter in others)
    return raft.config.election_tick + 1 + TURN_TICKS * rank


def first_campaign(raft: Raft) -> Campaign:
    """Return the campaign type of an election that is not a transfer."""
    return Campaign.PRE_ELECTION if raft.config.pre_vote else Campaign.ELECTION


def start(raft: Raft, kind: Campaign) -> None:
    """Campaign, if this member is allowed to."""
    reason = None
    if raft.role is StateRole.LEADER:
        reason = "already leader"
    elif not raft.promotable:
        reason = "not a voter, or a snapshot is being stored"
    elif _has_unapplied_change(raft):
        # Under the committed configuration it might not be a voter, or need other votes.
        reason = "a committed configuration change is not applied"
    if reason is not None:
        raft.emit(TraceKind.CAMPAIGN_REFUSED, reason=reason)
        return
    raft.emit(TraceKind.CAMPAIGN_STARTED, campaign=kind)
    campaign(raft, kind)


def _has_unapplied_change(raft: Raft) -> bool:
    log = raft.log
    pages = log.pages(log.applied + 1, log.committed + 1, raft.config.apply_bytes_max)
    return any(entry.type in _CONF_CHANGE_TYPES for page in pages for entry in page)


def campaign(raft: Raft, kind: Campaign) -> None:
    """Request every voter's vote. Its own counts once it is durable."""
    if kind is Campaign.PRE_ELECTION:
        raft.become_pre_candidate()
        term = raft.term + 1
        request_type, response_type = MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP
    else:
        raft.become_candidate()
        term = raft.term
        request_type, response_type = MessageType.VOTE, MessageType.VOTE_RESP
    context = TRANSFER_CONTEXT if kind is Campaign.TRANSFER else None
    for voter in sorted(raft.tracker.config.all_voters):
        if voter == raft.id:
            # Counted on delivery, after the vote has been stored.
            raft.send(Message(response_type, voter, term=term))
            continue
        raft.send(
            Message(
                request_type,
                voter,
                term=term,
                index=raft.log.last_index,
                log_term=raft.log.last_term,
                context=context,
            )
        )


def is_withheld(raft: Raft, message: Message) -> bool:
    """Return whether to ignore a vote request because the leader was, or may have been, heard.

    A leader relies on this when it renews leases: no other can be elected within an election
    timeout of a quorum's last response.

    Source: Raft thesis 4.2.3. It needs check-quorum, or it would keep a leader without quorum
    alive.
    """
    has_heard = raft.lead != NO_MEMBER and raft.election_elapsed < raft.config.election_tick
    return (
        raft.config.check_quorum
        and (has_heard or raft.restart_ticks > 0)
        and message.context != TRANSFER_CONTEXT
    )


def handle_vote_request(raft: Raft, message: Message) -> None:
    """Grant or reject a vote, in any role.

    A learner votes too: being asked means that it is a voter in a newer configuration, which might
    have no quorum without it (etcd issue 10998).
    """
    pre_vote = message.type == MessageType.PRE_VOTE
    response_type = MessageType.PRE_VOTE_RESP if pre_vote else MessageType.VOTE_RESP
    is_free = (
        raft.vote == message.from_
        or (raft.vote == NO_MEMBER and raft.lead == NO_MEMBER)
        or (pre_vote and message.term > raft.term)
    )
    granted = is_free and raft.log.is_up_to_date(message.index, message.log_term)
    raft.emit(
        TraceKind.VOTE_GRANTED if granted else TraceKind.VOTE_REFUSED,
        to=message.from_,
        type=message.type,
        log_term=message.log_term,
        index=message.index,
        own_log_term=raft.log.last_term,
        own_index=raft.log.last_index,
        is_vote_free=is_free,
    )
    if not granted:
        raft.send(Message(response_type, message.from_, term=raft.term, reject=True))
        return
    # Use the requested term: a pre-vote's is above this member's, and the candidate would discard a
    # response with the old one.
    raft.send(Message(response_type, message.from_, term=message.term))
    if not pre_vote:
        raft.cast_vote(message.from_)
