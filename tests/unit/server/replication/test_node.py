"""The node loop of a running member: batches, limits, reads, the state record that waits."""

import asyncio
import time
from pathlib import Path

import pytest

from kvorum.cluster.members import add_change
from kvorum.errors import (
    NoLeaderError,
    RequestTimeoutError,
    RequestTooLargeError,
    TooManyRequestsError,
)
from kvorum.logs.logger import NO_LOG
from kvorum.proto.raftpb import Message, MessageType, Snapshot
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse
from kvorum.server.bootstrap import open_member
from kvorum.server.replication.proposal_queue import ProposalLimits
from kvorum.server.server import EtcdServer
from kvorum.wal import Wal, WalSnapshot
from tests.support.server.members import (
    DEADLINE_S,
    NEVER_S,
    NO_TICKS,
    PLAN,
    Clock,
    crashed_copy,
    founding,
    options_of,
    put,
    put_many,
    put_nowait,
    rows,
    running,
)


class Waiter:
    """A read that waits for its index."""

    def __init__(self) -> None:
        self.told: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def on_read_index(self, index: int) -> None:
        self.told.set_result(index)

    def is_done(self) -> bool:
        return self.told.done()


async def test_proposals_of_one_iteration_share_wal_write(server: EtcdServer) -> None:
    save, counts = server._disk._save, []

    def counted(state, entries, *, must_sync):  # type: ignore[no-untyped-def]
        counts.append(len(entries))
        save(state, entries, must_sync=must_sync)

    server._disk._save = counted
    await put_many(server, 300)
    assert max(counts) == 300
    assert len(rows(server)) == 300


async def test_proposal_over_count_limit_is_rejected(server: EtcdServer) -> None:
    server.node._queue.limits = ProposalLimits(count_max=3)
    taken = [put_nowait(server, b"%d" % n) for n in range(3)]
    with pytest.raises(TooManyRequestsError):
        put_nowait(server, b"refused")
    await asyncio.gather(*taken)
    await put(server, b"later")
    assert sorted(rows(server)) == [b"0", b"1", b"2", b"later"]
    assert len(server.proposals.pending) == 0


async def test_proposal_over_queue_size_limit_is_rejected(server: EtcdServer) -> None:
    server.node._queue.limits = ProposalLimits(size_bytes_max=3000)
    taken = put_nowait(server, b"a", b"x" * 2000)
    with pytest.raises(TooManyRequestsError):
        put_nowait(server, b"b", b"x" * 2000)
    await taken
    await put(server, b"c", b"x" * 2000)
    assert sorted(rows(server)) == [b"a", b"c"]


async def test_proposal_over_request_limit_is_rejected(tmp_path: Path) -> None:
    async with running(tmp_path, max_request_bytes=1000) as server:
        with pytest.raises(RequestTooLargeError):
            await put_nowait(server, b"a", b"x" * 1000)
        await put(server, b"a", b"x" * 900)


async def test_unapplied_proposal_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a virtual clock: 5 seconds and two election timeouts."""
    clock = Clock()
    monkeypatch.setattr("kvorum.server.replication.proposals.monotonic_s", clock)
    monkeypatch.setattr("kvorum.server.server.monotonic_s", clock)
    async with running(tmp_path) as server:
        server.node._scheduled = True  # a loop that never comes to its turn
        future = put_nowait(server, b"a")
        clock.now_s += server.options.request_timeout_s - 0.001
        server._expiry_round()
        assert not future.done()
        clock.now_s += 0.001
        server._expiry_round()
        with pytest.raises(RequestTimeoutError):
            await future


async def test_dropped_proposal_fails_with_no_leader(server: EtcdServer) -> None:
    future = put_nowait(server, b"a")
    (data,) = server.node._queue.batch
    server.proposals.pending.drop([data])
    with pytest.raises(NoLeaderError):
        await future


async def test_snapshot_gives_a_withdrawn_member_no_leader(server: EtcdServer) -> None:
    node, term = server.node, server.node.raw.raft.term + 1
    node.is_stalled = True
    node.withdraw()
    node.step(Message(MessageType.SNAP, server.member_id, 7, term, snapshot=Snapshot()))
    assert (node.raw.raft.term, node.leader_id()) == (term, 0)


async def test_linearizable_read_sees_acknowledged_writes(server: EtcdServer) -> None:
    api = server.api
    for number in range(20):
        await put(server, b"a", b"%d" % number)
        response = api.range(RangeRequest(key=b"a"))
        assert isinstance(response, bytes)  # a lone leader need not ask anybody
        assert RangeResponse.FromString(response).kvs[0].value == b"%d" % number


async def test_reads_of_one_iteration_share_read_index(server: EtcdServer) -> None:
    await put(server, b"a")
    before, waiters = server.node.read_rounds.count, [Waiter() for _ in range(50)]
    for waiter in waiters:
        server.node.read_index(waiter)
    await asyncio.wait_for(waiters[-1].told, DEADLINE_S)
    assert {waiter.told.result() for waiter in waiters} == {server.state.applied.index}
    assert server.node.read_rounds.count == before + 1


async def test_stop_persists_commit_index(tmp_path: Path) -> None:
    """It is not worth a write of its own for each batch; see `take_deferred_hard_state`."""
    async with running(tmp_path, **NO_TICKS) as server:
        await put(server, b"a")
        last = server.state.applied.index
    wal, contents = Wal.open(tmp_path / "member" / "wal", WalSnapshot(0, 0), fsync=False)
    wal.close()
    assert contents.hard_state.commit == last == contents.entries[-1].index


async def test_crash_before_commit_index_is_persisted_loses_nothing(tmp_path: Path) -> None:
    """A crash before the tick: neither the log nor the database knows of the commit."""
    quiet = {**NO_TICKS, "backend_batch_interval_s": NEVER_S}
    async with running(tmp_path / "d", **quiet) as server:
        for number in range(10):
            await put(server, b"%d" % number)
        before, last = rows(server), server.state.applied.index
        copy = crashed_copy(tmp_path / "d", tmp_path / "copy")
    opened = open_member(options_of(copy), founding, NO_LOG)
    commit = opened.storage.initial_state()[0].commit
    opened.close()
    assert commit < last
    async with running(copy) as server:
        assert rows(server) == before


async def test_invalid_conf_change_is_noop(server: EtcdServer) -> None:
    """The member exists already. The log goes on behind it."""
    await put(server, b"a")
    index = server.state.applied.index
    server.node.propose_conf_change(add_change(1, PLAN.members[0]))
    await put(server, b"b")
    assert server.state.applied.index == index + 2
    assert len(server.state.cluster.members()) == 1
    assert not server.failed.done()


async def test_request_ids_differ_across_restarts_with_frozen_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine without a clock of its own: another run's answer would be taken for ours."""
    monkeypatch.setattr(time, "time_ns", lambda: 1_700_000_000_000_000_000)
    used: set[int] = set()
    for _ in range(3):
        async with running(tmp_path) as server:
            made = {server.proposals.next_id() for _ in range(1000)}
        assert len(made) == 1000
        assert not made & used
        used |= made
