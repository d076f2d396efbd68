"""Leases through the log, on a clock that the test moves."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvorum.errors import LeaseNotFoundError, NotLeaderError, RequestTimeoutError
from kvorum.lease import Lessor
from kvorum.proto.rpc_pb2 import LeaseGrantRequest
from kvorum.server.maintenance.lease_expiry import REVOKES_PER_ROUND_MAX, LeaseManager
from kvorum.server.server import EtcdServer
from kvorum.storage.backend import Backend
from tests.support.server.members import Clock, options_of, put, rows, running
from tests.support.waiting import async_wait_until
from tests.unit.idle_clock import settle

TTL_S = 1000
CHECKPOINT_S = 300.0


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr("kvorum.server.replication.proposals.monotonic_s", clock)
    monkeypatch.setattr("kvorum.server.server.monotonic_s", clock)
    monkeypatch.setattr("kvorum.server.apply.state.monotonic_s", clock)
    monkeypatch.setattr("kvorum.lease.clock.STEP_S_MAX", float("inf"))  # a leap is no stall
    # Rounds are made by the tests alone.
    monkeypatch.setattr("kvorum.server.server.ROUND_S", 3600.0)
    return clock


async def grant(server: EtcdServer, lease_id: int) -> None:
    await server.api.lease_grant(LeaseGrantRequest(ID=lease_id, TTL=TTL_S))


async def round_of(server: EtcdServer) -> int:
    """A round of the leader's; returns how many entries it made, once they are applied."""
    before = server.state.applied.index
    server.maintenance.leases.round()
    await async_wait_until(lambda: server.maintenance.leases._in_flight == 0)
    return server.state.applied.index - before


def remaining_s(server: EtcdServer) -> int:
    return server.state.lessor.time_to_live(1)[1]


async def test_expired_lease_is_revoked_with_keys_through_raft(
    tmp_path: Path, clock: Clock
) -> None:
    async with running(tmp_path) as server:
        await grant(server, 1)
        await put(server, b"bound", lease=1)
        await put(server, b"free")
        clock.now_s += TTL_S - 1
        assert await round_of(server) == 0
        clock.now_s += 2
        assert await round_of(server) == 1
        assert not server.state.lessor.exists(1)
        assert list(rows(server)) == [b"free"]
    async with running(tmp_path) as server:
        assert not server.state.lessor.exists(1)
        assert list(rows(server)) == [b"free"]


async def test_renewed_lease_is_not_revoked(clock: Clock, server: EtcdServer) -> None:
    await grant(server, 1)
    for _ in range(5):
        clock.now_s += TTL_S - 1
        assert server.api.lease_renew(1) == TTL_S
        assert await round_of(server) == 0
    assert server.state.lessor.exists(1)


async def test_mass_expiry_is_revoked_in_batches(clock: Clock, server: EtcdServer) -> None:
    count = REVOKES_PER_ROUND_MAX + 20
    for number in range(count):
        await grant(server, number + 1)
    clock.now_s += TTL_S + 1
    assert await round_of(server) == REVOKES_PER_ROUND_MAX
    assert await round_of(server) == 20
    assert server.state.lessor.leases() == []


async def test_restart_without_checkpoints_resets_ttl(tmp_path: Path, clock: Clock) -> None:
    async with running(tmp_path) as server:
        await grant(server, 1)
        clock.now_s += 400
        assert await round_of(server) == 0
        assert remaining_s(server) == TTL_S - 400
    async with running(tmp_path) as server:
        assert remaining_s(server) >= TTL_S


async def test_restart_with_persisted_checkpoints_keeps_ttl(tmp_path: Path, clock: Clock) -> None:
    settings = {"lease_checkpoint": True, "lease_checkpoint_persist": True}
    async with running(tmp_path, **settings) as server:
        await grant(server, 1)
        clock.now_s += 400
        assert await round_of(server) == 1
    async with running(tmp_path, **settings) as server:
        assert TTL_S - 400 <= remaining_s(server) <= TTL_S - 400 + 1
        clock.now_s += 400
        assert await round_of(server) == 1
    async with running(tmp_path, **settings) as server:
        assert TTL_S - 800 <= remaining_s(server) <= TTL_S - 800 + 2
        clock.now_s += TTL_S - 800 + 2
        assert await round_of(server) == 1
        assert not server.state.lessor.exists(1)


