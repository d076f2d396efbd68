"""Handles messages whose term differs from this member's.

Source: Raft paper, figure 2 (rules for all servers); Raft thesis 4.2.3 and 9.6.
"""

from typing import TYPE_CHECKING, Final

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import election
from kvorum.raft.config import NO_MEMBER
from kvorum.raft.follower import FROM_LEADER
from kvorum.raft.trace import TraceKind

if TYPE_CHECKING:
    from kvorum.raft.core import Raft

# These are invalid without a term.
_TERM_REQUIRED: Final = FROM_LEADER | {
    MessageType.TIMEOUT_NOW,
    MessageType.VOTE,
    MessageType.PRE_VOTE,
}
_VOTE: Final[int] = MessageType.VOTE
_PRE_VOTE: Final[int] = MessageType.PRE_VOTE
_PRE_VOTE_RESP: Final[int] = MessageType.PRE_VOTE_RESP


def settle(raft: Raft, message: Message) -> bool:
    """Reconcile the terms. Returns False if the message needs no further handling.

    Messages without a term are local, or are forwarded to the leader.
    """
    if not message.term:
        if message.type in _TERM_REQUIRED:
            raft.ignore(message, "no term")
            return False
        return True
    if message.term > raft.term:
        return _meet_higher(raft, message)
    _meet_lower(raft, message)
    return False


def _meet_higher(raft: Raft, message: Message) -> bool:
    kind = message.type
    if kind in {_VOTE, _PRE_VOTE} and election.is_withheld(raft, message):
        raft.emit(TraceKind.VOTE_IGNORED, sender=message.from_, type=kind)
        return False
    if kind == _PRE_VOTE or (kind == _PRE_VOTE_RESP and not message.reject):
        # These name a future term, which no member has reached. A rejection, however, carries the
        # real term of a member that is ahead.
        return True
    raft.emit(
        TraceKind.HIGHER_TERM_SEEN, sender=message.from_, type=kind, message_term=message.term
    )
    raft.become_follower(message.term, message.from_ if kind in FROM_LEADER else NO_MEMBER)
    return True


def _meet_lower(raft: Raft, message: Message) -> None:
    kind = message.type
    config = raft.config
    if kind in {MessageType.APP, MessageType.HEARTBEAT} and (
        config.check_quorum or config.pre_vote
    ):
        # This member has a higher term but cannot win, since the others still hear the old leader.
        # The response makes that leader step down, and the next election reconciles the terms (Raft
        # thesis 9.6).
        raft.send(Message(MessageType.APP_RESP, message.from_))
    elif kind == _PRE_VOTE:
        # Report the term. Otherwise a member with a lower term but a newer log would retry forever,
        # while the one with the higher term could never win.
        raft.send(Message(_PRE_VOTE_RESP, message.from_, term=raft.term, reject=True))
    elif kind == MessageType.STORAGE_APPEND_RESP and message.snapshot is not None:
        # Entries may have been overwritten in a later term, but a snapshot cannot be.
        raft.snapshot_stored(message.snapshot)
    else:
        raft.ignore(message, "lower term")
