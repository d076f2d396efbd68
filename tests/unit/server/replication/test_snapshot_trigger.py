"""Raft snapshots, log compaction and WAL purging."""

import asyncio
import threading
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.logs.logger import NO_LOG
from kvorum.proto.raftpb import ConfChange, ConfChangeType, Message, MessageType
from kvorum.server.bootstrap import open_member
from kvorum.server.replication import snapshot_trigger
from kvorum.server.replication.wal_thread import WalJob, noop
from kvorum.server.server import EtcdServer
from kvorum.server.workers.pool import wait_committed
from kvorum.wal import SnapshotFiles
from tests.support.embed.clusters import cluster_of_three
from tests.support.server.members import (
    crashed_copy,
    founding,
    options_of,
    put,
    put_many,
    rows,
    running,
)
from tests.support.waiting import async_wait_until
from tests.unit.conftest import use_wal_segments_of
from tests.unit.server.memory_cluster import fail_transactions, memory_cluster
from tests.unit.server.replication.test_replication_leader_changes import stalled_disk

SMALL: dict[str, Any] = {"snapshot_count": 50, "snapshot_catchup_entries": 10, "max_snapshots": 2}


def files_of(folder: Path) -> list[Path]:
    return sorted((folder / "member" / "snap").glob("*.snap"))


async def fill(server: EtcdServer, rounds: int = 12) -> None:
    """Write enough for a snapshot, so many times, and wait for each."""
    snapshotter = server.snapshotter

    async def has_snapshot_after(index: int) -> bool:
        # A snapshot starts with a backend commit, and not while another is being written.
        if snapshotter._index == index:
            await put(server, b"nudge")
        return snapshotter._index != index

    for number in range(rounds):
        before = snapshotter._index
        await put_many(server, 60, b"round%d/" % number)
        await async_wait_until(partial(has_snapshot_after, before), interval_s=0.005)
    await async_wait_until(lambda: not snapshotter._writing)


