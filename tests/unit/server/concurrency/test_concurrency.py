"""Locks and elections on a real member, without the network."""

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path
from statistics import median
from types import FrameType
from typing import Any

import pytest

from kvorum.errors import (
    CompactedError,
    EmptyKeyError,
    LeaderMissingError,
    LeaseNotFoundError,
    NoElectionLeaderError,
    NoSpaceError,
    NotElectionLeaderError,
    SessionExpiredError,
    StoppedError,
    WireError,
)
from kvorum.proto.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ResignRequest,
)
from kvorum.proto.lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from kvorum.proto.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from kvorum.server.concurrency.election import Elections
from kvorum.server.concurrency.mutex import Mutexes
from kvorum.server.concurrency.observer import observe
from kvorum.server.concurrency.queue import Queues
from kvorum.server.concurrency.session import Sessions
from kvorum.server.concurrency.watch_reader import BUFFERED_MAX
from kvorum.server.server import EtcdServer
from tests.support.server.members import DEADLINE_S, ask, put, rows, running
from tests.support.waiting import async_wait_until

LEASE = 0x3E8


class Locking:
    """The services of one member, and leases 1001, 1002, … for whoever takes part."""

    def __init__(self, server: EtcdServer) -> None:
        self.server = server
        self.api = server.api
        client = self.api.local_client()
        self.sessions = Sessions(client, client, Queues(client))
        self.mutexes = Mutexes(self.api, self.sessions)
        self.elections = Elections(self.api, self.sessions)

    @property
    def queues(self) -> int:
        return len(self.sessions._queues)

    @property
    def watchers(self) -> int:
        return self.server.state.hub.statistics().watchers

    def keys(self) -> list[bytes]:
        return list(rows(self.server))

    def leases(self) -> list[int]:
        return [lease.id for lease in self.server.state.lessor.leases()]

    async def grant(self, number: int) -> int:
        request = LeaseGrantRequest(TTL=600, ID=LEASE + number)
        await asyncio.wait_for(self.api.lease_grant(request), DEADLINE_S)
        return LEASE + number

    async def revoke(self, lease: int) -> None:
        request = LeaseRevokeRequest(ID=lease)
        await ask(self.api.lease_revoke, request)

    async def lock(self, name: bytes, lease: int = 0) -> LockResponse:
        raw = await self.mutexes.lock(LockRequest(name=name, lease=lease))
        return LockResponse.FromString(raw)

    async def unlock(self, key: bytes) -> UnlockResponse:
        return UnlockResponse.FromString(await self.mutexes.unlock(UnlockRequest(key=key)))

    async def campaign(self, name: bytes, lease: int, value: bytes = b"") -> CampaignResponse:
        request = CampaignRequest(name=name, lease=lease, value=value)
        return CampaignResponse.FromString(await self.elections.campaign(request))

    async def proclaim(self, leader: LeaderKey, value: bytes) -> None:
        await self.elections.proclaim(ProclaimRequest(leader=leader, value=value))

    async def leader(self, name: bytes) -> LeaderResponse:
        raw = await self.elections.leader(LeaderRequest(name=name))
        return LeaderResponse.FromString(raw)

    async def resign(self, leader: LeaderKey) -> None:
        await self.elections.resign(ResignRequest(leader=leader))


@pytest.fixture
async def locking(server: EtcdServer) -> Locking:
    return Locking(server)


async def waits(task: asyncio.Task[Any], locking: Locking, keys: int) -> None:
    """Return when there are `keys` keys; the task is still waiting then."""
    await async_wait_until(lambda: len(locking.keys()) == keys or task.done())
    await asyncio.sleep(0)
    assert not task.done()


async def queued(locking: Locking, place: int, call: Any) -> asyncio.Task[Any]:
    task = asyncio.create_task(call)
    await waits(task, locking, place)
    return task


async def test_free_lock_is_acquired_without_watch(locking: Locking) -> None:
    lease = await locking.grant(1)
    got = await locking.lock(b"l", lease)
    assert (got.key, got.header.revision) == (b"l/3e9", 2)
    again = await locking.lock(b"l", lease)
    assert (again.key, again.header.revision) == (b"l/3e9", 2)
    await asyncio.sleep(0)
    assert (locking.queues, locking.watchers) == (0, 0)
    assert (await locking.unlock(got.key)).header.revision == 3
    assert locking.keys() == []
    assert (await locking.unlock(got.key)).header.revision == 3


