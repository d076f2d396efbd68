"""Followers that catch up by snapshot, and the leader's Raft log meanwhile."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from kvorum.errors import LeaseNotFoundError
from kvorum.proto.raftpb import Message, MessageType, Snapshot, SnapshotMetadata
from kvorum.proto.rpc_pb2 import DeleteRangeRequest, LeaseRevokeRequest
from kvorum.server.interfaces.peers import PeerError
from kvorum.server.replication import snapshot_trigger
from kvorum.server.server import EtcdServer
from kvorum.server.workers.pool import wait_committed
from tests.support.rounds import rounds
from tests.support.seeds import seeds
from tests.support.server.members import put, put_many, rows
from tests.support.waiting import async_wait_until
from tests.unit.server.memory_cluster import MemoryCluster, fail_transactions, memory_cluster

pytestmark = pytest.mark.usefixtures("forked_workers")

SMALL = {"snapshot_count": 50, "snapshot_catchup_entries": 10}
TRIMMED = {"snapshot_count": 10_000, "snapshot_catchup_entries": 10}


@pytest.fixture(autouse=True)
def _trim_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_trigger, "TRIM_ENTRIES", 5)


def log_length(server: EtcdServer) -> int:
    log = server.node.raw.raft.log
    return log.last_index - log.first_index() + 1


async def test_quorum_needs_snapshot_after_entries_without_changes_commits(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path, **TRIMMED) as (cluster, (leader, successor, lagging)):
        await put(leader, b"lock")
        await cluster.wait_applied()
        await wait_committed(successor.state.backend, lambda: False)
        await cluster.stop(lagging)
        await fail_transactions(leader, 100)
        await cluster.wait_applied()
        await async_wait_until(lambda: log_length(successor) < 20)
        await cluster.stop(leader)
        returned = cluster.start(lagging.options.name)
        await cluster.elect(successor)
        await async_wait_until(lambda: cluster.snapshots)
        requested, sent = cluster.snapshots[0]
        assert sent >= requested
        await put(successor, b"k")
        await cluster.wait_applied()
        assert rows(returned) == rows(successor)


async def test_snapshot_behind_the_requested_index_stops_the_member(server: EtcdServer) -> None:
    metadata = SnapshotMetadata(index=server.state.applied.index + 1)
    message = Message(MessageType.SNAP, 7, snapshot=Snapshot(b"", metadata))
    with pytest.raises(AssertionError, match="Raft needs a snapshot at index"):
        await server.raft_api.snapshot_bytes(message).__aenter__()
    assert isinstance(server.failed.exception(), AssertionError)


async def fall_behind(cluster: MemoryCluster, leader: EtcdServer, follower: EtcdServer) -> None:
    """Let a follower need a snapshot, and wait until its transfer has begun."""
    cluster.isolate(follower)
    await put_many(leader, 60)
    await async_wait_until(lambda: log_length(leader) < 40)
    cluster.heal()
    await async_wait_until(lambda: cluster.snapshots)


@pytest.mark.slow
async def test_log_compaction_continues_while_snapshots_fail(tmp_path: Path) -> None:
    async def reject() -> None:
        raise PeerError("no space left on device")

    async with memory_cluster(tmp_path, **SMALL) as (cluster, (leader, _, follower)):
        cluster.before_install = reject
        await fall_behind(cluster, leader, follower)
        await put_many(leader, 200)
        await async_wait_until(lambda: log_length(leader) <= 60)


async def test_slow_snapshot_retains_the_log_so_that_one_is_enough(tmp_path: Path) -> None:
    async with memory_cluster(tmp_path, **SMALL) as (cluster, (leader, _, follower)):
        arrived = asyncio.Event()
        cluster.before_install = arrived.wait
        await fall_behind(cluster, leader, follower)
        await put_many(leader, 200)
        await async_wait_until(lambda: leader.node.raw.raft.log.snapshot().metadata.index > 200)
        arrived.set()
        await cluster.wait_applied()
        assert len(cluster.snapshots) == 1
        assert rows(follower) == rows(leader)


@pytest.mark.slow
async def test_stalled_snapshot_retains_a_bounded_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.server.replication.retention.GROWTH_BYTES_MIN", 1 << 20)
    async with memory_cluster(tmp_path, **SMALL) as (cluster, (leader, _, follower)):
        arrived = asyncio.Event()
        cluster.before_install = arrived.wait
        await fall_behind(cluster, leader, follower)
        await fail_transactions(leader, 200, bytes(10_000))
        await async_wait_until(lambda: log_length(leader) <= 60)
        arrived.set()
        await cluster.wait_applied()
        assert rows(follower) == rows(leader)


async def write_randomly(rng: Random, server: EtcdServer, kinds: list[str]) -> None:
    kind, count = rng.choice(kinds), rng.choice([1, 15, 70])
    if kind == "put":
        await put_many(server, count, b"%d/" % rng.randrange(3))
    elif kind == "failed txn":
        await fail_transactions(server, count)
    elif kind == "empty delete":
        request = DeleteRangeRequest(key=b"absent")
        raw = request.SerializeToString()
        await asyncio.gather(*(server.api.delete_range(request, raw) for _ in range(count)))
    else:
        revoke = LeaseRevokeRequest(ID=7)
        for _ in range(count):
            with pytest.raises(LeaseNotFoundError):
                await server.api.lease_revoke(revoke, revoke.SerializeToString())


async def check_random_outages(rng: Random, directory: Path) -> int:
    """One member after another is down, and each returns just when it is needed for a quorum."""
    kinds = rng.sample(["put", "failed txn", "empty delete", "rejected"], rng.choice([1, 1, 2]))
    options = rng.choice([SMALL, TRIMMED]) | {"snapshot_catchup_entries": rng.choice([1, 10])}
    transfer_rng = Random(rng.random())

    async def fail_sometimes() -> None:
        if transfer_rng.random() < 0.3:
            raise PeerError("connection reset by peer")

    async with memory_cluster(directory, **options) as (cluster, servers):
        leader, follower, down = servers
        cluster.before_install = fail_sometimes
        await cluster.stop(down)
        for _ in range(3):
            for _ in range(rng.randrange(1, 4)):
                await write_randomly(rng, rng.choice([leader, follower]), kinds)
                await cluster.wait_applied()
                await wait_committed(follower.state.backend, lambda: False)
            follower.snapshotter.advance(follower.node)
            stopped, leader = rng.sample([leader, follower], 2)
            await cluster.stop(stopped)
            follower, down = cluster.start(down.options.name), stopped
            await cluster.elect(leader)
            await cluster.wait_applied()
            await async_wait_until(lambda follower=follower: follower.node.leader_id())
            assert rows(follower) == rows(leader)
        for server in (leader, follower):
            await async_wait_until(
                lambda server=server: (
                    server.state.applied.index - server.snapshotter._index
                    <= options["snapshot_count"]
                )
            )
        assert all(sent >= requested for requested, sent in cluster.snapshots)
        return len(cluster.snapshots)


@pytest.mark.slow
@rounds(3, 8)
async def test_any_majority_commits_after_random_outages(count: int, tmp_path: Path) -> None:
    counts = [
        await check_random_outages(Random(seed), tmp_path / str(seed)) for seed in seeds(count)
    ]
    assert sum(counts) > 0
