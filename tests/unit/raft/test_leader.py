"""What a leader does. Sections are those of the Raft paper and of the thesis."""

from typing import Any

import pytest

from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
)
from kvorum.raft import (
    DropReason,
    ProgressState,
    ProposalDroppedError,
    StateRole,
    TraceKind,
)
from kvorum.raft.readonly import READS_MAX
from tests.unit.raft.group import ELECTION_TICKS, Group, Node, candidate, single, storage_of

APP, APP_RESP = MessageType.APP, MessageType.APP_RESP
HEARTBEAT, HEARTBEAT_RESP = MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESP
ADD, REMOVE = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE


def leader_of(*voters: int, stored: tuple[int, ...] = (), **options: Any) -> Node:
    """Member 1, elected, with all that follows from it done; nobody has answered its MsgApps."""
    node = candidate(storage_of(*stored, voters=voters), **options)
    for voter in voters[1:]:
        if node.role is not StateRole.LEADER:
            node.step(Message(MessageType.VOTE_RESP, 1, voter, node.term))
    assert node.role is StateRole.LEADER
    node.work()
    return node


def replicating(*voters: int, **options: Any) -> Node:
    """A leader whose first entry everybody has."""
    node = leader_of(*voters, **options)
    for voter in voters[1:]:
        node.step(Message(APP_RESP, 1, voter, node.term, index=node.raft.log.last_index))
    node.work()
    return node


def apps(messages: list[Message], to: int) -> list[Message]:
    return [message for message in messages if message.type == APP and message.to == to]


@pytest.fixture
def node() -> Node:
    return replicating(1, 2, 3)


# -- proposals and commit --------------------------------------------------------------------


def test_batch_is_committed_in_order_by_single_voter() -> None:
    node = single()
    node.propose_batch([b"a", b"b", b"c"])
    node.propose(b"d")
    assert node.work() == []
    assert node.data == [b"a", b"b", b"c", b"d"]


def test_entries_are_sent_before_local_write(node: Node) -> None:
    """Thesis 10.2.1."""
    node.propose_batch([b"a", b"b"])
    ready = node.ready()
    assert [(m.to, m.index, len(m.entries)) for m in ready.messages] == [(2, 1, 2), (3, 1, 2)]
    assert [entry.data for entry in ready.entries] == [b"a", b"b"]


def test_entry_is_committed_when_majority_has_stored_it() -> None:
    """5.3. The leader counts only once it has stored it itself."""
    node = replicating(1, 2, 3, 4, 5)
    node.propose(b"a")
    ready = node.ready()
    node.storage.append(ready.entries)
    node.step(Message(APP_RESP, 1, 2, 1, index=2))
    node.step(Message(APP_RESP, 1, 3, 1, index=2))
    assert node.committed == 1
    node.advance(ready)
    assert node.committed == 2


def test_entries_of_earlier_terms_are_committed_only_with_one_of_this_term() -> None:
    """5.4.2, figure 8."""
    node = leader_of(1, 2, 3, stored=(1, 2))
    node.step(Message(APP_RESP, 1, 2, 3, index=2))
    assert node.committed == 0
    node.step(Message(APP_RESP, 1, 2, 3, index=3))
    assert node.committed == 3


def test_divergent_follower_log_is_overwritten() -> None:
    """5.3, figure 7: what is missing is sent, what contradicts is replaced."""
    logs = {1: (1, 1, 1, 4, 4, 5, 5, 6, 6, 6), 2: (1, 1, 1, 4), 3: (1, 1, 1, 2, 2, 2, 3, 3, 3)}
    nodes = [Node(storage_of(*terms), member) for member, terms in logs.items()]
    for node in nodes:
        node.raft.term = 7
    group = Group(nodes)
    group.elect(1)
    assert group[2].log == group[1].log
    assert group[3].log == group[1].log
    assert len(group.sent(APP)) < 12, "the hints skip whole terms"


