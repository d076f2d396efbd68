"""Reads, headers and lease decisions that span a change of leader or term."""

import asyncio
import threading
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum.errors import LeaseNotFoundError, NotLeaderError
from kvorum.proto.raftpb import Message, MessageType
from kvorum.proto.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
)
from kvorum.server.server import EtcdServer
from tests.support.server.members import DEADLINE_S, Clock, put, put_nowait, rows, running
from tests.support.waiting import async_wait_until
from tests.unit.server.memory_cluster import MemoryCluster, memory_cluster

pytestmark = pytest.mark.usefixtures("forked_workers")

LEASE_ID = 7


def held_reads(cluster: MemoryCluster) -> list[Message]:
    return [message for message in cluster.held if message.type == MessageType.READ_INDEX]


@pytest.mark.parametrize("answered", [0, 1])
async def test_read_index_retry_has_a_new_context_and_accepts_any_response(
    tmp_path: Path, answered: int
) -> None:
    """A stock leader confirms other reads too early if a context is repeated."""
    async with memory_cluster(tmp_path) as (cluster, (leader, follower, _)):
        await put(leader, b"k", b"v")
        cluster.holds = lambda message: message.type == MessageType.READ_INDEX
        read = follower.api.range(RangeRequest(key=b"k"))
        await async_wait_until(lambda: len(held_reads(cluster)) >= 2)
        contexts = [message.entries[0].data for message in held_reads(cluster)]
        assert len(set(contexts)) == len(contexts)
        cluster.deliver(held_reads(cluster)[answered])
        assert (
            RangeResponse.FromString(await asyncio.wait_for(read, DEADLINE_S)).kvs[0].value == b"v"
        )


async def test_read_index_response_of_an_earlier_round_serves_no_later_read(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path) as (cluster, (_, follower, _)):
        cluster.holds = lambda message: message.type == MessageType.READ_INDEX_RESP
        first = follower.api.range(RangeRequest(key=b"k"))
        await async_wait_until(lambda: len(cluster.held) >= 2)
        early, late, *_ = cluster.held
        cluster.deliver(early)
        await asyncio.wait_for(first, DEADLINE_S)
        count = len(cluster.held)
        second = follower.api.range(RangeRequest(key=b"k"))
        await async_wait_until(
            lambda: follower.node.read_rounds.count >= 2 and len(cluster.held) > count
        )
        cluster.deliver(late)
        await put(follower, b"k")
        assert not second.done()
        second.cancel()


async def test_reads_abandoned_on_a_member_that_cannot_apply_are_freed(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, follower, _)):
        cluster.holds = lambda m: m.type == MessageType.APP and m.to == follower.member_id
        await put(leader, b"k")
        read = follower.api.range(RangeRequest(key=b"k"))
        await async_wait_until(lambda: follower.reads._behind)
        read.cancel()
        await async_wait_until(lambda: not follower.reads._behind)


async def test_header_term_after_missed_elections_of_the_same_leader_is_current(
    tmp_path: Path,
) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, other, paused)):
        cluster.isolate(paused)
        for server in (other, leader):
            await cluster.elect(server)
            await put(server, b"k")
            await async_wait_until(lambda: rows(other) == rows(leader))
        cluster.heal()
        await cluster.wait_applied()
        response = PutResponse.FromString(await put_nowait(paused, b"k"))
        assert response.header.raft_term == leader.node.raw.term


async def grant_with_key(cluster: MemoryCluster, leader: EtcdServer) -> None:
    await leader.api.lease_grant(LeaseGrantRequest(ID=LEASE_ID, TTL=100_000))
    await put(leader, b"leased", lease=LEASE_ID)
    await cluster.wait_applied()


def expire(leader: EtcdServer) -> None:
    """Let the lease run out on the leader's clock, and have its revoke proposed."""
    lessor = leader.state.lessor
    lessor.promote(-(10.0**6))
    leader.maintenance.leases._revoke()


def revoke(server: EtcdServer) -> Awaitable[bytes]:
    request = LeaseRevokeRequest(ID=LEASE_ID)
    return server.api.lease_revoke(request, request.SerializeToString())


async def renew(leader: EtcdServer) -> int:
    ttl_s = leader.maintenance.leases.renew(LEASE_ID)
    return ttl_s if isinstance(ttl_s, int) else await asyncio.wait_for(ttl_s, DEADLINE_S)


@contextmanager
def stalled_disk(server: EtcdServer) -> Iterator[None]:
    """Block the member's WAL writes, on the WAL thread."""
    disk, resumed = server.node.disk, threading.Event()
    save = disk._save
    disk._save = lambda *args, **kwargs: (resumed.wait(DEADLINE_S), save(*args, **kwargs))
    try:
        yield
    finally:
        resumed.set()