async def test_snapshots_follow_count_and_old_ones_are_purged(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        await put_many(server, 40)
        await put(server, b"nudge")
        assert files_of(tmp_path) == []
        await fill(server)
        assert 1 <= len(files_of(tmp_path)) <= 2
        newest = max(SnapshotFiles(tmp_path / "member" / "snap").indexes(), default=None)
        assert newest == server.snapshotter._index > 600
        storage = server.node._storage
        assert storage.first_index() >= newest - 10, "the log in memory is compacted too"
        assert storage.last_index() - storage.first_index() < 200


async def test_zero_limits_keep_all_files(tmp_path: Path) -> None:
    async with running(tmp_path, snapshot_count=50, max_wals=0, max_snapshots=0) as server:
        await fill(server, rounds=8)
        assert len(files_of(tmp_path)) == 8


async def test_snapshot_needs_no_further_write(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        await put_many(server, 60)
        await async_wait_until(lambda: files_of(tmp_path))
        assert server.snapshotter._index == server.state.applied.index


async def test_snapshot_in_progress_makes_no_second_one_due(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        snapshotter, index = server.snapshotter, server.state.applied.index + 51
        snapshotter.applied(index)
        assert snapshotter._is_due()
        snapshotter.sealing(index, 1, server.state.cluster)
        snapshotter.applied(index + 1)
        assert not snapshotter._is_due()
        snapshotter.restored(server.node._storage.snapshot())  # it was none


async def test_snapshot_count_counts_entries_that_change_no_row(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        await put(server, b"last change")
        await wait_committed(server.state.backend, lambda: False)
        await fail_transactions(server, 60)
        await async_wait_until(lambda: server.node._storage.first_index() > 40)
        assert files_of(tmp_path)


async def test_snapshot_due_during_the_previous_one_needs_no_further_entry(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        snapshotter, backend = server.snapshotter, server.state.backend
        snapshotter.advance = lambda node: None
        for _ in range(2):
            await put_many(server, 60)
            await wait_committed(backend, lambda: False)
        del snapshotter.advance
        await async_wait_until(lambda: snapshotter._index == server.state.applied.index)


async def test_snapshot_drops_whole_log_when_requested(server: EtcdServer) -> None:
    await put_many(server, 20)
    index, storage = server.state.applied.index, server.node._storage
    assert storage.first_index() == 1
    server.snapshotter.want(leave_log=True)
    await put(server, b"nudge")
    await async_wait_until(lambda: storage.first_index() > index)
    assert storage.first_index() == server.snapshotter._index + 1
    assert not server.snapshotter._leaves_log


async def test_restart_resumes_from_newest_snapshot(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        await fill(server)
        await put(server, b"last")
        before, index = rows(server), server.snapshotter._index
    with closing(open_member(options_of(tmp_path), founding, NO_LOG)) as opened:
        assert opened.snapshot_index == index
        assert opened.storage.first_index() == index + 1
        assert opened.applied_index > index
    async with running(tmp_path, **SMALL) as server:
        assert rows(server) == before
        assert await put(server, b"new") == max(r for _, r in before.values()) + 1
        await fill(server, 2)  # and it makes snapshots again


async def test_restart_works_after_crash_at_any_snapshot(tmp_path: Path) -> None:
    """The database on the disk is never behind the snapshot beside it."""
    async with running(tmp_path / "d", **SMALL) as server:
        for number in range(4):
            await fill(server, 1 + number)
            await put(server, b"mark%d" % number)
            await async_wait_until(lambda: server.state.backend.is_settled)
            before = rows(server)
            copy = crashed_copy(tmp_path / "d", tmp_path / f"copy{number}")
            async with running(copy, **SMALL) as again:
                assert rows(again) == before


@pytest.mark.pure
async def test_snapshot_releases_covered_wal_segments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_wal_segments_of(1 << 14, monkeypatch)
    wals = tmp_path / "member" / "wal"
    async with running(tmp_path, **SMALL, max_wals=2) as server:
        first = min(wals.glob("*.wal")).name
        await fill(server)
        segments = sorted(path.name for path in wals.glob("*.wal"))
        assert first not in segments
        assert len(segments) <= 5
        before = rows(server)
    async with running(tmp_path, **SMALL) as server:
        assert rows(server) == before


@pytest.mark.parametrize(
    ("version", "has_learner", "is_trimmed"),
    [("3.5", False, False), ("3.6", False, True), ("3.6", True, False)],
)
async def test_memory_log_is_bounded_despite_high_count_from_36(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    version: str,
    has_learner: bool,
    is_trimmed: bool,
) -> None:
    monkeypatch.setattr(snapshot_trigger, "TRIM_ENTRIES", 5)
    options = {**SMALL, "snapshot_count": 500, "emulated_version": version}
    async with running(tmp_path, **options) as server:
        if has_learner:  # which has none of the entries
            server.node.transport = SimpleNamespace(send=lambda _: None)
            server.node.apply_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, 7))
        await put_many(server, 200)
        server.snapshotter.advance(server.node)
        storage = server.node._storage
        kept = storage.last_index() - storage.first_index() + 1
        assert 10 <= kept <= 15 if is_trimmed else kept > 200
        assert files_of(tmp_path) == []
        await put_many(server, 400, b"more/")
        await async_wait_until(lambda: files_of(tmp_path))


async def test_trim_with_a_dead_follower_keeps_a_bounded_lag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_trigger, "TRIM_ENTRIES", 5)
    monkeypatch.setattr(snapshot_trigger, "LAG_ENTRIES_MAX", 100, raising=False)
    async with running(tmp_path, **{**SMALL, "snapshot_count": 10**9}) as server:
        server.node.transport = SimpleNamespace(send=lambda _: None)
        server.node.apply_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, 7))
        await put_many(server, 200)
        storage = server.node._storage
        await async_wait_until(lambda: storage.last_index() - storage.first_index() <= 15)


async def test_log_is_not_compacted_past_an_unsent_snapshot(tmp_path: Path) -> None:
    async with running(tmp_path, **SMALL) as server:
        node, snapshotter = server.node, server.snapshotter
        node.transport = SimpleNamespace(send=lambda _: None)
        await fill(server, rounds=1)
        node.apply_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, 7))
        await put(server, b"after the snapshot")
        term, probed = node.raw.raft.term, node.raw.raft.tracker.progress[7].next - 1
        node.step(Message(MessageType.APP_RESP, server.member_id, 7, term, 0, probed, reject=True))
        snapshotter._compact_index = node._storage.last_index()
        snapshotter.advance(node)
        assert node._storage.first_index() <= snapshotter._index + 1
        await async_wait_until(lambda: node._storage.first_index() > snapshotter._compact_index)


async def test_snapshot_of_entries_that_a_stopped_node_has_not_stored(tmp_path: Path) -> None:
    """A removed member's timers outlive its node, and it may have applied ahead of its WAL."""
    errors: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    async with cluster_of_three(tmp_path) as members:
        leader, follower = members[0].server, members[2].server
        snapshotter, may_write = follower.snapshotter, threading.Event()
        # A follower that is still being probed would get no entry while its disk is blocked.
        await put(leader, b"first")
        index = leader.state.applied.index
        await async_wait_until(lambda: leader.node.matched()[follower.member_id] >= index)
        follower.node.disk.submit(WalJob(may_write.wait, noop))
        try:
            revision = await put(leader, b"key")
            await async_wait_until(lambda: follower.state.store.revision == revision)
            follower.node.stop()
        finally:
            may_write.set()
        snapshotter.want()
        last = follower.node._storage.last_index()
        await async_wait_until(lambda: snapshotter._index > last and not snapshotter._writing)
    assert not errors


@pytest.mark.pure
async def test_trim_beside_a_leaders_snapshot_stays_within_the_stored_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with memory_cluster(tmp_path, snapshot_catchup_entries=1) as (cluster, servers):
        leader, follower, _ = servers
        await put_many(leader, 10)
        await async_wait_until(lambda: follower.node.stable_index() >= leader.state.applied.index)
        with stalled_disk(follower), monkeypatch.context() as patch:
            await put_many(leader, 10)
            await cluster.wait_applied()
            patch.setattr(snapshot_trigger, "TRIM_ENTRIES", 2)
            patch.setattr(
                follower.node.raw.raft.log.unstable, "offset", 1_000
            )  # as a snapshot does
            follower.snapshotter._trim(follower.node)
            storage = follower.node._storage
            assert 10 < storage.first_index() <= storage.last_index() + 1
