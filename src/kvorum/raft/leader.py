"""The leader role: append proposals, commit, confirm reads, transfer leadership.

Source: Raft paper 5.3, 5.4.2; Raft thesis 3.10 (transfer), 4 (membership), 6.2 (check-quorum),
6.4 (reads).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvorum.errors import DecodeError
from kvorum.proto.raftpb import ConfChangeV2, Entry, EntryType, Message, MessageType
from kvorum.raft import replication
from kvorum.raft.confchange import decode_change, refusal
from kvorum.raft.config import NO_MEMBER
from kvorum.raft.errors import DropReason, MalformedMessageError, ProposalDroppedError
from kvorum.raft.progress import Progress, ProgressState
from kvorum.raft.quorum import VoteResult
from kvorum.raft.readonly import READS_MAX
from kvorum.raft.ready import ReadState, StateRole
from kvorum.raft.sizes import payload_bytes
from kvorum.raft.trace import TraceKind

if TYPE_CHECKING:
    from kvorum.raft.core import Raft

_NORMAL: Final[int] = EntryType.NORMAL
_KNOWN_TYPES: Final = frozenset(EntryType)


def tick(raft: Raft) -> None:
    """Tick a leader: check the quorum each election timeout, and send heartbeats."""
    raft.heartbeat_elapsed += 1
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.config.election_tick:
        raft.election_elapsed = 0
        if raft.config.check_quorum and not raft.tracker.quorum_active():
            raft.emit(TraceKind.QUORUM_LOST)
            raft.become_follower(raft.term, NO_MEMBER)
            return
        if raft.lead_transferee != NO_MEMBER:
            # The transfer had a full timeout; proposals must not be dropped longer (thesis 3.10).
            _abort_transfer(raft)
            raft.leave_joint_if_due()
    if raft.heartbeat_elapsed >= raft.config.heartbeat_tick:
        raft.heartbeat_elapsed = 0
        for _, progress in raft.tracker.peers:
            progress.was_resumed = False
        replication.broadcast_heartbeat(raft, raft.reads.heartbeat_context())


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term."""
    handler = _HANDLERS.get(message.type)
    if handler is not None:
        handler(raft, message)
        return
    peer_handler = _PEER_HANDLERS.get(message.type)
    if peer_handler is None:
        raft.ignore(message, "leader")
        return
    progress = raft.tracker.progress.get(message.from_)
    if progress is None:
        raft.ignore(message, "no member")
        return
    peer_handler(raft, message, progress)


# -- proposals -------------------------------------------------------------------------------


def append(raft: Raft, entries: list[Entry]) -> None:
    """Append entries that already have their term and index."""
    raft.log.append(entries)
    raft.acknowledge_own(raft.log.last_index)


def propose_data(raft: Raft, batch: list[bytes]) -> None:
    """Propose normal entries, whose type is 0 (hot path).

    0.25 µs an entry in large batches in pure Python, mostly to create the `Entry`.

    Raises:
        ProposalDroppedError: the whole batch was dropped.
    """
    _check_open(raft)
    term, first = raft.term, raft.log.last_index + 1
    entries = [Entry(0, term, first + offset, data) for offset, data in enumerate(batch)]
    _reserve(raft, payload_bytes(entries))
    append(raft, entries)
    replication.broadcast_append(raft)


def propose(raft: Raft, entries: list[Entry]) -> None:
    """Propose entries of any type, as copies with their term and index.

    A configuration change that is not allowed now becomes an empty entry.

    Raises:
        ProposalDroppedError: the whole batch was dropped.
    """
    _check_open(raft)
    if not entries or any(entry.type not in _KNOWN_TYPES for entry in entries):
        raise ProposalDroppedError(DropReason.MALFORMED)
    # Decode all first, so that the batch is atomic.
    changes = [_decoded(entry) if entry.type != _NORMAL else None for entry in entries]
    pending_index = raft.pending_conf_index
    numbered: list[Entry] = []
    for index, entry in enumerate(entries, raft.log.last_index + 1):
        kind, data, change = entry.type, entry.data, changes[len(numbered)]
        if change is not None:
            reason = _find_change_error(raft, change, pending_index)
            if reason is None or raft.config.disable_conf_change_validation:
                pending_index = index
            else:
                raft.emit(TraceKind.CONF_CHANGE_REFUSED, reason=reason)
                kind, data = _NORMAL, None
        numbered.append(Entry(kind, raft.term, index, data))
    _reserve(raft, payload_bytes(numbered))
    raft.pending_conf_index = pending_index
    append(raft, numbered)
    replication.broadcast_append(raft)


