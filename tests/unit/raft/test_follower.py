"""What a follower does with its leader's messages. Sections are those of the Raft paper."""

from typing import Any

import pytest

from kvorum.proto.raftpb import ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata
from kvorum.raft import (
    DropReason,
    LogDamagedError,
    MalformedMessageError,
    ProposalDroppedError,
    StateRole,
    TraceKind,
)
from tests.unit.raft.group import Node, app, candidate, entries_of, snapshot_at, storage_of

APP_RESP = MessageType.APP_RESP


def node(*terms: int, **options: Any) -> Node:
    return Node(storage_of(*terms), **options)


def test_entries_are_durable_before_acknowledgement() -> None:
    member = node(1, async_storage_writes=True)
    member.step(app(2, 1, (1, 1), entries_of(1, 1, first=2), commit=1))
    ready = member.ready()
    write = next(m for m in ready.messages if m.type == MessageType.STORAGE_APPEND)
    assert [entry.index for entry in write.entries] == [2, 3]
    acknowledged = write.responses[0]
    assert (acknowledged.type, acknowledged.to, acknowledged.index) == (APP_RESP, 2, 3)
    assert ready.must_sync


def test_append_without_matching_prefix_is_rejected_with_hint() -> None:
    """5.3, and etcd's hint: the last index that can agree, and its term."""
    (answer,) = node(1, 1, 3, 3).answer(app(2, 5, (4, 9), entries_of(5, first=10)))
    assert (answer.reject, answer.index) == (True, 9)
    assert (answer.reject_hint, answer.log_term) == (4, 3)
    (answer,) = node(1, 1, 3, 3).answer(app(2, 5, (2, 4), []))
    assert (answer.reject_hint, answer.log_term) == (2, 1), "the leader has no 3 up to there"


def test_conflict_is_traced() -> None:
    member = node(1, 2)
    member.answer(app(2, 4, (1, 1), entries_of(3, first=2)))
    (event,) = member.traced(TraceKind.LOG_CONFLICT)
    assert (event.details["existing_term"], event.details["entry_term"]) == (2, 3)


@pytest.mark.parametrize(("commit", "expected"), [(1, 1), (2, 2), (3, 2), (9, 2)])
def test_commit_is_limited_to_last_matched_entry(commit: int, expected: int) -> None:
    """The entry at 3 is an old leader's; the new one has committed its own there."""
    member = node(1, 1, 1)
    member.answer(app(2, 2, (1, 1), [Entry(0, 1, 2, b"2")], commit=commit))
    assert member.committed == expected
    member = node(1, 1, 1)
    member.answer(app(2, 2, (1, 2), [], commit=commit))
    assert member.committed == expected


def test_conflict_with_committed_entry_is_fatal() -> None:
    """Only the log itself sees it: what begins behind the commit index is not looked at."""
    member = node(1, 1, 1)
    member.answer(app(2, 1, (1, 3), [], commit=3))
    (answer,) = member.answer(app(2, 2, (1, 1), entries_of(2, first=2)))
    assert (answer.index, member.log) == (3, [(1, 1), (1, 2), (1, 3)])
    with pytest.raises(LogDamagedError, match="contradicts the log"):
        member.raft.log.append(entries_of(2, first=2))


def test_commit_beyond_last_index_is_fatal() -> None:
    """The member has acknowledged what it does not have: its disk has lost it."""
    with pytest.raises(LogDamagedError, match="9 is committed but the log ends at 3"):
        node(1, 1, 1).step(Message(MessageType.HEARTBEAT, 1, 2, 1, commit=9))


@pytest.mark.parametrize(
    "message",
    [
        app(2, 1, (1, 3), entries_of(1, first=5)),
        app(2, 1, (1, 3), [Entry(0, 1, 4), Entry(0, 1, 6)]),
        app(2, 2, (1, 3), [Entry(0, 2, 4), Entry(0, 1, 5)]),
        app(2, 1, (1, 3), entries_of(2, first=4)),
        Message(MessageType.SNAP, 1, 2, 1),
        Message(MessageType.SNAP, 1, 2, 1, snapshot=snapshot_at(9, 1, [1], [1])),
        Message(MessageType.READ_INDEX_RESP, 1, 2, 1),
    ],
)
def test_inconsistent_message_is_rejected_without_effect(message: Message) -> None:
    member = node(1, 1, 1)
    with pytest.raises(MalformedMessageError):
        member.step(message)
    member.work()
    assert member.log == [(1, 1), (1, 2), (1, 3)]


@pytest.mark.parametrize(
    "kind", [MessageType.APP, MessageType.SNAP, MessageType.HEARTBEAT, MessageType.TIMEOUT_NOW]
)
def test_leaders_message_without_term_is_ignored(kind: MessageType) -> None:
    member = node()
    assert member.answer(Message(kind, 1, 2)) == []
    assert (member.lead, member.term) == (0, 0)