def test_acknowledgement_beyond_log_is_ignored(node: Node) -> None:
    node.answer(Message(APP_RESP, 1, 2, 1, index=99))
    node.answer(Message(APP_RESP, 1, 3, 1, index=99))
    assert node.committed == 1


def test_uncommitted_size_limit_admits_at_least_one_proposal() -> None:
    node = replicating(1, 2, 3, max_uncommitted_entries_size=10)
    node.propose(b"x" * 50)
    with pytest.raises(ProposalDroppedError) as caught:
        node.propose_batch([b"", b"y"])
    assert caught.value.reason is DropReason.UNCOMMITTED_SIZE
    node.propose(b"")
    node.work()
    node.answer(Message(APP_RESP, 1, 2, 1, index=node.raft.log.last_index))
    node.propose(b"z" * 10)
    assert node.raft.uncommitted_bytes == 10


def test_rejected_conf_change_releases_uncommitted_size() -> None:
    """Its entry is emptied: what was reserved must be what comes back (found by seed)."""
    node = single(max_uncommitted_entries_size=20)
    change = ConfChange(type=REMOVE, node_id=9, context=b"x" * 100)
    node.propose_conf_change(change)
    node.propose_conf_change(change)
    node.work()
    assert node.raft.uncommitted_bytes == 0


def test_batch_is_accepted_atomically() -> None:
    node = single(max_uncommitted_entries_size=10)
    node.propose(b"123456")
    with pytest.raises(ProposalDroppedError):
        node.propose_batch([b"1", b"2", b"345"])
    node.work()
    assert node.data == [b"123456"]


@pytest.mark.parametrize(
    "entries",
    [[], [Entry(type=7, data=b"x")], [Entry(data=b"x"), Entry(type=2, data=b"\xff\xff")]],
)
def test_invalid_proposal_is_rejected_before_append(entries: list[Entry]) -> None:
    node = single()
    with pytest.raises(ProposalDroppedError) as caught:
        node.step(Message(MessageType.PROP, 1, 2, entries=entries))
    assert caught.value.reason is DropReason.MALFORMED
    assert not node.has_ready()


def test_message_entries_are_not_aliased_by_log() -> None:
    """A message that is delivered twice must make two entries."""
    node = single()
    message = Message(MessageType.PROP, 1, 2, entries=[Entry(data=b"x")])
    node.step(message)
    node.step(message)
    node.work()
    assert node.data == [b"x", b"x"]
    assert message.entries[0].index == 0


# -- flow control ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "options",
    [{"max_inflight_msgs": 2}, {"max_inflight_bytes": 8, "max_size_per_msg": 4}],
)
def test_full_inflight_window_pauses_replication(options: dict[str, Any]) -> None:
    node = replicating(1, 2, 3, **options)
    for _ in range(5):
        node.propose(b"data")
    sent = apps(node.work(), 2)
    assert [m.index for m in sent] == [1, 2]
    progress = node.raft.tracker.progress[2]
    assert (progress.inflights.full, progress.paused, progress.next) == (True, True, 4)
    sent = apps(node.answer(Message(APP_RESP, 1, 2, 1, index=2)), 2)
    assert [m.index for m in sent if m.entries] == [3]


def test_answered_heartbeat_probes_full_window() -> None:
    """The messages in it may all be lost; without this nothing would ever be sent again."""
    node = replicating(1, 2, 3, max_inflight_msgs=1)
    node.propose_batch([b"data"])
    node.propose_batch([b"data"])
    node.work()
    heartbeat_response = Message(HEARTBEAT_RESP, to=1, from_=2, term=1)
    sent = apps(node.answer(heartbeat_response), 2)
    assert [(m.index, len(m.entries)) for m in sent] == [(2, 0)], "one append without entries"


def test_late_rejection_has_no_effect(node: Node) -> None:
    assert node.answer(Message(APP_RESP, 1, 2, 1, index=1, reject=True)) == []
    assert node.raft.tracker.progress[2].state is ProgressState.REPLICATE


