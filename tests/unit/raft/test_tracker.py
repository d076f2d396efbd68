from kvorum.raft import NO_LIMIT, Configuration
from kvorum.raft.quorum import VoteResult
from kvorum.raft.tracker import Tracker


def tracker(self_id: int = 1, **parts: set[int]) -> Tracker:
    made = Tracker(self_id, 10, NO_LIMIT)
    made.install(Configuration(**{name: frozenset(ids) for name, ids in parts.items()}), 5)
    return made


def test_progress_exists_exactly_for_members() -> None:
    made = tracker(voters={1, 2}, outgoing={1, 3}, learners={4})
    assert set(made.progress) == {1, 2, 3, 4}
    assert [member for member, _ in made.peers] == [2, 3, 4]
    assert made.progress[4].is_learner
    made.install(Configuration(voters=frozenset({1, 2})), 9)
    assert set(made.progress) == {1, 2}


def test_progress_survives_a_change_of_the_configuration() -> None:
    made = tracker(voters={1, 2, 3})
    made.progress[2].acknowledge(5)
    made.install(Configuration(voters=frozenset({1, 3}), learners=frozenset({2})), 9)
    assert made.progress[2].match == 5
    assert made.progress[2].is_learner
    made.install(Configuration(voters=frozenset({1, 2, 3})), 9)
    assert not made.progress[2].is_learner


def test_new_member_is_probed_from_end_of_log() -> None:
    made = tracker(voters={1})
    made.install(Configuration(voters=frozenset({1, 2})), 17)
    assert made.progress[2].next == 17
    assert made.progress[2].recent_active, "it must not count against the quorum at once"


def test_joint_configuration_is_not_singleton() -> None:
    assert not tracker(voters={1}, outgoing={1}).is_singleton


def test_quorum_active_counts_contact_since_last_check() -> None:
    made = tracker(voters={1, 2, 3, 4, 5})
    assert made.quorum_active(), "new members count as heard"
    assert not made.quorum_active()
    made.progress[2].recent_active = made.progress[3].recent_active = True
    assert made.quorum_active(), "with the asking member three of five"
    made.progress[2].recent_active = True
    assert not made.quorum_active()


def test_only_first_vote_of_voters_counts() -> None:
    made = tracker(voters={1, 2, 3}, learners={4})
    made.record_vote(2, True)
    made.record_vote(2, False)
    made.record_vote(4, True)
    made.record_vote(9, True)
    assert made.tally() == (1, 0, VoteResult.PENDING)
    made.record_vote(1, True)
    assert made.tally() == (2, 0, VoteResult.WON)


def test_reset_keeps_only_own_match_index() -> None:
    made = tracker(voters={1, 2, 3})
    made.progress[2].acknowledge(5)
    made.record_vote(2, True)
    made.restart(6)
    assert (made.progress[1].match, made.progress[2].match) == (6, 0)
    assert made.votes == {}
