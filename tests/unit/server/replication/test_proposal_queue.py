"""The proposal queue under overload, on a virtual clock."""

import itertools
from random import Random

import pytest

from kvorum.errors import DeadlineError, TooManyRequestsError
from kvorum.server.interfaces.proposal import Proposal
from kvorum.server.replication import pending, proposal_queue
from kvorum.server.replication.pending import PendingTable
from kvorum.server.replication.proposal_queue import (
    REOPEN_TICKS,
    ProposalLimits,
    ProposalQueue,
)
from tests.support.seeds import seeds

pytestmark = pytest.mark.pure

TIMEOUT_S = 5
WINDOW_MAX = 40


class Member:
    def __init__(self):
        self.now_s, self.last_index = 0, 0
        self.pending = PendingTable()
        self.queue = ProposalQueue(self.pending)
        self.proposals, self._ids = {}, itertools.count()

    def add(self, count):
        added = [b"%08d" % next(self._ids) for _ in range(count)]
        for data in added:
            self.queue.add(data)
            self.proposals[data] = Proposal(bytes, None, self.now_s + TIMEOUT_S)
            self.pending.add(data, self.proposals[data])
        return added

    def iterate(self, *, is_leader=True):
        taken = self.queue.take(1, is_leader, self.now_s, 10**9, 10**9)
        self.queue.open_window(self.last_index, is_leader)
        return taken


@pytest.fixture
def member(monkeypatch):
    monkeypatch.setattr(proposal_queue, "WINDOW_MAX", WINDOW_MAX)
    member = Member()
    monkeypatch.setattr(pending, "monotonic_s", lambda: member.now_s)
    return member


def test_awaited_proposals_leave_once_in_order_and_a_window_at_a_time(member):
    for seed in seeds(10):
        rng, model = Random(seed), []
        for step in itertools.takewhile(lambda n, left=model: n < 30 or left, itertools.count()):
            model += member.add(rng.choice((0, 1, 3 * WINDOW_MAX)) if step < 30 else 0)
            for _ in range(min(len(model), rng.choice((0, 30)))):
                member.proposals[model.pop(rng.choice((0, rng.randrange(len(model)))))].cancel()
            member.last_index += rng.random() < 0.3
            member.queue.tick(member.now_s)
            taken = member.iterate(is_leader=rng.random() < 0.5)
            assert taken == model[: min(len(taken), WINDOW_MAX)]
            del model[: len(taken)]
            assert step < 1000
        assert not member.iterate()
        assert (len(member.queue.backlog), member.queue._size_bytes) == (0, 0)


def test_follower_waits_for_its_log_to_grow_or_for_some_ticks(member):
    def forwarded():
        return sum(len(member.iterate(is_leader=False)) for _ in range(5))

    member.add(10 * WINDOW_MAX)
    assert [forwarded(), forwarded()] == [WINDOW_MAX, 0]
    member.last_index += 1
    assert [forwarded(), forwarded()] == [WINDOW_MAX, 0]
    for _ in range(REOPEN_TICKS):
        member.queue.tick(0)
    assert [forwarded(), forwarded()] == [WINDOW_MAX, 0]


def test_write_with_a_short_deadline_is_not_overtaken(member):
    added, taken = member.add(10 * WINDOW_MAX), []
    for _ in range(40):
        added += member.add(WINDOW_MAX)
        member.proposals[added[-1]].caller_deadline_s = member.now_s + 3
        member.now_s += 0.2
        member.queue.tick(member.now_s)
        taken += member.iterate()
    assert taken == added[: 40 * WINDOW_MAX]


def test_write_whose_deadline_has_passed_does_not_leave(member):
    added = member.add(2 * WINDOW_MAX)
    for data in added[::2]:
        member.proposals[data].caller_deadline_s = 1
    member.now_s = 2
    assert member.iterate() + member.iterate() == added[1::2]
    assert {type(member.proposals[data].error) for data in added[::2]} == {DeadlineError}


def test_burst_after_a_pause_keeps_its_order(member):
    burst, taken = [], []
    for _ in range(9):
        burst += member.add(WINDOW_MAX)
        member.now_s += 0.1
    for _ in range(9):
        member.now_s += 0.3
        member.queue.tick(member.now_s)
        taken += member.iterate()
    assert taken == burst


def test_forwarded_proposals_at_a_full_log_do_not_starve_the_leaders_own(member):
    own, taken = member.add(2 * WINDOW_MAX), []
    for number in range(4 * WINDOW_MAX):
        member.queue.add_forwarded(b"forwarded %d" % number, 1, TIMEOUT_S)
        taken += member.queue.take(1, True, 0, 1, 10**9)
        member.queue.open_window(0, True)
    assert set(own) <= set(taken)
    assert not member.queue.open_window(0, True), "the node would spin"


def test_decisions_of_the_leader_and_forwarded_proposals_pass_the_backlog(member):
    own = member.add(3 * WINDOW_MAX)
    member.queue.add_forwarded(b"forwarded", 1, TIMEOUT_S)
    member.queue.add_bound(b"revoke", 1)
    member.pending.add(b"revoke", Proposal(bytes, None, TIMEOUT_S))
    assert member.iterate() == [b"revoke", *own[:WINDOW_MAX], b"forwarded"]


@pytest.mark.parametrize("limit", [{"count_max": 2000}, {"size_bytes_max": 8 * 2000}], ids=str)
def test_backlog_gets_no_proposal_rejected_while_the_core_takes_them(member, limit):
    member.queue.limits, added, taken = ProposalLimits(**limit), [], []
    for _ in range(10):
        added += member.add(700)
        taken += member.iterate()
    assert taken == added[: len(taken)]
    with pytest.raises(TooManyRequestsError):
        member.add(2001)
