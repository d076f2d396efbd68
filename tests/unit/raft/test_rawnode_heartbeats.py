"""What others may be told of a member at any later time, without the member."""

import pytest

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import StateRole
from tests.unit.raft.group import Group


def led_by_1() -> Group:
    group = Group.of(3)
    group.elect(1).propose(b"a")
    group.settle()
    return group


def test_heartbeat_messages_equal_regular_ones() -> None:
    group = led_by_1()
    group.cut(3)
    group[1].propose(b"b")  # committed with 2; nobody knows what 3 has
    group.settle()
    signs = group[1].heartbeat_messages()
    assert [(one.to, one.commit) for one in signs] == [(2, 3), (3, 2)]
    group[1].tick()
    assert signs == [one for one in group[1].work() if one.type == MessageType.HEARTBEAT]
    assert group[2].heartbeat_messages() == group[2].answer(signs[0])


def test_leaderless_member_has_no_heartbeat_messages() -> None:
    assert Group.of(3)[1].heartbeat_messages() == []


@pytest.mark.parametrize("copies", [1, 50])
def test_stale_heartbeats_do_not_depose_new_leader(copies: int) -> None:
    group = led_by_1()
    old: list[Message] = [
        sign for node in group.nodes.values() for sign in node.heartbeat_messages()
    ]
    group.cut(1)
    group.elect(2).propose(b"c")
    group.heal()
    for sign in old * copies:
        group[sign.to].step(sign)
        group.settle()
    assert group[2].role is StateRole.LEADER
    group[2].tick()
    group.settle()
    assert {(node.lead, node.term) for node in group.nodes.values()} == {(2, 2)}