def _check_open(raft: Raft) -> None:
    if raft.id not in raft.tracker.progress:  # this leader has been removed from the cluster
        raise ProposalDroppedError(DropReason.REMOVED)
    if raft.lead_transferee != NO_MEMBER:
        raise ProposalDroppedError(DropReason.TRANSFERRING)


def _reserve(raft: Raft, size_bytes: int) -> None:
    """Charge bytes against the limit on uncommitted entries.

    With nothing pending any size is accepted, or it could never be proposed. Empty entries are the
    core's own, and always pass.
    """
    waiting = raft.uncommitted_bytes
    if waiting and size_bytes and waiting + size_bytes > raft.config.max_uncommitted_entries_size:
        raise ProposalDroppedError(DropReason.UNCOMMITTED_SIZE)
    raft.uncommitted_bytes = waiting + size_bytes


def _decoded(entry: Entry) -> ConfChangeV2:
    try:
        return decode_change(entry)
    except DecodeError as error:
        raise ProposalDroppedError(DropReason.MALFORMED) from error


def _find_change_error(raft: Raft, change: ConfChangeV2, pending_index: int) -> str | None:
    applied = raft.log.applied
    if pending_index > applied:
        return f"possible unapplied conf change at index {pending_index} (applied to {applied})"
    return refusal(raft.tracker.config, change)


def _on_propose(raft: Raft, message: Message) -> None:
    propose(raft, message.entries)


# -- commit ----------------------------------------------------------------------------------


def _commit(raft: Raft) -> bool:
    """Commit what a quorum has, and broadcast it. Returns whether the commit index advanced."""
    index = raft.tracker.committed_index()
    # An entry of an earlier term can be overwritten even if a quorum has it (Raft paper, figure 8).
    if index <= raft.log.committed or index < raft.term_start_index:
        return False
    raft.log.commit_to(index)
    if raft.early_reads:
        early, raft.early_reads = raft.early_reads, []
        for request in early:
            _admit_read(raft, request)
    replication.broadcast_append(raft)
    return True


def _on_append_response(raft: Raft, message: Message, progress: Progress) -> None:
    progress.recent_active = True
    if message.reject:
        replication.handle_rejection(raft, message, progress)
        return
    if message.index > raft.log.last_index:
        # No member can have more of this term's log than the leader.
        raft.ignore(message, "acknowledges entries that do not exist")
        return
    if not replication.note_match(raft, message, progress):
        return
    committed = _commit(raft)
    if message.from_ == raft.id:
        return
    if committed:
        # The commit index was broadcast; only fill the freed window.
        while replication.send_append(raft, message.from_, progress, if_empty=False):
            pass
    else:
        replication.send_rest(raft, message.from_, progress)
    if message.from_ == raft.lead_transferee and progress.match == raft.log.last_index:
        replication.send_timeout_now(raft, message.from_)


def _on_heartbeat_response(raft: Raft, message: Message, progress: Progress) -> None:
    progress.recent_active = True
    progress.resume()
    # The peer is behind, or a message was lost. Send at once, even an empty append into a full
    # window, to find out which.
    if progress.match < raft.log.last_index or progress.state is ProgressState.PROBE:
        replication.send_append(raft, message.from_, progress)
    if message.context and not raft.config.read_only_lease_based:
        raft.reads.acknowledge(message.from_, message.context)
        _respond_to_confirmed_reads(raft)


def _on_snapshot_status(raft: Raft, message: Message, progress: Progress) -> None:
    if progress.state is not ProgressState.SNAPSHOT:
        return
    raft.emit(TraceKind.SNAPSHOT_REPORTED, peer=message.from_, ok=not message.reject)
    if message.reject:
        progress.snapshot_failed()
    else:
        progress.become_probe()
    # On success, wait for its response. On failure, do not resend immediately.
    progress.waiting = True


def _on_unreachable(raft: Raft, message: Message, progress: Progress) -> None:
    # Messages in flight are probably lost, and pipelining would lose more.
    if progress.state is ProgressState.REPLICATE:
        progress.become_probe()
    raft.emit(TraceKind.PEER_UNREACHABLE, peer=message.from_)


