"""How a leader gets back to pipelining entries to a member."""

from kvorum.proto.raftpb import ConfState, Message, MessageType
from kvorum.raft import ProgressState
from tests.unit.raft.group import Group


def test_probe_of_an_up_to_date_member_ends_at_the_next_heartbeat() -> None:
    group = Group.of(3)
    leader = group.elect(1)
    leader.report_unreachable(2)
    assert leader.raft.tracker.progress[2].state is ProgressState.PROBE
    leader.tick()
    group.settle()
    assert leader.raft.tracker.progress[2].state is ProgressState.REPLICATE


def test_snapshot_older_than_the_pending_one_that_reaches_the_log_resumes_replication() -> None:
    group = Group.of(3)
    group.cut(3)
    leader = group.elect(1)
    leader.propose_batch([b"data"] * 4)
    group.settle()
    leader.storage.create_snapshot(5, ConfState(voters=[1, 2, 3]), b"state")
    leader.storage.compact(3)
    leader.answer(Message(MessageType.HEARTBEAT_RESP, 1, 3, 1))
    assert leader.raft.tracker.progress[3].pending_snapshot == 5
    leader.answer(Message(MessageType.APP_RESP, 1, 3, 1, index=3))
    assert leader.raft.tracker.progress[3].state is ProgressState.REPLICATE