async def test_lock_is_granted_in_fifo_order(locking: Locking) -> None:
    leases = [await locking.grant(n) for n in range(1, 6)]
    holder = await locking.lock(b"l", leases[0])
    served: list[int] = []

    async def work(lease: int) -> None:
        got = await locking.lock(b"l", lease)
        assert got.key in locking.keys()  # noqa: SIM118
        served.append(lease)
        await locking.unlock(got.key)

    tasks = []
    for place, lease in enumerate(leases[1:], 2):
        tasks.append(asyncio.create_task(work(lease)))
        await waits(tasks[-1], locking, place)
    assert (locking.queues, locking.watchers) == (1, 1)  # however many wait
    await locking.unlock(holder.key)
    await asyncio.gather(*tasks)
    assert served == leases[1:]
    await async_wait_until(lambda: (locking.queues, locking.watchers) == (0, 0))


async def test_lock_waits_for_foreign_key(locking: Locking) -> None:
    await put(locking.server, b"l/other")
    task = await queued(locking, 2, locking.lock(b"l", await locking.grant(1)))
    await locking.unlock(b"l/other")
    got = await task
    assert (got.key, got.header.revision) == (b"l/3e9", 4)


async def test_lock_names_with_common_prefix_are_independent(locking: Locking) -> None:
    await locking.lock(b"l", await locking.grant(1))
    await locking.lock(b"l0", await locking.grant(2))
    await locking.lock(b"", await locking.grant(3))
    await locking.lock(b"l/3e9", await locking.grant(4))
    assert sorted(locking.keys()) == [b"/3eb", b"l/3e9", b"l/3e9/3ec", b"l0/3ea"]


async def test_lock_keys_of_one_txn_do_not_block_each_other(locking: Locking) -> None:
    ops = [RequestOp(request_put=PutRequest(key=key)) for key in (b"l/3e9", b"l/3ea")]
    await ask(locking.api.txn, TxnRequest(success=ops))
    for number in (1, 2):
        got = await locking.lock(b"l", await locking.grant(number))
        assert got.header.revision == 2


@pytest.mark.parametrize("lease", [0, LEASE + 2])
async def test_cancelled_lock_removes_key_and_own_lease(locking: Locking, lease: int) -> None:
    await locking.grant(2)
    await locking.lock(b"l", await locking.grant(1))
    task = await queued(locking, 2, locking.lock(b"l", lease))
    task.cancel()
    await async_wait_until(lambda: locking.keys() == [b"l/3e9"])
    assert sorted(locking.leases()) == [LEASE + 1, LEASE + 2]
    await async_wait_until(lambda: (locking.queues, locking.watchers) == (0, 0))


@pytest.mark.parametrize("lease", [0, LEASE + 2])
async def test_lock_cancelled_before_put_leaves_nothing(locking: Locking, lease: int) -> None:
    await locking.grant(2)
    for turns in range(6):  # of the loop: in the grant, in the put, and between
        # Calls with one name and lease share a key, which the last one's cleanup would delete.
        task = asyncio.create_task(locking.lock(b"l%d" % turns, lease))
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait((task,))
        if not task.cancelled():
            await locking.unlock(task.result().key)
    await locking.grant(9)  # whatever was proposed has been applied when this has
    await async_wait_until(lambda: locking.keys() == [])
    kept = {LEASE + 2, LEASE + 9}
    await async_wait_until(lambda: lease or set(locking.leases()) == kept)


async def test_lock_waiter_can_leave_middle_of_queue(locking: Locking) -> None:
    leases = [await locking.grant(n) for n in range(1, 4)]
    holder = await locking.lock(b"l", leases[0])
    middle = await queued(locking, 2, locking.lock(b"l", leases[1]))
    last = await queued(locking, 3, locking.lock(b"l", leases[2]))
    middle.cancel()
    await waits(last, locking, 2)
    await locking.unlock(holder.key)
    assert (await last).key == b"l/3eb"