def config_switched(raft: Raft) -> None:
    """React to a new configuration, which may have a smaller quorum or new members."""
    if not _commit(raft):
        for member, progress in raft.tracker.peers:
            # A new member would otherwise wait for the next heartbeat.
            replication.send_append(raft, member, progress, if_empty=False)
    if raft.lead_transferee not in raft.tracker.config.all_voters | {NO_MEMBER}:
        _abort_transfer(raft)
    _respond_to_confirmed_reads(raft)


# -- reads -----------------------------------------------------------------------------------


def read_index_now(raft: Raft) -> int | None:
    """Return the read index if it needs no heartbeat round, else None."""
    committed = raft.log.committed
    # `_has_committed`, inlined: every linearizable read comes here.
    if raft.role is not StateRole.LEADER or committed < raft.term_start_index:
        return None
    alone = raft.tracker.is_singleton or raft.config.read_only_lease_based
    return committed if alone else None


def _has_committed(raft: Raft) -> bool:
    """Return whether this leader has committed an entry in its term.

    Until then its commit index may be stale (thesis 6.4). That holds for a single voter too, which
    may have restarted with an older commit index than it had acknowledged.
    """
    return raft.log.committed >= raft.term_start_index


def _on_read(raft: Raft, message: Message) -> None:
    if len(message.entries) != 1:
        raise MalformedMessageError(f"{message!r} does not hold one entry")
    if _has_committed(raft):
        _admit_read(raft, message)
    elif len(raft.early_reads) < READS_MAX:
        raft.early_reads.append(message)
    else:
        raft.emit(TraceKind.READ_DROPPED, sender=message.from_, reason="too many reads wait")


def _admit_read(raft: Raft, message: Message) -> None:
    """Answer a MsgReadIndex at once if leadership is certain, or else after a heartbeat round."""
    index = read_index_now(raft)
    # A follower's term in `log_term` counts as its heartbeat response; see `readonly`.
    if index is None and message.log_term == raft.term:
        acks = {raft.id: True, message.from_: True}
        if raft.tracker.config.vote_result(acks) is VoteResult.WON:
            index = raft.log.committed
    if index is not None:
        _respond_to_read_index(raft, message, index)
        return
    if raft.reads.full:
        raft.emit(TraceKind.READ_DROPPED, sender=message.from_, reason="too many reads wait")
        return
    raft.reads.add(message, raft.log.committed)
    replication.broadcast_heartbeat(raft, raft.reads.heartbeat_context())


def _respond_to_confirmed_reads(raft: Raft) -> None:
    for request, index in raft.reads.take_confirmed(raft.tracker.config):
        _respond_to_read_index(raft, request, index)


def _respond_to_read_index(raft: Raft, request: Message, index: int) -> None:
    if request.from_ in {NO_MEMBER, raft.id}:
        raft.read_states.append(ReadState(index, request.entries[0].data or b""))
    else:
        raft.send(
            Message(
                MessageType.READ_INDEX_RESP, request.from_, index=index, entries=request.entries
            )
        )


# Leadership transfer.


def _on_transfer(raft: Raft, message: Message, progress: Progress) -> None:
    to = message.from_  # a MsgTransferLeader names the transferee as its sender
    if progress.is_learner or to in {raft.id, raft.lead_transferee}:
        raft.ignore(message, "nothing to hand over")
        return
    if raft.lead_transferee != NO_MEMBER:
        _abort_transfer(raft)
    raft.emit(TraceKind.TRANSFER_STARTED, to=to)
    # The transferee gets one election timeout from now.
    raft.election_elapsed = 0
    raft.lead_transferee = to
    if progress.match == raft.log.last_index:
        replication.send_timeout_now(raft, to)
    else:
        replication.send_append(raft, to, progress)


def _abort_transfer(raft: Raft) -> None:
    raft.emit(TraceKind.TRANSFER_ABORTED, to=raft.lead_transferee)
    raft.lead_transferee = NO_MEMBER


_HANDLERS: dict[int, Callable[[Raft, Message], None]] = {
    MessageType.PROP: _on_propose,
    MessageType.READ_INDEX: _on_read,
}

_PEER_HANDLERS: dict[int, Callable[[Raft, Message, Progress], None]] = {
    MessageType.APP_RESP: _on_append_response,
    MessageType.HEARTBEAT_RESP: _on_heartbeat_response,
    MessageType.SNAP_STATUS: _on_snapshot_status,
    MessageType.UNREACHABLE: _on_unreachable,
    MessageType.TRANSFER_LEADER: _on_transfer,
}
