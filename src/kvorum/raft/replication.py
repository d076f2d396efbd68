"""Log replication: the leader's appends, snapshots and heartbeats, and their responses.

Source: Raft paper 5.3, 7; Raft thesis 10.2.1 (pipelining).
"""

from typing import TYPE_CHECKING

from kvorum.proto.raftpb import Entry, Message, MessageType
from kvorum.raft.errors import (
    CompactedLogError,
    SnapshotTemporarilyUnavailableError,
)
from kvorum.raft.progress import Progress, ProgressState
from kvorum.raft.sizes import payload_bytes
from kvorum.raft.trace import TraceKind

if TYPE_CHECKING:
    from kvorum.raft.core import Raft

type _Run = tuple[int, list[Entry], int]
"""Entries to send: the previous entry's term, the entries, and their payload bytes."""


def broadcast_append(raft: Raft) -> None:
    """Send each unpaused member its missing entries, or at least the commit index."""
    # Most members are at the same index, so their entries are read and sized once.
    shared: dict[int, _Run] = {}
    for member, progress in raft.tracker.peers:
        send_append(raft, member, progress, shared=shared)


def broadcast_heartbeat(raft: Raft, context: bytes | None) -> None:
    """Send heartbeats. `context` identifies the reads that await confirmation."""
    for member, progress in raft.tracker.peers:
        # Cap it at match: the member may have lost the entries after that.
        commit = min(progress.match, raft.log.committed)
        raft.send(Message(MessageType.HEARTBEAT, member, commit=commit, context=context))
        progress.sent_commit = commit


def send_append(
    raft: Raft,
    to: int,
    progress: Progress,
    *,
    if_empty: bool = True,
    shared: dict[int, _Run] | None = None,
) -> bool:
    """Send the next entries, or a snapshot if they are compacted. Returns whether it sent.

    With `if_empty` it also sends an empty append, for the commit index. `shared` caches entries
    within one broadcast.
    """
    if progress.paused:
        return False
    try:
        log_term, entries, size_bytes = _next_run(raft, progress, shared)
    except CompactedLogError:
        return _send_snapshot(raft, to, progress)
    if not entries and not if_empty:
        return False
    raft.send(
        Message(
            MessageType.APP,
            to,
            log_term=log_term,
            index=progress.next - 1,
            entries=entries,
            commit=raft.log.committed,
        )
    )
    progress.sent(len(entries), size_bytes, raft.log.committed)
    return True


def _next_run(raft: Raft, progress: Progress, shared: dict[int, _Run] | None) -> _Run:
    """Return a member's next entries, or none if its window is full."""
    log, first = raft.log, progress.next
    if progress.state is ProgressState.REPLICATE and progress.inflights.full:
        return log.term(first - 1), [], 0
    run = None if shared is None else shared.get(first)
    if run is None:
        entries = log.slice(first, log.last_index + 1, raft.config.max_size_per_msg)
        run = log.term(first - 1), entries, payload_bytes(entries)
        if shared is not None:
            shared[first] = run
    return run


def _send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    if not progress.recent_active:
        # Do not build a snapshot for a member that cannot receive it.
        return False
    try:
        snapshot = raft.log.snapshot()
    except SnapshotTemporarilyUnavailableError:
        raft.emit(TraceKind.SNAPSHOT_UNAVAILABLE, to=to)
        return False
    index = snapshot.metadata.index
    assert index, "the log was compacted, but the storage has no snapshot"
    raft.emit(TraceKind.SNAPSHOT_SENT, to=to, index=index, snapshot_term=snapshot.metadata.term)
    progress.become_snapshot(index)
    raft.send(Message(MessageType.SNAP, to, snapshot=snapshot))
    return True


def send_timeout_now(raft: Raft, to: int) -> None:
    """Tell the member to campaign immediately."""
    raft.emit(TraceKind.TIMEOUT_NOW_SENT, to=to)
    raft.sent_timeout_now = True
    raft.send(Message(MessageType.TIMEOUT_NOW, to))


def handle_rejection(raft: Raft, message: Message, progress: Progress) -> None:
    """Handle a rejected append by probing further back.

    The hint is the member's last entry that could match, with its term. Local entries of a higher
    term cannot match at or below it, and are skipped at once.
    """
    hint = message.reject_hint
    if message.log_term:
        hint, _ = raft.log.find_agreement(hint, message.log_term)
    if not progress.refuse(message.index, hint):
        return
    raft.emit(TraceKind.PROGRESS_REGRESSED, peer=message.from_, next=progress.next)
    if progress.state is ProgressState.REPLICATE:
        progress.become_probe()
    send_append(raft, message.from_, progress)


def note_match(raft: Raft, message: Message, progress: Progress) -> bool:
    """Record a member's match up to `message.index`. Returns False if it was known."""
    index = message.index
    probing = progress.state is ProgressState.PROBE
    # A probe of an up-to-date member confirms the known match, and still ends probing.
    if not progress.acknowledge(index) and not (probing and progress.match == index):
        return False
    if probing:
        progress.become_replicate()
    elif progress.state is ProgressState.REPLICATE:
        progress.inflights.free_to(index)
    elif progress.match + 1 >= raft.log.first_index():  # in SNAPSHOT
        # It may have caught up through another snapshot. What matters is that this log continues
        # where its log ends.
        raft.emit(TraceKind.SNAPSHOT_CAUGHT_UP, peer=message.from_, match=progress.match)
        progress.become_replicate()
    return True


def send_rest(raft: Raft, to: int, progress: Progress) -> None:
    """After an acknowledgment, send any newer commit index, then the entries that fit."""
    if progress.can_learn_commit(raft.log.committed):
        send_append(raft, to, progress)
    while send_append(raft, to, progress, if_empty=False):
        pass