def hold_proposals(leader: EtcdServer) -> None:
    """Stretch the loop iteration for which they are queued, until the term ends."""
    leader.node.raw.raft.leader_lost = True


@contextmanager
def held_apply(server: EtcdServer) -> Iterator[None]:
    """Stretch the loop iteration between a commit and its apply."""
    server.node.raw.raft.log._apply_paused = True
    try:
        yield
    finally:
        server.node.raw.raft.log._apply_paused = False
        server.node._schedule()


@pytest.mark.parametrize("stalled", ["leader", "follower"])
async def test_write_waits_only_for_the_faster_majority(tmp_path: Path, stalled: str) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, follower, _)):
        server = leader if stalled == "leader" else follower
        await cluster.wait_applied()
        backend = server.state.backend
        backend.commit()
        with stalled_disk(server):
            for key in (b"first", b"second"):
                await put(server, key)
                assert key in rows(server)
            await server.reads.wait_read_index()
            assert server.node.raw.raft.log.unstable.entries
            batch = backend.expedite()
            await async_wait_until(lambda: backend.sealed_count > backend.settled_count)
            await put(server, b"third")
            assert backend.settled_count < batch, "the database is ahead of the WAL"
        await async_wait_until(lambda: backend.settled_count >= batch)


async def test_lease_revoke_queued_on_a_deposed_leader_is_not_forwarded(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path) as (cluster, (old, new, _)):
        await grant_with_key(cluster, old)
        hold_proposals(old)
        expire(old)
        await cluster.elect(new)
        assert await renew(new) > 0
        await async_wait_until(lambda: old.node.leader_id() == new.member_id)
        await put(old, b"after the queued revoke")
        assert b"leased" in rows(old)