def test_probe_is_resent_once_per_heartbeat_interval() -> None:
    node = leader_of(1, 2, 3)
    for _ in range(3):
        for _ in range(100):
            node.step(Message(HEARTBEAT_RESP, 1, 2, node.term))
        assert len(apps(node.work(), 2)) == 1
        node.tick()


def test_rejection_in_replicate_state_returns_to_probe(node: Node) -> None:
    """The member has lost what was sent, or a message overtook another."""
    node.propose(b"a")
    node.propose(b"b")
    node.work()
    refusal = Message(APP_RESP, 1, 2, 1, index=2, reject=True, reject_hint=1, log_term=1)
    sent = apps(node.answer(refusal), 2)
    assert [(m.index, len(m.entries)) for m in sent] == [(1, 2)]
    assert node.raft.tracker.progress[2].state is ProgressState.PROBE


def test_unreachable_member_is_probed_with_one_message_at_time(node: Node) -> None:
    node.report_unreachable(2)
    assert node.raft.tracker.progress[2].state is ProgressState.PROBE
    node.propose(b"a")
    node.propose(b"b")
    assert len(apps(node.work(), 2)) == 1
    sent = apps(node.answer(Message(APP_RESP, 1, 2, 1, index=2)), 2)
    assert node.raft.tracker.progress[2].state is ProgressState.REPLICATE
    assert [len(m.entries) for m in sent] == [1]


# -- snapshots -------------------------------------------------------------------------------


def compacted_leader(**options: Any) -> Node:
    """A leader whose log no longer reaches back to what member 3 lacks."""
    node = leader_of(1, 2, 3, **options)
    node.answer(Message(APP_RESP, 1, 2, 1, index=1))
    node.storage.create_snapshot(1, ConfState(voters=[1, 2, 3]), b"state")
    node.storage.compact(1)
    return node


REFUSED = Message(APP_RESP, 1, 3, 1, index=0, reject=True, reject_hint=0)


def test_inactive_follower_gets_no_snapshot() -> None:
    node = compacted_leader()
    node.raft.tracker.progress[3].waiting = False
    node.propose(b"a")
    assert [m for m in node.work() if m.to == 3] == []


@pytest.mark.parametrize(("ok", "next_index"), [(True, 2), (False, 1)])
def test_after_a_snapshot_was_reported_the_member_is_probed(ok: bool, next_index: int) -> None:
    node = compacted_leader()
    node.answer(REFUSED)
    for _ in range(2):  # a repeated report changes nothing
        node.report_snapshot(3, ok)
        progress = node.raft.tracker.progress[3]
        assert (progress.state, progress.next) == (ProgressState.PROBE, next_index)
        assert (progress.match, progress.pending_snapshot, len(progress.inflights)) == (0, 0, 0)
        assert progress.recent_active
        assert progress.paused, "its answer, or one to a heartbeat, comes first"


def test_replication_resumes_after_snapshot() -> None:
    node = compacted_leader()
    node.answer(REFUSED)
    node.propose(b"a")
    node.work()
    sent = apps(node.answer(Message(APP_RESP, 1, 3, 1, index=1)), 3)
    assert [(m.index, len(m.entries)) for m in sent] == [(1, 1)]
    assert node.raft.tracker.progress[3].state is ProgressState.REPLICATE


# -- reads -----------------------------------------------------------------------------------


def test_single_voter_answers_read_at_once() -> None:
    node = single()
    node.propose(b"a")
    node.work()
    node.read_index(b"ctx")
    assert node.ready().read_states[0].index == node.committed == 2
    assert node.read_index_now() == 2