async def test_revoked_lease_ends_lock_wait(locking: Locking) -> None:
    await locking.lock(b"l", await locking.grant(1))
    task = await queued(locking, 2, locking.lock(b"l", await locking.grant(2)))
    await locking.revoke(LEASE + 2)
    with pytest.raises(SessionExpiredError, match="mutex: session is expired"):
        await task
    await async_wait_until(lambda: locking.queues == 0)


async def test_recreated_lock_key_loses_position(locking: Locking) -> None:
    holder = await locking.lock(b"l", await locking.grant(1))
    lease = await locking.grant(2)
    first = await queued(locking, 2, locking.lock(b"l", lease))
    await locking.unlock(b"l/3ea")
    second = asyncio.create_task(locking.lock(b"l", lease))
    with pytest.raises(SessionExpiredError):
        await first
    await waits(second, locking, 2)
    await locking.unlock(holder.key)
    assert (await second).key == b"l/3ea"


@pytest.mark.parametrize("lease", [LEASE, -1])
async def test_lock_with_unknown_lease_fails(locking: Locking, lease: int) -> None:
    with pytest.raises(LeaseNotFoundError):
        await locking.lock(b"l", lease)
    with pytest.raises(LeaseNotFoundError):
        await locking.campaign(b"l", lease)
    with pytest.raises(EmptyKeyError):
        await locking.unlock(b"")


async def test_failed_lock_revokes_own_lease(locking: Locking) -> None:
    state = locking.server.state
    state.quota._limit_bytes = state.backend.size() + 100  # a lease, no key
    with pytest.raises(NoSpaceError):
        await locking.lock(b"l")
    await async_wait_until(lambda: locking.leases() == [])


async def test_compaction_keeps_lock_waiter_queued(locking: Locking) -> None:
    server = locking.server
    holder = await locking.lock(b"l", await locking.grant(1))
    waiting = asyncio.create_task(locking.lock(b"l", await locking.grant(2)))
    lost = await queued(locking, 3, locking.lock(b"l", await locking.grant(3)))
    queue = locking.sessions._queues._by_prefix[b"l/"]
    queue._stream.is_blocked = True  # as a watch that has fallen behind
    await locking.revoke(LEASE + 3)
    revision = await put(server, b"x")
    request = CompactionRequest(revision=revision)
    await ask(locking.api.compact, request)
    assert not lost.done()
    queue._stream.writable()
    with pytest.raises(SessionExpiredError):
        await lost
    await waits(waiting, locking, 3)
    await locking.unlock(holder.key)
    assert (await waiting).key == b"l/3ea"
    with pytest.raises(CompactedError):
        await ask(locking.api.compact, request)


