"""Crowds of forwarded calls: a leader that fails or is silent must not multiply the attempts."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from kvorum import errors
from kvorum.server.interfaces.peers import PeerError, PeerRefusedError
from kvorum.server.membership import leader_forwarding
from tests.support.cycles import collect_cycles, collector_off
from tests.support.server.members import Clock
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.server.clusters import open_cluster, url_of, voter

CROWD = 1000
SILENCE = object()
RENEWED_BY_MEMBER_3 = 3
"""The outcome of a call that succeeds there: each member responds with its ID as the TTL."""


class Member:
    """The node and the peers of member 1. A TTL is the ID of the member that has renewed."""

    def __init__(self, cluster):
        self.leader, self.is_withdrawn, self.is_permitted = 2, False, True
        self.attempts, self.faults, self.checks = Counter(), {}, 0
        self.stopping, self.resumed, self.clock = asyncio.Event(), asyncio.Event(), Clock()
        self.forwarder = leader_forwarding.LeaderForwarder(
            1, cluster, self, self, stopping=self.stopping, timeout_s=TIMEOUT_S
        )
        self.forwarder.local = self

    def leader_id(self):
        return 0 if self.is_withdrawn else self.leader

    def lease_leader_id(self):
        return self.leader

    async def lease_renew(self, urls, lease_id):
        member_id = {url_of(2): 2, url_of(3): 3}[urls[0]]
        self.attempts[member_id] += 1
        if (fault := self.faults.get(member_id)) is SILENCE:
            await self.resumed.wait()
        elif fault:
            raise fault()
        return member_id

    async def lease_renew_here(self, lease_id):
        self.attempts[1] += 1
        return 1

    def authorize(self):
        self.checks += 1
        if not self.is_permitted:
            raise errors.PermissionDeniedError

    async def start(self, count, fault):
        """Start renewals that meet `fault` at member 2."""
        self.faults[2] = fault
        calls = [self.forwarder.lease_renew(one, self.authorize) for one in range(count)]
        self._results = asyncio.gather(*calls, return_exceptions=True)
        await asyncio.sleep(0)

    async def outcomes(self):
        """Return the TTLs and the types of error."""
        results, self._results = await self._results, None
        return {one if isinstance(one, int) else type(one) for one in results}

    async def poll(self):
        await self.forwarder._poller.wait_until(lambda: True)


@pytest.fixture
def member(monkeypatch):
    with open_cluster(voter(1), voter(2), voter(3)) as cluster:
        member = Member(cluster)
        monkeypatch.setattr(leader_forwarding, "monotonic_s", member.clock)
        yield member


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [(None, 2), (partial(PeerRefusedError, 404, ""), errors.LeaseNotFoundError)],
)
async def test_crowd_retries_one_call_at_a_time_and_follows_any_response(member, fault, outcome):
    await member.start(CROWD, PeerError)
    for retries in (1, 2):
        await async_wait_until(lambda retries=retries: member.attempts[2] >= CROWD + retries)
        await member.poll()
        assert member.attempts[2] == CROWD + retries
        member.clock.now_s += 1
    member.faults[2] = fault
    assert await member.outcomes() == {outcome}
    assert member.attempts[2] == member.checks == 2 * CROWD + 2


@pytest.mark.parametrize("fault", [PeerError, SILENCE], ids=["down", "silent"])
@pytest.mark.parametrize("leader", [1, 3])
async def test_crowd_follows_a_new_leader_with_one_attempt_each(member, fault, leader):
    await member.start(20, fault)
    member.leader = leader
    assert await member.outcomes() == {leader}
    assert member.attempts == {2: 20, leader: 20}


async def test_attempt_outlasts_missed_heartbeats(member):
    await member.start(20, SILENCE)
    for member.leader in (0, 2):
        await member.poll()
    member.resumed.set()
    assert await member.outcomes() == {2}
    assert member.attempts == {2: 20}


@pytest.mark.parametrize("leader", [1, 3])
async def test_retry_after_the_permission_has_ended_is_denied(member, leader):
    await member.start(20, SILENCE)
    member.leader, member.is_permitted = leader, False
    assert await member.outcomes() == {errors.PermissionDeniedError}
    assert member.attempts == {2: 20}


async def test_shutdown_releases_all_waiting_calls(member):
    await member.start(20, PeerError)
    member.stopping.set()
    assert await member.outcomes() == {errors.StoppedError}


async def test_withdrawn_member_does_not_retry(member):
    member.is_withdrawn = True
    await member.start(20, PeerError)
    assert await member.outcomes() == {errors.NoLeaderError}
    assert member.attempts == {2: 20}


@pytest.mark.parametrize(
    ("fault", "leader", "outcome"),
    [
        (SILENCE, 2, errors.RequestTimeoutError),
        (SILENCE, 3, RENEWED_BY_MEMBER_3),  # the calls follow the new leader
        (PeerError, 2, errors.RequestTimeoutError),
        (PeerError, 0, errors.NoLeaderError),
        (partial(PeerRefusedError, 404, ""), 2, errors.LeaseNotFoundError),
    ],
)
async def test_failed_attempt_leaves_no_reference_cycle(member, fault, leader, outcome):
    member.forwarder._timeout_s = TIMEOUT_S if leader == 3 else 0.01
    with collector_off():
        await member.start(3, fault)
        member.leader = leader
        assert await member.outcomes() == {outcome}
        await member.poll()
        assert not collect_cycles()