def test_single_voter_answers_no_read_before_it_has_committed_in_its_term() -> None:
    """It may have told clients of entries whose commit index it had not stored when it stopped."""
    storage = storage_of(1, 1, 1, voters=(1,))
    storage.set_hard_state(HardState(term=1, commit=1))
    node = Node(storage)
    node.campaign()
    node.advance(node.ready())
    assert node.role is StateRole.LEADER
    assert node.read_index_now() is None
    node.read_index(b"ctx")
    ready = node.ready()
    assert ready.read_states == []
    node.storage.append(ready.entries)
    node.advance(ready)
    node.work()
    assert node.reads() == {b"ctx": 4}


def echo(heartbeat: Message) -> Message:
    assert heartbeat.context
    return Message(HEARTBEAT_RESP, 1, heartbeat.to, heartbeat.term, context=heartbeat.context)


def test_read_is_answered_when_quorum_has_confirmed_leader() -> None:
    """Thesis 6.4."""
    node = replicating(1, 2, 3, 4, 5)
    node.read_index(b"ctx")
    beats = node.work()
    assert [(m.type, m.to) for m in beats] == [(HEARTBEAT, voter) for voter in (2, 3, 4, 5)]
    node.answer(echo(beats[0]))
    node.answer(echo(beats[0]))
    assert node.reads() == {}
    node.answer(echo(beats[1]))
    assert node.reads() == {b"ctx": 1}
    assert node.read_index_now() is None


def test_read_confirmation_covers_earlier_reads(node: Node) -> None:
    for context in (b"a", b"b", b"c"):
        node.read_index(context)
    _, second, _ = [beat for beat in node.work() if beat.to == 2]
    node.answer(echo(second))
    assert node.reads() == {b"a": 1, b"b": 1}


def test_read_index_late_echo_of_repeated_request_confirms_no_newer_read() -> None:
    """Etcd issue 20418."""
    node = replicating(1, 2, 3, 4, 5)
    request = Message(MessageType.READ_INDEX, 1, 2, entries=[Entry(data=b"repeated")])
    beats = node.answer(request)
    node.answer(echo(beats[2]))
    assert [m.type for m in node.answer(echo(beats[3]))] == [MessageType.READ_INDEX_RESP]
    node.read_index(b"newer")
    node.answer(request)
    assert node.answer(echo(beats[0])) + node.answer(echo(beats[1])) == []
    assert node.reads() == {}


def test_reads_wait_for_the_first_commit_of_the_term() -> None:
    """Thesis 6.4."""
    node = leader_of(1, 2, 3, stored=(1, 1))
    node.read_index(b"ctx")
    assert node.work() == []
    sent = node.answer(Message(APP_RESP, 1, 2, 2, index=3))
    beat, _ = [m for m in sent if m.type == HEARTBEAT]
    node.answer(echo(beat))
    assert node.reads() == {b"ctx": 3}


def test_learners_echo_confirms_nothing() -> None:
    node = candidate(storage_of(voters=(1, 2), learners=(3,)))
    node.answer(Message(MessageType.VOTE_RESP, 1, 2, 1))
    node.answer(Message(APP_RESP, 1, 2, 1, index=1))
    node.read_index(b"ctx")
    (beat,) = [m for m in node.work() if m.to == 3]
    node.answer(echo(beat))
    assert node.reads() == {}


def test_lease_read_needs_no_heartbeat_round() -> None:
    node = replicating(1, 2, 3, check_quorum=True, read_only_lease_based=True)
    node.read_index(b"ctx")
    assert node.work() == []
    assert node.reads() == {b"ctx": 1}
    assert node.read_index_now() == 1


def test_pending_reads_are_bounded(node: Node) -> None:
    early = leader_of(1, 2, 3)
    for number in range(READS_MAX + 5):
        node.read_index(b"%d" % number)
        early.read_index(b"%d" % number)
    assert len(node.raft.reads) == len(early.raft.early_reads) == READS_MAX
    assert len(node.traced(TraceKind.READ_DROPPED)) == 5
    assert len(early.traced(TraceKind.READ_DROPPED)) == 5


