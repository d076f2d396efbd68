"""Changes of the members: what is refused before anything is proposed, and what is waited for."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from itertools import count
from typing import Any

import pytest

from kvorum.cluster.members import Cluster
from kvorum.errors import (
    LearnerNotReadyError,
    MemberBadUrlsError,
    MemberNotEnoughStartedError,
    MemberNotFoundError,
    MemberNotLearnerError,
    PeerUrlExistsError,
    RequestError,
    RequestTimeoutError,
    StoppedError,
    UnhealthyClusterError,
)
from kvorum.logs.logger import NO_LOG
from kvorum.proto.raftpb import ConfChange
from kvorum.proto.versions import Version
from kvorum.raft import DropReason, ProposalDroppedError
from kvorum.runtime.clock import monotonic_s
from kvorum.server.membership.connectivity import HEALTHY_S, Connectivity
from kvorum.server.membership.reconfiguration import Reconfiguration
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.server.clusters import learner, open_cluster, url_of, voter

NEW_URL = "http://new:2380"


class LocalMember:
    """Member 1 of the cluster, leading it: what is proposed is applied at once."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.proposed: list[ConfChange] = []
        self.connected_s: dict[int, float | None] = {}
        self.match = {1: 1000}
        self.leaderless = 0
        """Proposals that find no leader."""
        self.applies = True
        self.reconfiguration: Reconfiguration
        self.next_id = count(1).__next__

    def active_since(self, member_id: int) -> float | None:
        seconds = self.connected_s.get(member_id, 10 * HEALTHY_S)
        return None if seconds is None else monotonic_s() - seconds

    def matched(self) -> dict[int, int]:
        return self.match

    def propose_conf_change(self, change: ConfChange) -> None:
        if self.leaderless:
            self.leaderless -= 1
            raise ProposalDroppedError(DropReason.NO_LEADER)
        self.proposed.append(change)
        if not self.applies:
            return
        before, refusal = self.cluster.member(change.node_id), None
        try:
            self.cluster.validate(change)
            self.cluster.apply(change)
        except RequestError as error:
            refusal = error
        told = self.reconfiguration.applied
        asyncio.get_running_loop().call_soon(told, change, before, refusal)


Make = Callable[..., LocalMember]


@pytest.fixture
def make() -> Iterator[Make]:
    """Makes member 1 of a cluster; see `LocalMember`."""

    def made(*members: Any, **more: Any) -> LocalMember:
        member = LocalMember(stack.enter_context(open_cluster(*members)))
        settings: dict[str, Any] = {
            "strict": True,
            "version": Version(3, 6),
            "timeout_s": TIMEOUT_S,
            "timeout_error": lambda _: RequestTimeoutError(),
            "log": NO_LOG,
        }
        member.reconfiguration = Reconfiguration(
            1,
            member.cluster,
            Connectivity(1, member.active_since),
            member,
            **(settings | more),
        )
        return member

    with ExitStack() as stack:
        yield made


THREE = (voter(1), voter(2), voter(3))


@pytest.fixture
def member(make: Make) -> LocalMember:
    return make(*THREE)


async def test_add_sorts_urls_and_assigns_id(member: LocalMember) -> None:
    added = await member.reconfiguration.add([NEW_URL, "http://also:1"], is_learner=False)
    assert added.peer_urls == ("http://also:1", NEW_URL)
    assert member.cluster.member(added.id) == added


async def test_add_rejects_removed_id(member: LocalMember) -> None:
    """Not even within the second that the id is made of; stock refuses that with `not found`."""
    ids = set()
    for _ in range(3):
        added = await member.reconfiguration.add([NEW_URL], is_learner=True)
        await member.reconfiguration.remove(added.id)
        ids.add(added.id)
    assert len(ids) == 3


@pytest.mark.parametrize("urls", [[], ["new:2380"], ["ftp://new:2380"], [NEW_URL + "/path"]])
async def test_add_rejects_invalid_peer_url(member: LocalMember, urls: list[str]) -> None:
    with pytest.raises(MemberBadUrlsError):
        await member.reconfiguration.add(urls, is_learner=False)
    with pytest.raises(MemberBadUrlsError):
        await member.reconfiguration.update(2, urls)
    assert member.proposed == []


async def test_apply_error_reaches_client(member: LocalMember) -> None:
    with pytest.raises(PeerUrlExistsError):
        await member.reconfiguration.add([url_of(2)], is_learner=True)
    with pytest.raises(MemberNotFoundError):
        await member.reconfiguration.update(99, [NEW_URL])


@pytest.mark.parametrize(
    ("version", "away", "allowed"),
    [
        (Version(3, 5), {}, True),
        (Version(3, 5), {3: None}, False),
        (Version(3, 5), {3: HEALTHY_S / 2}, False),
        (Version(3, 6), {3: None}, False),  # 4 members need 3
        (Version(3, 6), {}, True),
    ],
)
async def test_add_needs_connected_cluster(
    make: Make, version: Version, away: dict[int, float | None], allowed: bool
) -> None:
    member = make(*THREE, version=version)
    member.connected_s |= away
    with nullcontext() if allowed else pytest.raises(UnhealthyClusterError):
        await member.reconfiguration.add([NEW_URL], is_learner=False)