async def test_lease_renewal_on_an_unaware_deposed_leader_never_outlasts_the_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a transfer, the old leader may go on for two election timeouts."""
    clock = Clock()
    monkeypatch.setattr("kvorum.server.maintenance.lease_expiry.since_boot_s", clock)
    async with memory_cluster(tmp_path) as (cluster, (old, new, _)):
        await grant_with_key(cluster, old)
        await renew(old)
        cluster.isolate(old)
        await cluster.elect(new)
        leases = old.maintenance.leases
        for _ in range(3):  # a running member's rounds go on
            clock.now_s += 0.4 * old.options.election_timeout_s
            leases.round()
        renewal = leases.renew(LEASE_ID)
        assert not isinstance(renewal, int)
        cluster.heal()
        with pytest.raises(NotLeaderError):
            await asyncio.wait_for(renewal, DEADLINE_S)


async def test_lease_renewal_on_a_lagging_leader_fails_after_an_acknowledged_revoke(
    tmp_path: Path,
) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, follower, _)):
        await grant_with_key(cluster, leader)
        await renew(leader)
        with held_apply(leader):
            await revoke(follower)
            renewal = asyncio.ensure_future(renew(leader))
            await asyncio.sleep(0)
        with pytest.raises(LeaseNotFoundError):
            await renewal


async def test_lease_renewal_does_not_wait_for_the_disk_of_the_leader(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, follower, _)):
        await grant_with_key(cluster, leader)
        with stalled_disk(leader), held_apply(leader):
            await put(follower, b"committed, and not applied on the leader")
            assert await renew(leader) > 0  # the first one needs a confirmation
            assert (
                await asyncio.wait_for(leader.peer_api.lease_renew_here(LEASE_ID), DEADLINE_S) > 0
            )
            assert leader.state.applied.index < leader.node.raw.committed


async def test_one_confirmation_serves_all_earlier_renewals_after_an_aborted_transfer(
    tmp_path: Path,
) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, _, _)):
        await grant_with_key(cluster, leader)
        leader.node.raw.raft.sent_timeout_now = True
        renewals = [leader.api.lease_renew(LEASE_ID + number % 2) for number in range(100)]
        before = leader.node.read_rounds.count
        ttls = [await renewal for renewal in renewals]
        assert ttls == [100_000, 0] * 50
        assert leader.node.read_rounds.count == before + 2  # the unknown lease also waits for apply


@pytest.mark.parametrize("ending", ["cancelled", "timed out", "forwarded", "deposed"])
async def test_proposal_that_nobody_awaits_does_not_leave_the_queue(
    tmp_path: Path, ending: str
) -> None:
    async with memory_cluster(tmp_path) as (cluster, (leader, follower, _)):
        hold_proposals(leader)
        proposer = leader if ending in {"cancelled", "timed out"} else follower
        proposal = put_nowait(proposer, b"k", b"stale")
        await async_wait_until(lambda: leader.node._queue.batch)
        if ending == "cancelled":
            proposal.cancel()
        elif ending == "timed out":
            leader.proposals.pending.expire(proposal.deadline_s)
        elif ending == "forwarded":
            deadlines = leader.node._queue._forwarded
            deadlines.update({data: (term, 0.0) for data, (term, _) in deadlines.items()})
        elif ending == "deposed":
            await cluster.elect(follower)
            await async_wait_until(lambda: proposal.error)
        leader.node.raw.raft.leader_lost = False
        await put(leader, b"later")
        assert b"k" not in rows(leader)


async def test_proposals_queued_before_a_transfer_succeed(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path) as (_, (leader, follower, _)):
        proposal = put_nowait(leader, b"k")
        assert leader.node._queue.batch
        leader.node.transfer_leader(follower.member_id)
        await asyncio.wait_for(proposal, DEADLINE_S)


async def test_forwarded_proposal_in_a_gap_of_the_pace_survives_a_transfer(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path) as (_, (leader, follower, _)):
        leader.node._pace._is_holding = True
        proposal = put_nowait(follower, b"k")
        await async_wait_until(lambda: leader.node._queue.batch)
        leader.node.transfer_leader(follower.member_id)
        await asyncio.wait_for(proposal, DEADLINE_S)


@pytest.mark.parametrize("second_at", ["follower", "leader"])
async def test_membership_change_right_after_another_succeeds_on_a_lagging_leader(
    tmp_path: Path, second_at: str
) -> None:
    async with memory_cluster(tmp_path) as (_, (leader, follower, other)):

        def move(server: EtcdServer, port: int) -> Awaitable[None]:
            return server.membership.reconfiguration.update(other.member_id, [f"http://m3:{port}"])

        with stalled_disk(leader):
            await move(follower, 1)
            second = asyncio.ensure_future(move(follower if second_at == "follower" else leader, 2))
            await leader.reads.wait_read_index()  # a round trip, so the proposal has arrived
        await asyncio.wait_for(second, DEADLINE_S)


async def test_snapshot_is_followed_by_an_entry_in_an_idle_cluster(tmp_path: Path) -> None:
    """Without one, a stock 3.6 follower rejects its own publish request."""
    options = {"snapshot_count": 5, "snapshot_catchup_entries": 1}
    async with memory_cluster(tmp_path, **options) as (cluster, (leader, _, lagging)):
        cluster.isolate(lagging)
        needed = lagging.node.raw.raft.log.last_index + 1
        while leader.node.raw.raft.log.first_index() <= needed + 1:
            await put(leader, b"k")
        cluster.heal()
        await async_wait_until(lambda: cluster.snapshots)
        await async_wait_until(lambda: lagging.state.applied.index > cluster.snapshots[-1][1])


async def test_lease_renewal_on_a_stalled_leader_is_forwarded_once_it_is_deposed(
    tmp_path: Path,
) -> None:
    async with memory_cluster(tmp_path) as (cluster, (old, new, _)):
        await grant_with_key(cluster, old)
        with held_apply(old):
            await revoke(new)  # committed, and not applied on the leader
            renewal = asyncio.ensure_future(renew(old))
            await cluster.elect(new)
            with pytest.raises(NotLeaderError):
                await renewal


async def test_lease_renewal_fails_if_a_revoke_precedes_its_checkpoint_reset(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, lease_checkpoint=True) as server:
        await server.api.lease_grant(LeaseGrantRequest(ID=LEASE_ID, TTL=60))
        server.state.lessor.checkpoint(LEASE_ID, 10)
        revoked = revoke(server)
        assert await server.api.lease_renew(LEASE_ID) == 0
        await revoked


async def test_lease_renewal_on_a_reelected_leader_waits_for_an_inherited_revoke(
    tmp_path: Path,
) -> None:
    async with memory_cluster(tmp_path) as (cluster, (first, second, _)):
        await grant_with_key(cluster, first)
        await renew(first)
        await cluster.elect(second)
        await cluster.wait_applied()
        cluster.holds = lambda message: message.type == MessageType.APP_RESP
        last_index = first.node.raw.raft.log.last_index
        expire(second)
        await async_wait_until(lambda: first.node.raw.raft.log.last_index > last_index)
        await cluster.elect(first)
        renewal = asyncio.ensure_future(renew(first))
        await asyncio.sleep(0)
        cluster.heal()
        with pytest.raises(LeaseNotFoundError):
            await renewal