def test_step_down_drops_pending_reads(node: Node) -> None:
    node.read_index(b"ctx")
    node.work()
    node.answer(Message(HEARTBEAT, 1, 2, 5))
    assert len(node.raft.reads) == 0


def test_waiting_read_is_answered_when_configuration_shrinks_to_its_quorum() -> None:
    """Nobody is left who could echo it."""
    group = Group.of(2)
    leader = group.elect(1)
    leader.propose_conf_change(ConfChange(type=REMOVE, node_id=2))
    for message in leader.work():
        group[2].step(message)
    leader.read_index(b"ctx")
    leader.work()
    for message in group[2].work():
        leader.step(message)
    leader.work()
    assert str(leader.raft.tracker.config) == "voters=(1)"
    assert leader.reads() == {b"ctx": 1}


# -- configuration changes -------------------------------------------------------------------


def test_only_one_conf_change_is_pending(node: Node) -> None:
    node.propose_conf_change(ConfChange(type=ADD, node_id=4))
    node.propose_conf_change(ConfChange(type=ADD, node_id=5))
    node.work()
    kinds = [entry.type for entry in node.storage.entries(2, 4, 10_000)]
    assert kinds == [EntryType.CONF_CHANGE, EntryType.NORMAL]
    (event,) = node.traced(TraceKind.CONF_CHANGE_REFUSED)
    assert event.details["reason"] == "possible unapplied conf change at index 2 (applied to 1)"


def test_new_leader_takes_no_change_before_its_log_is_applied() -> None:
    """A change may stand in it."""
    node = leader_of(1, 2, 3, stored=(1,))
    node.propose_conf_change(ConfChange(type=ADD, node_id=4))
    assert node.traced(TraceKind.CONF_CHANGE_REFUSED)


def test_disabled_validation_accepts_any_conf_change() -> None:
    node = replicating(1, 2, 3, disable_conf_change_validation=True)
    node.propose_conf_change(ConfChange(type=ADD, node_id=4))
    node.propose_conf_change(ConfChangeV2())
    node.work()
    kinds = [entry.type for entry in node.storage.entries(2, 4, 10_000)]
    assert kinds == [EntryType.CONF_CHANGE, EntryType.CONF_CHANGE_V2]


def test_joint_configuration_auto_leaves_on_request() -> None:
    group = Group.of(4)
    leader = group.elect(1)
    singles = [ConfChangeSingle(REMOVE, 4), ConfChangeSingle(ADD, 1), ConfChangeSingle(REMOVE, 3)]
    leader.propose_conf_change(ConfChangeV2(changes=singles))
    group.settle()
    assert str(leader.raft.tracker.config) == "voters=(1 2)"
    assert str(group[2].raft.tracker.config) == "voters=(1 2)"
    assert leader.traced(TraceKind.AUTO_LEAVE_STARTED)


def test_new_leader_leaves_joint_configuration_that_old_one_entered() -> None:
    group = Group.of(4)
    leader = group.elect(1)
    change = ConfChangeV2(
        ConfChangeTransition.JOINT_IMPLICIT, [ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 4)]
    )
    leader.propose_conf_change(change)
    # The way back into the log is cut: the change is committed, leaving is not.
    group.lost = lambda m: m.type == APP and any(e.type == 2 and not e.data for e in m.entries)
    group.settle()
    assert group[2].raft.tracker.config.is_joint
    group.cut(1)
    group[2].tick_until_timeout()
    group.settle()
    assert group[2].role is StateRole.LEADER
    assert str(group[2].raft.tracker.config) == "voters=(1 2 3) learners=(4)"


def test_leaving_a_joint_configuration_waits_until_a_transfer_is_given_up(node: Node) -> None:
    singles = [ConfChangeSingle(ADD, 4)]
    node.propose_conf_change(ConfChangeV2(ConfChangeTransition.JOINT_IMPLICIT, singles))
    node.work()
    node.transfer_leader(3)
    node.answer(Message(APP_RESP, 1, 2, 1, index=2))
    assert node.raft.tracker.config.is_joint
    assert not node.traced(TraceKind.AUTO_LEAVE_STARTED)
    node.ticks(ELECTION_TICKS)
    assert node.traced(TraceKind.TRANSFER_ABORTED)
    assert node.traced(TraceKind.AUTO_LEAVE_STARTED)
    node.work()
    assert node.log[-1] == (1, 3)


