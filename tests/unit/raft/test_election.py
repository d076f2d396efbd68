"""Elections. Sections are those of the Raft paper ("5.2") and of the thesis ("thesis 9.6")."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeType,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
)
from kvorum.raft import StateRole, TraceKind
from tests.support.cases import for_each
from tests.unit.raft.group import (
    ELECTION_TICKS,
    Group,
    Node,
    candidate,
    snapshot_at,
    storage_of,
)
from tests.unit.raft.test_follower import following, node

VOTE, VOTE_RESP = MessageType.VOTE, MessageType.VOTE_RESP
PRE_VOTE, PRE_VOTE_RESP = MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP


def vote(
    sender: int, term: int, last: tuple[int, int] = (0, 0), *, kind: MessageType = VOTE
) -> Message:
    return Message(kind, 1, sender, term, log_term=last[0], index=last[1])


@given(seed=st.integers(0, 2**64), ticks=st.integers(2, 60))
def test_follower_without_leader_campaigns_within_two_election_timeouts(
    seed: int, ticks: int
) -> None:
    """5.2, thesis 3.4. Also every later time."""
    member = Node(storage_of(), election_tick=ticks, rng=Random(seed))
    for _ in range(3):
        quiet = 0
        term = member.term
        while member.term == term:
            member.tick()
            quiet += 1
        assert ticks <= quiet < 2 * ticks
        member.work()


def test_election_timeout_is_randomized_per_term() -> None:
    """Thesis 3.4: members that once drew the same would split every vote."""
    member, drawn = node(), set()
    for _ in range(40):
        member.tick_until_timeout()
        member.work()
        drawn.add(member.raft.randomized_election_timeout)
    assert len(drawn) > 5


def followers_of_1(*lost: int, **options: Any) -> dict[int, Node]:
    """Members 2 and 3, which follow 1 and have drawn the longest timeout; `lost` lost it."""
    group = Group.of(3, **options)
    group.elect(1)
    for id_ in (2, 3):
        group.nodes[id_].raft.randomized_election_timeout = 2 * ELECTION_TICKS - 1
        if id_ in lost:
            group.nodes[id_].report_disconnected(1)
    return {2: group.nodes[2], 3: group.nodes[3]}


def ticks_until_campaign(member: Node) -> int:
    ticks = 0
    while member.raft.role is StateRole.FOLLOWER:
        member.tick()
        ticks += 1
    return ticks


def test_disconnected_followers_campaign_in_turn() -> None:
    """Not before the others give votes, and not both at once."""
    members = followers_of_1(2, 3)
    waited = [ticks_until_campaign(members[id_]) for id_ in (2, 3)]
    assert waited == [ELECTION_TICKS + 1, ELECTION_TICKS + 3]


def test_campaign_turn_is_never_after_timeout() -> None:
    members = followers_of_1(3)
    members[3].raft.randomized_election_timeout = ELECTION_TICKS
    assert ticks_until_campaign(members[3]) == ELECTION_TICKS


def test_only_disconnect_from_leader_triggers_campaign() -> None:
    members = followers_of_1()
    members[2].report_disconnected(3)
    assert ticks_until_campaign(members[2]) == 2 * ELECTION_TICKS - 1


def test_leader_contact_clears_disconnect() -> None:
    members = followers_of_1(2)
    members[2].step(Message(MessageType.HEARTBEAT, 2, 1, members[2].term))
    assert ticks_until_campaign(members[2]) == 2 * ELECTION_TICKS - 1


def test_failed_turn_falls_back_to_election_timeout() -> None:
    member = followers_of_1(2, pre_vote=True)[2]
    assert ticks_until_campaign(member) == ELECTION_TICKS + 1
    member.events.clear()
    ticks = 0
    while not member.traced(TraceKind.CAMPAIGN_STARTED):
        member.tick()
        ticks += 1
    assert ticks == 2 * ELECTION_TICKS - 1


def test_majority_of_rejections_reverts_to_follower() -> None:
    member = candidate(storage_of())
    member.answer(Message(VOTE_RESP, 1, 2, 1, reject=True))
    assert member.role is StateRole.CANDIDATE
    member.answer(Message(VOTE_RESP, 1, 3, 1, reject=True))
    assert (member.role, member.term) == (StateRole.FOLLOWER, 1)


def test_election_won_before_the_own_vote_is_durable_waits_for_it() -> None:
    """After a crash the member could win the same term again, and reuse its indexes."""
    member = Node(storage_of(), async_storage_writes=True)
    member.campaign()
    (write,) = (m for m in member.ready().messages if m.type == MessageType.STORAGE_APPEND)
    for voter in (2, 3):
        member.step(Message(VOTE_RESP, 1, voter, 1))
    assert (member.role, member.has_ready()) == (StateRole.CANDIDATE, False)
    for response in write.responses:
        member.step(response)
    assert member.role is StateRole.LEADER


def test_member_votes_for_one_candidate_in_term() -> None:
    """5.2: also when it is asked again, and after a restart."""
    member = node()
    assert [m.reject for m in member.answer(vote(2, 1))] == [False]
    assert [m.reject for m in member.answer(vote(3, 1))] == [True]
    assert [m.reject for m in member.answer(vote(2, 1))] == [False]
    again = Node(member.storage)
    assert (again.term, again.raft.vote) == (1, 2)
    assert [m.reject for m in again.answer(vote(3, 1))] == [True]
    assert [m.reject for m in again.answer(vote(3, 2))] == [False]


def test_vote_is_sent_only_after_it_is_durable() -> None:
    member = node(async_storage_writes=True)
    member.step(vote(2, 1))
    (write,) = member.ready().messages
    assert write.type == MessageType.STORAGE_APPEND
    assert (write.term, write.vote) == (1, 2)
    assert [(m.type, m.to, m.reject) for m in write.responses] == [(VOTE_RESP, 2, False)]


@for_each(
    ("last", "granted"),
    [((1, 9), False), ((2, 2), False), ((2, 3), True), ((2, 4), True), ((3, 1), True)],
)
@for_each("kind", [VOTE, PRE_VOTE])
def test_vote_requires_up_to_date_log(
    last: tuple[int, int], granted: bool, kind: MessageType
) -> None:
    """5.4.1."""
    (answer,) = node(1, 2, 2).answer(vote(2, 5, last, kind=kind))
    assert answer.reject is not granted


def test_granting_vote_resets_election_timer() -> None:
    member = node()
    member.ticks(ELECTION_TICKS - 1)
    member.answer(vote(2, 1))
    member.ticks(ELECTION_TICKS - 1)
    assert member.role is StateRole.FOLLOWER


def test_messages_of_lower_terms_have_no_effect() -> None:
    """5.1."""
    member = node(1, 2, 3)
    assert member.answer(vote(2, 1, (9, 9))) == []
    assert member.answer(Message(MessageType.APP, 1, 2, 1, 3, 3, [Entry(0, 1, 4)])) == []
    assert member.log == [(1, 1), (2, 2), (3, 3)]


@for_each("kind", [MessageType.APP, MessageType.HEARTBEAT])
@for_each("option", ["check_quorum", "pre_vote"])
def test_stale_leader_gets_higher_term_in_response(kind: MessageType, option: str) -> None:
    """Thesis 9.6: a member that came back with a higher term would otherwise never be heard."""
    member = node(1, 2, 3, **{option: True})
    (answer,) = member.answer(Message(kind, 1, 2, 1))
    assert (answer.type, answer.term, answer.index) == (MessageType.APP_RESP, 3, 0)


def test_learners_vote_when_asked() -> None:
    """They may be voters in a configuration they do not know yet (etcd issue 10998)."""
    learner = Node(storage_of(voters=(2, 3), learners=(1,)))
    assert [m.reject for m in learner.answer(vote(2, 1))] == [False]


@pytest.mark.parametrize(
    "storage", [storage_of(voters=(2, 3), learners=(1,)), storage_of(voters=(2, 3))]
)
def test_learners_and_non_members_do_not_campaign(storage: Any) -> None:
    member = Node(storage)
    member.tick_until_timeout()
    member.campaign()
    assert (member.role, member.term) == (StateRole.FOLLOWER, 0)
    assert member.traced(TraceKind.CAMPAIGN_REFUSED)


def test_pending_snapshot_blocks_campaign() -> None:
    member = node(1)
    member.step(Message(MessageType.SNAP, 1, 2, 2, snapshot=snapshot_at(9, 2, [1, 2, 3])))
    member.campaign()
    assert member.role is StateRole.FOLLOWER
    member.work()
    member.campaign()
    assert member.role is StateRole.CANDIDATE


def test_unapplied_conf_change_blocks_campaign() -> None:
    storage = storage_of(1, 1, voters=(1, 2, 3))
    change = ConfChange(type=ConfChangeType.REMOVE_NODE, node_id=1)
    storage.append([Entry(EntryType.CONF_CHANGE, 1, 3, change.encode())])
    storage.set_hard_state(HardState(term=1, commit=3))
    member = Node(storage, max_committed_size_per_ready=1)
    member.campaign()
    assert member.role is StateRole.FOLLOWER
    (event,) = member.traced(TraceKind.CAMPAIGN_REFUSED)
    assert "not applied" in event.details["reason"]


# -- pre-vote and check-quorum ---------------------------------------------------------------


def test_late_pre_vote_does_not_count_in_election() -> None:
    member = candidate(storage_of(voters=(1, 2, 3)), pre_vote=True)
    member.answer(Message(PRE_VOTE_RESP, 1, 2, 1))
    assert member.role is StateRole.CANDIDATE
    member.answer(Message(PRE_VOTE_RESP, 1, 3, 1))
    assert member.role is StateRole.CANDIDATE


def test_rejected_pre_vote_brings_higher_term() -> None:
    member = candidate(storage_of(1), pre_vote=True)
    member.answer(Message(PRE_VOTE_RESP, 1, 2, 8, reject=True))
    assert (member.role, member.term) == (StateRole.FOLLOWER, 8)


def test_pre_vote_of_lower_term_is_rejected_with_own_term() -> None:
    (answer,) = node(1, 5).answer(vote(2, 3, (9, 9), kind=PRE_VOTE))
    assert (answer.type, answer.term, answer.reject) == (PRE_VOTE_RESP, 5, True)


def test_without_pre_vote_a_member_that_comes_back_forces_one_election() -> None:
    group = Group.of(3, check_quorum=True)
    group.elect(1)
    group.cut(3)
    for _ in range(3 * ELECTION_TICKS):
        for member in group.nodes.values():
            member.tick()
        group.settle()
    high = group[3].term
    assert high > 1
    group.heal()
    for _ in range(8 * ELECTION_TICKS):
        for member in group.nodes.values():
            member.tick()
        group.settle()
    assert group[1].term >= high
    assert len({member.lead for member in group.nodes.values()}) == 1


@pytest.mark.parametrize("kind", [VOTE, PRE_VOTE])
def test_votes_are_withheld_during_leader_lease(kind: MessageType) -> None:
    """Thesis 4.2.3."""
    member = following(check_quorum=True)
    member.ticks(ELECTION_TICKS - 1)
    assert member.answer(vote(3, 5, (9, 9), kind=kind)) == []
    assert member.term == 1
    member.raft.election_elapsed = ELECTION_TICKS
    (answer,) = member.answer(vote(3, 5, (9, 9), kind=kind))
    assert not answer.reject


def test_leader_without_quorum_steps_down_within_two_election_timeouts() -> None:
    """Thesis 6.2."""
    group = Group.of(3, check_quorum=True)
    leader = group.elect(1)
    leader.ticks(ELECTION_TICKS)
    assert leader.role is StateRole.LEADER, "they were heard during the first"
    leader.ticks(ELECTION_TICKS)
    assert (leader.role, leader.lead, leader.term) == (StateRole.FOLLOWER, 0, 1)


def test_single_voter_leader_never_steps_down() -> None:
    member = candidate(storage_of(voters=(1,), learners=(2,)), check_quorum=True)
    member.ticks(5 * ELECTION_TICKS)
    assert member.role is StateRole.LEADER


# -- forgetting the leader -------------------------------------------------------------------


def test_forget_leader_allows_votes() -> None:
    member = following(check_quorum=True)
    member.ticks(3)
    member.forget_leader()
    assert (member.lead, member.term, member.raft.election_elapsed) == (0, 1, 3)
    (answer,) = member.answer(vote(3, 2, (9, 9)))
    assert not answer.reject


def test_forget_leader_is_ignored_with_lease_reads() -> None:
    member = following(check_quorum=True, read_only_lease_based=True)
    member.forget_leader()
    assert member.lead == 2
    assert member.traced(TraceKind.FORGET_LEADER_REFUSED)


@pytest.mark.parametrize("campaigning", [False, True])
def test_forget_leader_applies_only_to_followers(campaigning: bool) -> None:
    member = candidate(storage_of(voters=(1, 2) if campaigning else (1,)))
    before = member.role, member.lead
    member.forget_leader()
    assert (member.role, member.lead) == before


def test_leader_does_not_campaign() -> None:
    member = candidate(storage_of(voters=(1,)))
    member.campaign()
    assert (member.role, member.term) == (StateRole.LEADER, 1)
    (event,) = member.traced(TraceKind.CAMPAIGN_REFUSED)
    assert event.details["reason"] == "already leader"