# -- snapshots -------------------------------------------------------------------------------


def snap(index: int, term: int, voters: list[int], learners: list[int] | None = None) -> Message:
    return Message(MessageType.SNAP, 1, 2, 7, snapshot=snapshot_at(index, term, voters, learners))


def test_snapshot_replaces_log_and_configuration() -> None:
    member = node(1, 1)
    member.step(snap(9, 5, [1, 2], [3]))
    ready = member.ready()
    assert ready.committed_entries == []
    member.storage.apply_snapshot(ready.snapshot)
    (answer,) = ready.messages
    assert (answer.type, answer.index) == (APP_RESP, 9)
    member.advance(ready)
    assert (member.raft.log.applied, member.committed, member.raft.log.last_index) == (9, 9, 9)
    assert str(member.raft.tracker.config) == "voters=(1 2) learners=(3)"
    assert not member.has_ready()


@pytest.mark.parametrize(
    ("message", "committed"),
    [
        (snap(2, 1, [1, 2, 3]), 2),
        (snap(1, 1, [1, 2, 3]), 2),
        (snap(9, 5, [2, 3]), 2),
        (snap(3, 1, [1, 2, 3]), 3),
    ],
)
def test_obsolete_or_foreign_snapshot_is_ignored(message: Message, committed: int) -> None:
    """Older; other members' only; the log reaches it already (then it is committed that far)."""
    member = node(1, 1, 1)
    member.answer(app(2, 1, (1, 2), [], commit=2))
    (answer,) = member.answer(message)
    assert (answer.type, answer.index) == (APP_RESP, committed)
    assert (member.committed, member.raft.log.last_index) == (committed, 3)


def test_learner_restores_snapshot_listing_it_as_learner() -> None:
    member = Node(storage_of(voters=()))
    member.answer(snap(9, 5, [2], [1]))
    assert member.raft.is_learner
    assert member.role is StateRole.FOLLOWER


def test_candidate_that_gets_snapshot_of_its_term_follows() -> None:
    member = node(1)
    member.campaign()
    message = snap(9, 2, [1, 2, 3])
    message.term = member.term
    member.answer(message)
    assert (member.role, member.lead, member.raft.log.last_index) == (StateRole.FOLLOWER, 2, 9)


# -- what is the leader's --------------------------------------------------------------------


def following(**options: Any) -> Node:
    member = node(**options)
    member.answer(Message(MessageType.HEARTBEAT, 1, 2, 1))
    return member


def test_proposals_are_forwarded_in_one_message() -> None:
    member = following()
    member.propose_batch([b"a", b"b"])
    (sent,) = member.work()
    assert (sent.type, sent.to, sent.from_, sent.term) == (MessageType.PROP, 2, 1, 0)
    assert [entry.data for entry in sent.entries] == [b"a", b"b"]


def test_forwarded_proposal_keeps_origin() -> None:
    member = following()
    (sent,) = member.answer(Message(MessageType.PROP, 1, 3, entries=[Entry(data=b"x")]))
    assert (sent.to, sent.from_) == (2, 3)


def test_proposal_that_cannot_be_forwarded_is_dropped_with_its_reason() -> None:
    for reason, member in {
        DropReason.NO_LEADER: node(),
        DropReason.CAMPAIGNING: candidate(storage_of()),
        DropReason.FORWARDING_DISABLED: following(disable_proposal_forwarding=True),
    }.items():
        with pytest.raises(ProposalDroppedError, match=r"^raft proposal dropped$") as caught:
            member.propose(b"a")
        assert caught.value.reason is reason


def test_reads_and_transfers_are_forwarded() -> None:
    member = following()
    member.read_index(b"ctx")
    member.transfer_leader(3)
    read, transfer = member.work()
    assert (read.type, read.to, read.from_, read.term) == (MessageType.READ_INDEX, 2, 1, 0)
    assert (transfer.type, transfer.to, transfer.from_) == (MessageType.TRANSFER_LEADER, 2, 3)


def test_without_a_leader_reads_and_transfers_are_lost() -> None:
    member = node()
    member.read_index(b"ctx")
    member.transfer_leader(3)
    assert member.work() == []


def test_follower_ignores_responses_meant_for_leader() -> None:
    member = following()
    assert member.answer(Message(APP_RESP, 1, 2, 1, index=5)) == []
    assert member.answer(Message(MessageType.HEARTBEAT_RESP, 1, 2, 1)) == []


def test_snapshot_with_this_member_only_among_the_outgoing_voters_is_restored() -> None:
    member = node(1)
    joint = ConfState(voters=[2, 3], voters_outgoing=[1, 2])
    snapshot = Snapshot(b"state", SnapshotMetadata(joint, 9, 5))
    member.answer(Message(MessageType.SNAP, 1, 2, 7, snapshot=snapshot))
    assert member.raft.log.applied == 9