async def test_add_from_36_tolerates_absent_voter_with_new_quorum(make: Make) -> None:
    four = (*THREE, voter(4))
    newer, older = make(*four), make(*four, version=Version(3, 5))
    for member in (newer, older):
        member.connected_s[4] = None
    await newer.reconfiguration.add([NEW_URL], is_learner=False)
    with pytest.raises(UnhealthyClusterError):
        await older.reconfiguration.add([NEW_URL], is_learner=False)


async def test_single_member_cluster_grows_by_one_at_a_time(make: Make) -> None:
    member = make(voter(1))
    await member.reconfiguration.add([NEW_URL], is_learner=False)
    with pytest.raises(MemberNotEnoughStartedError):
        await member.reconfiguration.add(["http://other:1"], is_learner=False)


async def test_disabled_strict_check_skips_quorum_checks(make: Make) -> None:
    member = make(voter(1), voter(2, started=False), strict=False)
    member.connected_s[2] = None
    await member.reconfiguration.add([NEW_URL], is_learner=False)
    await member.reconfiguration.remove(2)
    assert member.cluster.member(2) is None


async def test_remove_rejects_loss_of_quorum(member: LocalMember) -> None:
    member.connected_s[3] = None
    with pytest.raises(UnhealthyClusterError):
        await member.reconfiguration.remove(2)
    await member.reconfiguration.remove(3)  # it is gone anyway
    assert member.cluster.member(3) is None


async def test_remove_rejects_last_member(make: Make) -> None:
    member = make(voter(1))
    with pytest.raises(MemberNotEnoughStartedError):
        await member.reconfiguration.remove(1)


async def test_remove_always_accepts_learner(make: Make) -> None:
    member = make(voter(1), voter(2, started=False), learner(4))
    await member.reconfiguration.remove(4)
    assert member.cluster.member(4) is None


async def test_remove_rejects_unknown_member(make: Make) -> None:
    with pytest.raises(MemberNotFoundError):
        await make(*THREE).reconfiguration.remove(99)


@pytest.mark.parametrize(("match", "ready"), [(0, False), (899, False), (900, True)])
async def test_promote_needs_90_percent_of_log(make: Make, match: int, ready: bool) -> None:
    member = make(*THREE, learner(4))
    member.match[4] = match
    with nullcontext() if ready else pytest.raises(LearnerNotReadyError):
        await member.reconfiguration.promote(4)
    promoted = member.cluster.member(4)
    assert promoted.is_learner is not ready


async def test_promote_on_a_leader_that_removed_itself_needs_a_learner_in_sync(make: Make) -> None:
    """Such a leader has no match index of its own to compare with."""
    member = make(voter(2), voter(3), learner(4))
    member.match = {2: 1000, 3: 1000, 4: 0}
    with pytest.raises(LearnerNotReadyError):
        await member.reconfiguration.promote(4)


async def test_promote_rejects_voter(make: Make) -> None:
    member = make(*THREE, voter(4, started=False))
    member.match = {1: 1000, 2: 1000}
    with pytest.raises(MemberNotLearnerError):
        await member.reconfiguration.promote(2)
    with pytest.raises(LearnerNotReadyError):  # stock's words for a voter that never started
        await member.reconfiguration.promote(4)
    with pytest.raises(MemberNotFoundError):
        await member.reconfiguration.promote(99)


async def test_promote_needs_enough_started_voters(make: Make) -> None:
    member = make(voter(1), voter(2, started=False), voter(3, started=False), learner(4))
    member.match[4] = 1000
    with pytest.raises(MemberNotEnoughStartedError):
        await member.reconfiguration.promote(4)


async def test_change_waits_for_leader(member: LocalMember) -> None:
    member.leaderless = 2
    await asyncio.wait_for(member.reconfiguration.remove(3), TIMEOUT_S)
    assert len(member.proposed) == 1


async def test_unapplied_change_times_out(make: Make) -> None:
    member = make(*THREE, timeout_s=0.01)
    member.applies = False
    with pytest.raises(RequestTimeoutError):
        await member.reconfiguration.remove(3)


async def test_stop_fails_pending_change(member: LocalMember) -> None:
    member.applies = False
    change = asyncio.ensure_future(member.reconfiguration.remove(3))
    await async_wait_until(lambda: member.proposed)
    member.reconfiguration.fail_all(StoppedError())
    with pytest.raises(StoppedError):
        await change


async def test_stop_fails_change_that_waits_for_a_leader(make: Make) -> None:
    member = make(*THREE, timeout_s=5)
    member.leaderless = 1_000
    change = asyncio.ensure_future(member.reconfiguration.remove(3))
    await async_wait_until(lambda: member.leaderless < 1_000)
    member.reconfiguration.fail_all(StoppedError())
    member.leaderless = 0
    with pytest.raises(StoppedError):
        await change
    assert not member.proposed
