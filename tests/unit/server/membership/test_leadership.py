"""Why a request took too long, handing the lead over, and asking the leader."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kvorum.errors import (
    BadLeaderTransfereeError,
    LearnerNotReadyError,
    LeaseNotFoundError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NoLeaderError,
    NotLeaderError,
    RequestTimeoutError,
    StatusError,
    StoppedError,
    TimeoutConnectionLostError,
    TimeoutLeaderFailError,
    WireError,
)
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.interfaces.peers import PeerError, PeerRefusedError
from kvorum.server.membership.connectivity import Connectivity
from kvorum.server.membership.leader_forwarding import LeaderForwarder
from kvorum.server.membership.leadership import LEADERLESS_MAX, TRANSFER_TOOK_TOO_LONG, Leadership
from tests.support.server.fakes import FakePeerApi, recording_log
from tests.support.server.members import options_of
from tests.support.waiting import TIMEOUT_S
from tests.unit.server.clusters import learner, open_cluster, url_of, voter


class LocalMember:
    """Member 1 of three and a learner."""

    def __init__(self, cluster: Any, folder: Path) -> None:
        self.leader = 1
        self.is_withdrawn = False
        self.takes_over = True
        self.transfers: list[int] = []
        self.connected_s: dict[int, float] = {2: 100.0, 3: 200.0}
        self.matches = {1: 9, 2: 9, 3: 8, 4: 9}
        self.others = FakePeerApi()
        self.stopping = asyncio.Event()
        options = options_of(folder)
        log, self.events = recording_log()
        self.leadership = Leadership(
            1,
            options,
            cluster,
            Connectivity(1, self.active_since),
            self,
            ended=lambda: False,
            log=log,
        )
        self.calls = LeaderForwarder(
            1, cluster, self, self.others, stopping=self.stopping, timeout_s=TIMEOUT_S
        )

    def active_since(self, member_id: int) -> float | None:
        seconds = self.connected_s.get(member_id)
        return None if seconds is None else monotonic_s() - seconds

    def leader_id(self) -> int:
        return self.leader

    lease_leader_id = leader_id

    def matched(self) -> dict[int, int]:
        return self.matches

    def is_transferring(self) -> bool:
        return bool(self.transfers) and not self.takes_over

    def transfer_leader(self, member_id: int, followers: Any = ()) -> None:
        self.transfers.append(member_id)
        if self.takes_over:
            self.leader = member_id


@pytest.fixture
async def member(tmp_path: Path) -> Any:
    with open_cluster(voter(1), voter(2), voter(3), learner(4)) as cluster:
        yield LocalMember(cluster, tmp_path)


# Timeouts.


def reason(member: LocalMember, waited_s: float) -> type[WireError]:
    return type(member.leadership.timeout_error(monotonic_s() - waited_s))


async def test_timeout_after_leader_change_reports_leader_failure(member: LocalMember) -> None:
    member.leader = 2
    member.leadership.note(2)
    started_s = member.leadership._elected_s - 0.1
    assert type(member.leadership.timeout_error(started_s)) is TimeoutLeaderFailError


async def test_leader_change_is_logged_once(member: LocalMember) -> None:
    for leader, term in ((2, 2), (2, 2), (3, 4), (0, 4), (0, 5), (3, 5)):
        member.leader = leader
        member.leadership.note(term)
    assert member.events.messages == [
        "raft.node: 1 elected leader 2 at term 2",
        "raft.node: 1 changed leader from 2 to 3 at term 4",
        "raft.node: 1 lost leader 3 at term 4",
        "raft.node: 1 elected leader 3 at term 5",
    ]


async def test_timeout_on_leader_without_quorum_reports_lost_connection(
    member: LocalMember,
) -> None:
    assert reason(member, 7.0) is RequestTimeoutError
    member.connected_s = {2: 1.0}
    assert reason(member, 7.0) is TimeoutConnectionLostError


async def test_timeout_on_disconnected_follower_reports_lost_connection(
    member: LocalMember,
) -> None:
    member.leader = 3
    assert reason(member, 7.0) is RequestTimeoutError
    del member.connected_s[3]
    assert reason(member, 7.0) is TimeoutConnectionLostError


async def test_timeout_without_leader_is_plain(member: LocalMember) -> None:
    member.leader = 0
    assert reason(member, 7.0) is RequestTimeoutError


async def test_leader_loss_is_reported_from_the_third_check_on(member: LocalMember) -> None:
    lost: list[int] = []
    member.leadership.on_leader_lost = lambda: lost.append(1)
    member.leadership.count_leaderless()
    member.leader = 0
    for look in range(1, 2 * LEADERLESS_MAX):
        member.leadership.count_leaderless()
        assert len(lost) == max(0, look + 1 - LEADERLESS_MAX)


# Handing over.


async def test_move_leader_transfers_to_target(member: LocalMember) -> None:
    await member.leadership.move(3)
    assert member.transfers == [3]
    assert "leadership transfer finished" in member.events.messages


async def test_move_leader_needs_leader_and_voting_target(member: LocalMember) -> None:
    for target in (4, 99):
        with pytest.raises(BadLeaderTransfereeError):
            await member.leadership.move(target)
    member.leader = 2
    with pytest.raises(NotLeaderError):
        await member.leadership.move(3)
    assert member.transfers == []


async def test_move_leader_times_out(member: LocalMember, tmp_path: Path) -> None:
    member.takes_over = False
    member.leadership._options = options_of(  # its 5 s for the disk would make the test long
        tmp_path, heartbeat_interval_ms=1, election_timeout_ms=-2490
    )
    with pytest.raises(StatusError, match=TRANSFER_TOOK_TOO_LONG):
        await asyncio.wait_for(member.leadership.move(2), TIMEOUT_S)


@pytest.mark.parametrize(("match", "transferee"), [(9, 3), (8, 2)])
async def test_shutdown_transfers_to_longest_connected_member_unless_it_lags(
    member: LocalMember, match: int, transferee: int
) -> None:
    member.matches[3] = match
    await member.leadership.transfer_on_shutdown()
    assert member.transfers == [transferee]


async def test_stuck_disk_transfers_to_most_up_to_date_member(
    member: LocalMember,
) -> None:
    member.takes_over = False
    for _ in range(3):
        member.leadership.transfer_on_stall(60.0)
    assert member.transfers == [2], "once: raft waits for an answer"


async def test_stuck_disk_transfers_only_to_connected_member(member: LocalMember) -> None:
    del member.connected_s[2]
    member.leadership.transfer_on_stall(60.0)
    assert member.transfers == [3]
    member.connected_s.clear()
    member.leadership.transfer_on_stall(60.0)
    assert member.transfers == [3]


async def test_shutdown_of_follower_or_single_member_skips_transfer(member: LocalMember) -> None:
    member.connected_s = {}
    await member.leadership.transfer_on_shutdown()
    member.leader = 2
    await member.leadership.transfer_on_shutdown()
    assert member.transfers == []


async def test_shutdown_without_a_reachable_peer_logs_the_failed_transfer(member: LocalMember):
    member.connected_s.clear()
    await member.leadership.transfer_on_shutdown()
    assert member.events[-1].message == "leadership transfer failed"
    assert member.events[-1].fields["error"] == "etcdserver: unhealthy cluster"


# Asking the leader.


async def test_forwarding_retries_unreachable_leader(member: LocalMember) -> None:
    member.leader = 2
    member.others.renewals = [PeerError("reset"), PeerRefusedError(500, "not a primary lessor"), 60]
    assert await member.calls.lease_renew(7) == 60
    assert member.others.called_urls == [url_of(2)] * 3


async def test_forwarding_follows_leader_change(member: LocalMember) -> None:
    member.leader = 0
    member.others.ttls = [LeaseTtl(60, 59)]
    asked = asyncio.ensure_future(member.calls.lease_time_to_live(7, with_keys=False))
    await asyncio.sleep(0)
    member.leader = 3
    assert await asked == LeaseTtl(60, 59)
    assert member.others.called_urls == [url_of(3)]


async def test_forwarded_renewal_of_unknown_lease_is_not_found(member: LocalMember) -> None:
    member.leader = 2
    member.others.renewals = [PeerRefusedError(404, "lease not found")]
    with pytest.raises(LeaseNotFoundError):
        await member.calls.lease_renew(7)


async def test_forwarding_without_leader_times_out(member: LocalMember) -> None:
    member.leader = 0
    member.calls._timeout_s = 0.1
    with pytest.raises(NoLeaderError):
        await asyncio.wait_for(member.calls.lease_renew(7), TIMEOUT_S)


async def test_forwarding_fails_while_stopping(member: LocalMember) -> None:
    member.leader = 0
    member.stopping.set()
    with pytest.raises(StoppedError):
        await member.calls.promote(4)


@pytest.mark.parametrize(
    ("status", "text", "kind"),
    [
        (404, "membership: ID not found", MemberNotFoundError),
        (412, "membership: can only promote a learner member", MemberNotLearnerError),
        (
            412,
            "etcdserver: can only promote a learner member which is in sync with leader",
            LearnerNotReadyError,
        ),
        (408, "etcdserver: request timed out", RequestTimeoutError),
    ],
)
async def test_forwarded_promote_returns_leader_error(
    member: LocalMember, status: int, text: str, kind: type[WireError]
) -> None:
    member.leader = 2
    member.others.promotions = [PeerRefusedError(status, text)]
    with pytest.raises(kind):
        await member.calls.promote(4)