async def test_renewal_resets_checkpoint(tmp_path: Path, clock: Clock) -> None:
    settings = {"lease_checkpoint": True, "lease_checkpoint_persist": True}
    async with running(tmp_path, **settings) as server:
        await grant(server, 1)
        clock.now_s += 400
        assert await round_of(server) == 1
        index = server.state.applied.index
        renewal = server.api.lease_renew(1)
        assert not isinstance(renewal, int)
        assert await renewal == TTL_S
        assert server.state.applied.index == index + 1  # without a round
        assert await round_of(server) == 0
    async with running(tmp_path, **settings) as server:
        assert remaining_s(server) >= TTL_S


class Log:
    """The ways of a keeper to the log and to the other members, which the test answers for."""

    def __init__(self) -> None:
        self.proposed: list[asyncio.Future[bytes]] = []
        self.confirmations: list[asyncio.Future[None]] = []

    def propose(self, tag: bytes, request: Any) -> asyncio.Future[bytes]:
        self.proposed.append(asyncio.get_running_loop().create_future())
        return self.proposed[-1]

    async def wait_linearizable(self) -> None:
        self.confirmations.append(asyncio.get_running_loop().create_future())
        await self.confirmations[-1]


Kept = tuple[LeaseManager, Lessor, Log]


@pytest.fixture
def kept(tmp_path: Path, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> Iterator[Kept]:
    """The keeper of a leader that its peers have just confirmed, with lease 1."""
    monkeypatch.setattr("kvorum.server.maintenance.lease_expiry.monotonic_s", clock)
    monkeypatch.setattr("kvorum.server.maintenance.lease_expiry.since_boot_s", clock)
    log = Log()
    with Backend.open(tmp_path / "db", fsync=False) as backend:
        lessor = Lessor(backend, clock, 1, checkpoint_interval_s=CHECKPOINT_S)
        lessor.promote(0)
        lessor.grant(1, TTL_S)
        keeper = LeaseManager(
            lessor,
            log.propose,
            options_of(tmp_path, lease_checkpoint=True),
            is_confirmed_leader=lambda: False,
            is_transferred=lambda: False,
            has_unapplied_change=lambda _: False,
            has_unapplied_revoke=lambda _: False,
            wait_read_index=log.wait_linearizable,
            wait_linearizable=log.wait_linearizable,
        )
        keeper._confirmed_s = clock()
        yield keeper, lessor, log
        keeper.stop()


async def test_stalled_leader_confirms_leadership_before_revoking(kept: Kept, clock: Clock) -> None:
    """Etcd issue 15247: its clients have gone on with another leader."""
    keeper, lessor, log = kept
    clock.now_s += TTL_S + 1
    keeper.round()
    await settle()
    assert (len(log.confirmations), log.proposed) == (1, [])
    keeper.round()
    await settle()
    assert len(log.confirmations) == 1  # not again while it waits
    lessor.demote()
    log.confirmations[0].set_result(None)
    await settle()
    assert log.proposed == []


async def test_confirmed_leader_revokes(kept: Kept, clock: Clock) -> None:
    keeper, _, log = kept
    clock.now_s += TTL_S + 1
    keeper.round()
    await settle()
    log.confirmations[0].set_exception(RequestTimeoutError())
    await settle()
    assert log.proposed == []
    keeper.round()
    await settle()
    log.confirmations[1].set_result(None)
    await settle()
    assert len(log.proposed) == 1


async def test_stalled_leader_confirms_leadership_before_renewing(kept: Kept, clock: Clock) -> None:
    keeper, lessor, log = kept
    assert keeper.renew(1) == TTL_S
    clock.now_s += 100
    task = asyncio.ensure_future(keeper.renew(1))
    await settle()
    lessor.demote()
    log.confirmations[0].set_result(None)
    with pytest.raises(NotLeaderError):
        await task


async def test_renewal_that_waits_for_a_confirmation_does_not_lose_to_expiry(
    kept: Kept, clock: Clock
) -> None:
    keeper, lessor, log = kept
    clock.now_s += TTL_S - 1
    renewal = keeper.renew(1)
    clock.now_s += 2
    assert lessor.expired(1) == []
    task = asyncio.ensure_future(renewal)
    await settle()
    log.confirmations[0].set_result(None)
    assert await task == TTL_S
    assert lessor.statistics().renewed_total == 1


async def test_stalled_leader_retries_until_confirmed(kept: Kept, clock: Clock) -> None:
    """The round runs first when the member goes on, and must not hide that it was held up."""
    keeper, _, log = kept
    clock.now_s += 100
    keeper.round()
    for answer in (RequestTimeoutError(), None):
        task = asyncio.ensure_future(keeper.renew(1))
        await settle()
        if answer is None:
            log.confirmations[-1].set_result(None)
            assert await task == TTL_S
        else:
            log.confirmations[-1].set_exception(answer)
            with pytest.raises(RequestTimeoutError):
                await task
    assert keeper.renew(1) == TTL_S


@pytest.mark.parametrize("is_granted", [True, False])
async def test_unknown_lease_is_looked_up_again_after_catching_up(
    kept: Kept, is_granted: bool
) -> None:
    """A quorum without the leader may have granted it: the leader's disk can be the slowest."""
    keeper, lessor, log = kept
    task = asyncio.ensure_future(keeper.renew(2))
    await settle()
    assert not task.done()
    if is_granted:
        lessor.grant(2, TTL_S)
    log.confirmations[0].set_result(None)
    if is_granted:
        assert await task == TTL_S
    else:
        with pytest.raises(LeaseNotFoundError):
            await task


@pytest.mark.parametrize("is_revoked", [True, False])
async def test_expired_lease_is_not_reported_gone_before_revoke(
    kept: Kept, clock: Clock, is_revoked: bool
) -> None:
    """Another leader may keep it: the client would give up what is still its own."""
    keeper, lessor, log = kept
    clock.now_s += TTL_S + 1
    keeper.round()
    task = asyncio.ensure_future(keeper.renew(1))
    await settle()
    log.confirmations[-1].set_result(None)  # it leads
    await settle()
    assert not task.done()
    if is_revoked:
        lessor.revoke(1)
    else:
        lessor.demote()
    with pytest.raises(LeaseNotFoundError if is_revoked else NotLeaderError):
        await task


async def test_renewal_returns_after_checkpoint_reset_is_applied(kept: Kept, clock: Clock) -> None:
    """Else a leader that comes now goes by the checkpoint, and ends the lease too early."""
    keeper, lessor, log = kept
    lessor.checkpoint(1, 10)
    keeper.round()
    task = asyncio.ensure_future(keeper.renew(1))
    await settle()
    assert not task.done()
    log.proposed[-1].set_result(b"")
    assert await task == TTL_S


async def test_renewals_of_an_expired_lease_revoke_it_once_and_out_of_turn(clock, server):
    for lease_id in (1, 2):
        await grant(server, lease_id)
    clock.now_s += TTL_S + 1
    index = server.state.applied.index
    assert await asyncio.gather(*(server.api.lease_renew(2) for _ in range(3))) == [0, 0, 0]
    assert [server.state.lessor.exists(lease_id) for lease_id in (1, 2)] == [True, False]
    assert (server.state.applied.index - index, server.maintenance.leases.expired_total) == (1, 1)


async def test_deposed_leader_revokes_nothing_for_a_renewal(kept, clock):
    keeper, lessor, log = kept
    clock.now_s += TTL_S + 1
    keeper._confirmed_s = clock()
    renewal = asyncio.ensure_future(keeper.renew(1))
    await async_wait_until(lambda: log.confirmations)
    lessor.demote()
    log.confirmations[0].set_result(None)
    with pytest.raises(NotLeaderError):
        await renewal
    assert log.proposed == []
