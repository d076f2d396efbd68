"""The follower and learner roles: replicate the leader's log, and forward requests to it.

Source: Raft paper 5.3, figure 2 (AppendEntries), figure 13 (InstallSnapshot).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvorum.proto.raftpb import Message, MessageType, Snapshot
from kvorum.raft import election
from kvorum.raft.confchange import configuration_of
from kvorum.raft.config import NO_MEMBER
from kvorum.raft.errors import (
    ConfChangeError,
    DropReason,
    MalformedMessageError,
    ProposalDroppedError,
)
from kvorum.raft.ready import ReadState
from kvorum.raft.trace import TraceKind

if TYPE_CHECKING:
    from kvorum.raft.core import Raft

FROM_LEADER: Final = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
"""Messages that only the term's leader sends."""


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term."""
    handler = _HANDLERS.get(message.type)
    if handler is None:
        raft.ignore(message, "follower")
    else:
        handler(raft, message)


# Replication.


def _append(raft: Raft, message: Message) -> None:
    raft.follow(message.from_)
    log = raft.log
    if message.index < log.committed:
        # A stale message, or the leader lacks this member's progress: report the commit index.
        _acknowledge(raft, message.from_, log.committed)
        return
    _check_run(message)  # only now: a stock leader repeats a large probe many times
    if not log.has(message.index, message.log_term):
        _refuse(raft, message)
        return
    entries = message.entries
    position = log.find_conflict(entries)
    if position is not None:
        first = entries[position]
        if first.index <= log.last_index:
            raft.emit(
                TraceKind.LOG_CONFLICT,
                index=first.index,
                entry_term=first.term,
                existing_term=log.term(first.index),
            )
        log.append(entries[position:] if position else entries)
    last_new = message.index + len(entries)
    # Commit no further than this message: later local entries may not be the leader's.
    committed = log.committed
    log.commit_to(min(message.commit, last_new))
    # With `fewer_messages`, a new commit index alone gets no response. If it came in a probe, the
    # leader repeats that after a heartbeat, and then gets one.
    if entries or log.committed == committed or not raft.config.fewer_messages:
        _acknowledge(raft, message.from_, last_new)


def _check_run(message: Message) -> None:
    """Reject entries whose indexes have a gap, or whose terms decrease."""
    entries = message.entries
    if not entries:
        return
    first = message.index + 1
    if [entry.index for entry in entries] != list(range(first, first + len(entries))):
        raise MalformedMessageError(f"entries of {message!r} do not follow each other")
    terms = [message.log_term, *[entry.term for entry in entries], message.term]
    if terms != sorted(terms):
        raise MalformedMessageError(f"terms of {message!r} go back")


def _acknowledge(raft: Raft, leader: int, index: int) -> None:
    raft.send(Message(MessageType.APP_RESP, leader, 0, 0, 0, index))  # `send` adds sender and term


def _refuse(raft: Raft, message: Message) -> None:
    """Reject an append that does not match the log, with a hint where it may.

    Local entries above the message's term cannot be the leader's, and skipping them saves a round
    trip each. The leader does the same with the hint's term.
    """
    log = raft.log
    hint, hint_term = log.find_agreement(min(message.index, log.last_index), message.log_term)
    raft.emit(
        TraceKind.APPEND_REFUSED,
        sender=message.from_,
        index=message.index,
        log_term=message.log_term,
        hint=hint,
    )
    raft.send(
        Message(
            MessageType.APP_RESP,
            message.from_,
            index=message.index,
            reject=True,
            reject_hint=hint,
            log_term=hint_term,
        )
    )


def _heartbeat(raft: Raft, message: Message) -> None:
    raft.follow(message.from_)
    raft.log.commit_to(message.commit)
    raft.send(Message(MessageType.HEARTBEAT_RESP, message.from_, context=message.context))


def _snapshot(raft: Raft, message: Message) -> None:
    raft.follow(message.from_)
    if message.snapshot is None:
        raise MalformedMessageError(f"{message!r} holds no snapshot")
    restored = _restore(raft, message.snapshot)
    index = raft.log.last_index if restored else raft.log.committed
    _acknowledge(raft, message.from_, index)


def _restore(raft: Raft, snapshot: Snapshot) -> bool:
    """Replace the log with a snapshot. Returns False if it is not needed or not applicable."""
    metadata, log = snapshot.metadata, raft.log
    reason = None
    if metadata.index <= log.committed:
        reason = "older than the log's committed part"
    else:
        try:
            config = configuration_of(metadata.conf_state)
        except ConfChangeError as error:
            raise MalformedMessageError(str(error)) from error
        if raft.id not in config.members:
            reason = "this member is not in its configuration"
        elif log.has(metadata.index, metadata.term):
            # The log has all of it; only the commit index was behind.
            log.commit_to(metadata.index)
            reason = "the log reaches it"
    if reason is not None:
        raft.emit(TraceKind.SNAPSHOT_IGNORED, index=metadata.index, reason=reason)
        return False
    log.restore(snapshot)
    raft.switch_config(config)
    raft.tracker.progress[raft.id].acknowledge(metadata.index)
    raft.emit(TraceKind.SNAPSHOT_RESTORED, index=metadata.index, snapshot_term=metadata.term)
    return True


# Forwarding.


def _propose(raft: Raft, message: Message) -> None:
    if raft.lead == NO_MEMBER:
        raise ProposalDroppedError(DropReason.NO_LEADER)
    if raft.config.disable_proposal_forwarding:
        raise ProposalDroppedError(DropReason.FORWARDING_DISABLED)
    _send_on(raft, message)


def _send_on(raft: Raft, message: Message) -> None:
    """Forward a message to the leader. Without one it is dropped, and the caller retries."""
    if raft.lead == NO_MEMBER:
        raft.ignore(message, "no leader")
        return
    # Copy it: the original may be shared, and has another term.
    raft.send(
        Message(
            message.type,
            raft.lead,
            message.from_,
            log_term=message.log_term,
            entries=message.entries,
            context=message.context,
        )
    )


def _forget_leader(raft: Raft, message: Message) -> None:
    if raft.config.read_only_lease_based:
        # Early votes could elect a leader while the old one still relies on its lease.
        raft.emit(TraceKind.FORGET_LEADER_REFUSED)
    elif raft.lead != NO_MEMBER:
        raft.forget_leader()


def _timeout_now(raft: Raft, message: Message) -> None:
    # Skip pre-vote: the leader knows that this member is up to date.
    election.start(raft, election.Campaign.TRANSFER)


def _read_confirmed(raft: Raft, message: Message) -> None:
    if len(message.entries) != 1:
        raise MalformedMessageError(f"{message!r} does not hold one entry")
    context = message.entries[0].data or b""
    raft.read_states.append(ReadState(message.index, context))


_HANDLERS: dict[int, Callable[[Raft, Message], None]] = {
    MessageType.PROP: _propose,
    MessageType.APP: _append,
    MessageType.HEARTBEAT: _heartbeat,
    MessageType.SNAP: _snapshot,
    MessageType.TRANSFER_LEADER: _send_on,
    MessageType.FORGET_LEADER: _forget_leader,
    MessageType.TIMEOUT_NOW: _timeout_now,
    MessageType.READ_INDEX: _send_on,
    MessageType.READ_INDEX_RESP: _read_confirmed,
}