async def check_waiter_cost(locking: Locking, count: int, meter: Callable[[], float]) -> None:
    """Queue `count` waiters. By `meter`, the last ones cost about as much as the first ones."""
    leases = [await locking.grant(n) for n in range(count + 1)]
    holder = await locking.lock(b"l", leases[0])
    costs = []
    tasks = []
    for lease in leases[1:]:
        before = meter()
        tasks.append(asyncio.create_task(locking.lock(b"l", lease)))
        while locking.server.state.store.revision < 2 + len(tasks):  # noqa: ASYNC110
            await asyncio.sleep(0)
        costs.append(meter() - before)
    await async_wait_until(lambda: locking.watchers == 1)
    early, late = median(costs[: count // 5]), median(costs[-count // 5 :])
    assert late < 3 * early, (early, late)
    await locking.unlock(holder.key)
    assert (await tasks[0]).key == b"l/%x" % leases[1]
    for task in tasks[1:]:
        task.cancel()
    await asyncio.wait(tasks)
    await async_wait_until(lambda: len(locking.keys()) == 1)


@pytest.mark.slow
@pytest.mark.pure
async def test_lock_calls_per_waiter_do_not_grow_with_queue(locking: Locking) -> None:
    calls = 0

    def count_call(frame: FrameType, *_: object) -> None:
        nonlocal calls
        calls += frame.f_globals.get("__name__", "").startswith("kvorum.server.concurrency")

    sys.setprofile(count_call)
    try:
        await check_waiter_cost(locking, 150, lambda: calls)
    finally:
        sys.setprofile(None)


@pytest.mark.soak
async def test_lock_time_per_waiter_does_not_grow_with_queue(locking: Locking) -> None:
    await check_waiter_cost(locking, 1500, time.perf_counter)


async def test_election_is_won_in_campaign_order(locking: Locking) -> None:
    with pytest.raises(NoElectionLeaderError, match="election: no leader"):
        await locking.leader(b"e")
    won = await locking.campaign(b"e", await locking.grant(1), b"one")
    assert won.leader == LeaderKey(name=b"e", key=b"e/3e9", rev=2, lease=LEASE + 1)
    task = await queued(locking, 2, locking.campaign(b"e", await locking.grant(2), b"two"))
    found = await locking.leader(b"e")
    assert (found.kv.key, found.kv.value, found.kv.lease) == (b"e/3e9", b"one", LEASE + 1)
    await locking.resign(won.leader)
    second = await task
    assert (second.leader.rev, second.header.revision) == (3, 3)  # of the campaign's beginning
    assert (await locking.leader(b"e")).kv.value == b"two"
    await locking.resign(won.leader)  # once more is no error, and changes nothing
    assert (await locking.leader(b"e")).kv.value == b"two"


async def test_only_leader_can_proclaim(locking: Locking) -> None:
    won = await locking.campaign(b"e", await locking.grant(1), b"one")
    await locking.proclaim(won.leader, b"more")
    assert (await locking.leader(b"e")).kv.value == b"more"
    again = await locking.campaign(b"e", LEASE + 1, b"again")
    assert again.leader == won.leader
    assert (await locking.leader(b"e")).kv.value == b"again"
    stale = LeaderKey()
    stale.CopyFrom(won.leader)
    stale.rev += 1
    with pytest.raises(NotElectionLeaderError, match="election: not leader"):
        await locking.proclaim(stale, b"stale")
    await locking.resign(stale)
    assert (await locking.leader(b"e")).kv.value == b"again"


async def test_election_request_without_leader_key_is_rejected(locking: Locking) -> None:
    for call in (
        locking.elections.proclaim(ProclaimRequest(value=b"v")),
        locking.elections.resign(ResignRequest()),
    ):
        with pytest.raises(LeaderMissingError, match='"leader" field must be provided'):
            await call
    for call in (locking.proclaim(LeaderKey(), b"v"), locking.resign(LeaderKey())):
        with pytest.raises(EmptyKeyError):
            await call
    await async_wait_until(lambda: locking.leases() == [])  # one was made for the proclamation


async def test_candidate_with_revoked_lease_does_not_win(locking: Locking) -> None:
    won = await locking.campaign(b"e", await locking.grant(1))
    task = await queued(locking, 2, locking.campaign(b"e", await locking.grant(2)))
    await locking.revoke(LEASE + 2)
    with pytest.raises(LeaseNotFoundError):
        await task
    assert (await locking.leader(b"e")).kv.key == won.leader.key


async def test_cancelled_campaign_leaves_no_key(locking: Locking) -> None:
    await locking.campaign(b"e", await locking.grant(1))
    task = await queued(locking, 2, locking.campaign(b"e", await locking.grant(2), b"v"))
    task.cancel()
    await async_wait_until(lambda: locking.keys() == [b"e/3e9"])


class Observer:
    """What an Observe call has been told."""

    def __init__(self, locking: Locking, name: bytes) -> None:
        self.seen: list[tuple[bytes, bytes, int, int]] = []
        self.task = asyncio.create_task(self._run(locking, name))

    async def _run(self, locking: Locking, name: bytes) -> None:
        async with aclosing(observe(locking.api, name)) as responses:
            async for raw in responses:
                told = LeaderResponse.FromString(raw)
                kv = told.kv
                self.seen.append((kv.key, kv.value, kv.mod_revision, told.header.revision))

    async def stop(self) -> None:
        self.task.cancel()
        await asyncio.wait((self.task,))


async def test_observer_sees_each_leader_and_value(locking: Locking) -> None:
    early = Observer(locking, b"e")
    await async_wait_until(lambda: locking.watchers == 1)
    one = await locking.campaign(b"e", await locking.grant(1), b"1")
    await async_wait_until(lambda: len(early.seen) == 1)
    await locking.proclaim(one.leader, b"1b")
    task = await queued(locking, 2, locking.campaign(b"e", await locking.grant(2), b"2"))
    late = Observer(locking, b"e")
    await async_wait_until(lambda: len(late.seen) == 1)
    await locking.resign(one.leader)
    await task
    await async_wait_until(lambda: len(early.seen) == 3 and len(late.seen) == 2)
    assert early.seen == [
        (b"e/3e9", b"1", 2, 2),
        (b"e/3e9", b"1b", 3, 3),
        (b"e/3ea", b"2", 4, 5),
    ]
    assert late.seen == [(b"e/3e9", b"1b", 3, 4), (b"e/3ea", b"2", 4, 5)]
    await early.stop()
    await late.stop()
    assert locking.watchers == 0


@pytest.mark.slow
async def test_slow_observer_misses_no_value_with_bounded_buffer(locking: Locking) -> None:
    won = await locking.campaign(b"e", await locking.grant(1), b"-1")
    count = 10 * BUFFERED_MAX
    async with aclosing(observe(locking.api, b"e")) as responses:
        assert LeaderResponse.FromString(await anext(responses)).kv.value == b"-1"
        await locking.proclaim(won.leader, b"0")
        values = [LeaderResponse.FromString(await anext(responses)).kv.value]
        for number in range(1, count):
            await locking.proclaim(won.leader, b"%d" % number)
        while len(values) < count:
            values.append(LeaderResponse.FromString(await anext(responses)).kv.value)
    assert values == [b"%d" % number for number in range(count)]


async def test_compacted_observer_resumes_with_current_leader(
    locking: Locking,
) -> None:
    won = await locking.campaign(b"e", await locking.grant(1), b"first")
    async with aclosing(observe(locking.api, b"e")) as responses:
        await anext(responses)
        pending = asyncio.ensure_future(anext(responses))
        await async_wait_until(lambda: locking.watchers == 1)
        stream = next(iter(locking.server.state.hub._streams))
        stream.is_blocked = True
        for value in (b"second", b"third"):
            await locking.proclaim(won.leader, value)
        await ask(locking.api.compact, CompactionRequest(revision=4))
        stream.writable()
        assert LeaderResponse.FromString(await pending).kv.value == b"third"


async def test_stop_fails_lock_waiter_and_removes_key(locking: Locking) -> None:
    await locking.lock(b"l", await locking.grant(1))
    task = await queued(locking, 2, locking.lock(b"l", await locking.grant(2)))
    locking.sessions._queues.end(StoppedError())
    with pytest.raises(StoppedError):
        await task
    with pytest.raises(StoppedError):
        await locking.campaign(b"l", await locking.grant(3))
    await async_wait_until(lambda: locking.keys() == [b"l/3e9"])


async def test_lock_wait_ends_after_member_stops(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        locking = Locking(server)
        await locking.lock(b"l", await locking.grant(1))
        task = await queued(locking, 2, locking.lock(b"l", await locking.grant(2)))
    task.cancel()
    with pytest.raises((asyncio.CancelledError, WireError)):
        await task


@pytest.mark.parametrize(
    ("count", "value"), [(1200, b""), (9, b"v" * 1_000_000)], ids=["keys", "MB"]
)
async def test_lock_and_campaign_behind_a_long_queue_wait_for_their_turn(
    server: EtcdServer, count: int, value: bytes
) -> None:
    locking = Locking(server)
    await asyncio.gather(*(put(server, b"job/-%d" % number, value) for number in range(count)))
    lock = asyncio.ensure_future(locking.mutexes.lock(LockRequest(name=b"job")))
    await async_wait_until(lambda: locking.queues == 1 or lock.done())
    campaign = asyncio.ensure_future(locking.elections.campaign(CampaignRequest(name=b"job")))
    await async_wait_until(lambda: locking.watchers == 1 or lock.done())
    assert not lock.done()
    await ask(server.api.delete_range, DeleteRangeRequest(key=b"job/-", range_end=b"job/."))
    held = LockResponse.FromString(await asyncio.wait_for(lock, DEADLINE_S))
    assert not campaign.done()
    await locking.mutexes.unlock(UnlockRequest(key=held.key))
    await asyncio.wait_for(campaign, DEADLINE_S)
    await async_wait_until(lambda: (locking.queues, locking.watchers) == (0, 0))