@pytest.mark.parametrize("step_down", [False, True])
def test_removed_leader_steps_down_if_configured(step_down: bool) -> None:
    group = Group.of(3, step_down_on_removal=step_down)
    leader = group.elect(1)
    leader.propose_conf_change(ConfChange(type=REMOVE, node_id=1))
    group.settle()
    assert leader.role is (StateRole.FOLLOWER if step_down else StateRole.LEADER)
    with pytest.raises(ProposalDroppedError) as caught:
        leader.propose(b"x")
    assert caught.value.reason is (DropReason.NO_LEADER if step_down else DropReason.REMOVED)


def test_member_removal_can_advance_commit() -> None:
    node = replicating(1, 2, 3, 4)
    node.propose_conf_change(ConfChange(type=REMOVE, node_id=4))
    node.propose(b"a")
    node.work()
    node.answer(Message(APP_RESP, 1, 2, 1, index=3))
    assert node.committed == 1, "two of four are no majority"
    node.answer(Message(APP_RESP, 1, 3, 1, index=2))
    assert str(node.raft.tracker.config) == "voters=(1 2 3)"
    assert node.data[-1] == b"a", "two of three are one"


# -- handing over ----------------------------------------------------------------------------


def test_transfer_to_up_to_date_follower_succeeds() -> None:
    """Thesis 3.10. At once, also while votes are withheld."""
    group = Group.of(3, pre_vote=True, check_quorum=True)
    leader = group.elect(1)
    leader.transfer_leader(2)
    group.settle()
    assert group.roles()[2] is StateRole.LEADER
    assert group[2].term == 2


def test_transfer_target_can_be_changed() -> None:
    group = Group.of(3)
    leader = group.elect(1)
    group.cut(2)
    leader.transfer_leader(2)
    leader.transfer_leader(2)
    leader.transfer_leader(3)
    group.settle()
    assert group.roles()[3] is StateRole.LEADER


@pytest.mark.parametrize("to", [1, 3, 9])
def test_transfer_to_self_learner_or_non_member_is_ignored(to: int) -> None:
    group = Group([Node(storage_of(voters=(1, 2), learners=(3,)), member) for member in (1, 2, 3)])
    leader = group.elect(1)
    leader.transfer_leader(to)
    group.settle()
    assert leader.role is StateRole.LEADER
    leader.propose(b"a")


def test_transfer_aborts_when_target_is_removed(node: Node) -> None:
    node.propose_conf_change(ConfChange(type=REMOVE, node_id=3))
    node.work()
    node.raft.tracker.progress[3].match = 0
    node.transfer_leader(3)
    node.answer(Message(APP_RESP, 1, 2, 1, index=2))
    assert str(node.raft.tracker.config) == "voters=(1 2)"
    assert node.raft.lead_transferee == 0
    node.propose(b"a")


def test_follower_forwards_transfer_request() -> None:
    group = Group.of(3)
    group.elect(1)
    group[2].transfer_leader(2)
    group.settle()
    assert group.roles()[2] is StateRole.LEADER


# -- others ----------------------------------------------------------------------------------


def test_leader_ignores_other_leader_of_same_term(node: Node) -> None:
    assert node.answer(Message(HEARTBEAT, 1, 3, 1, commit=1)) == []
    assert node.role is StateRole.LEADER


def test_responses_of_non_members_are_ignored(node: Node) -> None:
    node.raft.step(Message(APP_RESP, 1, 9, 1, index=1))
    assert [event.details["reason"] for event in node.traced(TraceKind.MESSAGE_IGNORED)] == [
        "no member"
    ]
