"""Each ordered pair of maintenance operations on one member: the second begins during the first.

The subject is a follower, so that it can get a leader's snapshot. All members have the same
history, of which a scattered quarter is live. An operation is held where it takes longest.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import pairwise, product

import pytest

from kvorum.errors import StatusError
from kvorum.proto import entries
from kvorum.proto.rpc_pb2 import (
    NOSPACE,
    AlarmRequest,
    CompactionRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from kvorum.server.apply import compaction_pace
from kvorum.server.maintenance import database_hash, nospace
from kvorum.server.replication import retention, snapshot_trigger
from kvorum.server.snapshots import sender
from kvorum.server.workers.pool import wait_committed
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import KEY
from tests.support.params import extended
from tests.support.server.members import ask, put, rows
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.server.memory_cluster import memory_cluster

pytestmark = [pytest.mark.usefixtures("forked_workers"), pytest.mark.pure]

KEYS, VERSIONS, VALUE = 1_000, 4, b"v" * 150
OPTIONS = {
    "snapshot_count": 50,
    "snapshot_catchup_entries": 10,
    "compaction_batch_limit": 500,
    "kvorum_nospace_auto_recovery": True,
    "max_txn_ops": KEYS,
}
OPERATIONS = ("compaction", "defrag", "snapshot", "hash", "leader_snapshot", "nospace")
RING = set(pairwise((*OPERATIONS, OPERATIONS[0])))
"""Pairs in which each operation is once the first, and once the second."""
WAITING = {
    "compaction": {"compaction", "defrag", "nospace"},
    "defrag": {"compaction", "defrag", "nospace"},
    "snapshot": set(),
    "hash": {"hash"},
    "leader_snapshot": {"compaction", "leader_snapshot", "nospace"},
    "nospace": {"compaction", "defrag", "nospace"},
}
"""By the first operation, the second ones that wait for it. The others end while it is held."""
SPACE_RATIO_MAX = 1.25
REPLACED = "etcdserver: the database was replaced by the leader's"


class Hold:
    """Keeps an operation at one point."""

    def __init__(self, *, is_released=False):
        self.begun, self.reached, self.released = (asyncio.Event() for _ in range(3))
        if is_released:
            self.released.set()

    async def wait(self):
        self.reached.set()
        await self.released.wait()


class Scene:
    """A cluster, the model of its values, and the operations on its last member."""

    def __init__(self, cluster, servers, patch):
        self.cluster, self.patch = cluster, patch
        self.leader, _, self.subject = servers
        self.model = {}
        self.compactable = []
        """The revisions that the two operations may compact to."""
        self.holds = {}
        """By operation, the hold for its next run."""
        self.compaction_hold = None
        self.compaction_turns = 0
        self.is_full = False
        """The subject reports a full quota, until NOSPACE recovery has defragmented it."""

    async def prepare(self):
        # A quarter of each transaction is live, so no page becomes empty.
        for version in range(VERSIONS):
            numbers = (n if n % VERSIONS == version else -n for n in range(1, KEYS + 1))
            await self.write({b"%d" % number: VALUE for number in numbers})
        await self.write({b"%d" % -number: b"" for number in range(1, KEYS + 1)})
        self.compactable = [await put(self.leader, b"revision") for _ in range(2)]
        self.model[b"revision"] = b""
        await self.cluster.wait_applied()
        self._route_peer_requests()
        self._hold_defrags()
        self._hold_hashes()
        self._hold_compactions()
        self._fill_quota()

    async def write(self, values):
        puts = [RequestOp(request_put=PutRequest(key=k, value=v)) for k, v in values.items()]
        await ask(self.leader.api.txn, TxnRequest(success=puts))
        self.model |= values

    async def write_some(self, name):
        """Write a little, unless the NOSPACE alarm forbids it."""
        for number in range(5):
            if self.leader.state.alarms.no_space:
                return
            await self.write({b"%b/%d" % (name, number): VALUE, b"1": name})

    def _route_peer_requests(self):
        async def database(urls, reason):
            member = self.leader.state.cluster.members()
            member_id = next(one.id for one in member if one.peer_urls == tuple(urls))
            return self.cluster.running[member_id].peer_api.database(reason)

        self.patch.setattr(self.leader.transport.queries, "database", database)

    def _hold_defrags(self):
        """Hold a worker's run at its end, with a reader that stands for the worker's."""
        workers = self.subject.maintenance.defragmenter._workers
        run = workers.run

        async def held_run(module, *arguments):
            await run(module, *arguments)
            if hold := self.holds.pop("defrag", None):
                async with self._reading():
                    await hold.wait()

        self.patch.setattr(workers, "run", held_run)

    def _hold_hashes(self):
        """Hold a hash after its first step, so that it reads its pinned commit afterwards."""
        next_turn = database_hash.next_turn

        async def held_turn(owner):
            if hold := self.holds.pop("hash", None):
                assert self.subject.state.backend.open_readers() > 1
                await hold.wait()
            await next_turn(owner)

        self.patch.setattr(database_hash, "next_turn", held_turn)

    def _hold_compactions(self):
        """Hold a compaction after its first deletes."""
        store, pace = self.subject.state.store, self.subject.state.compaction_pace
        take_turn = pace.take_turn

        def held_turn():
            self.compaction_turns += 1
            hold = self.compaction_hold
            if hold and store.compactions and store.compactions[0].rows_removed:
                hold.reached.set()
                if not hold.released.is_set():
                    return compaction_pace.COMPACTION_POLL_S
            return take_turn()

        self.patch.setattr(pace, "take_turn", held_turn)

    def _fill_quota(self):
        own = self.subject.maintenance.own_database
        state, defragment = own.state, own._defragment

        async def defragment_and_gain_room():
            await defragment()
            self.is_full = False

        def reported_state():
            real = state()
            return replace(real, size=real.quota) if self.is_full else real

        self.patch.setattr(own, "state", reported_state)
        self.patch.setattr(own, "_defragment", defragment_and_gain_room)

    async def give_compaction_time(self):
        """Wait for more turns than the subject's compaction needs if nothing holds it up."""
        store, turns = self.subject.state.store, self.compaction_turns + 30
        await async_wait_until(lambda: not store.compactions or self.compaction_turns > turns)

    @asynccontextmanager
    async def _reading(self):
        """The worker of a snapshot stays in its read transaction until its output is read."""
        source = await self.subject.snapshot_sources.open()
        try:
            assert self.subject.state.backend.open_readers() > 1
            yield source
        finally:
            await source.close()

    # The operations. Each passes its hold once.

    async def compaction(self, hold):
        store, revision = self.subject.state.store, self.compactable.pop(0)
        self.compaction_hold = self.compaction_hold or hold
        await ask(self.leader.api.compact, CompactionRequest(revision=revision, physical=True))
        hold.begun.set()
        await async_wait_until(lambda: store.compact_revision >= revision)
        await async_wait_until(lambda: not store.compactions)

    async def defrag(self, hold):
        self.holds.setdefault("defrag", hold)
        hold.begun.set()
        try:
            await self.subject.api.defragment()
        except StatusError as error:
            if error.message != REPLACED or not self.cluster.snapshots:
                raise

    async def snapshot(self, hold):
        async with self._reading() as source:
            await hold.wait()
            path = self.cluster.directory / f"snapshot-{id(hold)}"
            with path.open("wb") as file:
                while chunk := await source.read():
                    file.write(chunk)
        with BoltFile.open(path, lock=False) as saved:
            assert sum(map(len, saved.rows(KEY.name))) >= 2 * KEYS

    async def hash(self, hold):
        self.holds.setdefault("hash", hold)
        hold.begun.set()
        await self.subject.api.hash_database()
        await self.subject.api.hash_kv(0)

    async def leader_snapshot(self, hold):
        store, cluster = self.subject.state.store, self.cluster
        reloads, cluster.before_install = store.reloads, hold.wait
        cluster.isolate(self.subject)
        for _ in range(70):  # entries that change no row, and that NOSPACE allows
            await self.leader.state.propose(entries.ALARM, AlarmRequest(action=AlarmRequest.GET))
        behind = self.subject.node.raw.raft.log.last_index + 1
        await async_wait_until(lambda: self.leader.node.raw.raft.log.first_index() > behind)
        cluster.heal()
        hold.begun.set()
        await async_wait_until(lambda: store.reloads > reloads)

    async def nospace(self, hold):
        self.holds.setdefault("defrag", hold)
        self.is_full, state, revision = True, self.leader.state, self.compactable.pop(0)
        recovery = self.leader.maintenance.nospace_recovery

        def permitted():
            return revision if revision > state.store.compact_revision else 0

        def poll():
            recovery.poll()
            if state.store.compact_revision > 0:
                hold.begun.set()
            return not state.alarms.no_space

        self.patch.setattr(recovery, "_permitted", permitted)
        alarm = {"action": AlarmRequest.ACTIVATE, "memberID": self.subject.member_id}
        await ask(self.leader.api.alarm, AlarmRequest(alarm=NOSPACE, **alarm))
        await async_wait_until(poll)

    async def finish(self):
        """Check the values, and return the subject's space in use."""
        await self.cluster.wait_applied()
        servers = self.cluster.running.values()
        await async_wait_until(lambda: not any(one.state.store.compactions for one in servers))
        for server in servers:
            assert {key: value for key, (value, _) in rows(server).items()} == self.model
        assert len({await server.api.hash_kv(0) for server in servers}) == 1
        await wait_committed(self.subject.state.backend, lambda: False)
        return self.subject.state.backend.size_in_use()


@asynccontextmanager
async def scene_in(directory):
    directory.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot_trigger, "TRIM_ENTRIES", 5)
        patch.setattr(sender, "CHUNK_BYTES", 16_384)  # or a whole snapshot fits into the pipe
        patch.setattr(nospace, "RETRY_S", 0)
        patch.setattr(retention, "RELEASE_DELAY_S", 0)
        async with memory_cluster(directory, **OPTIONS) as (cluster, servers):
            scene = Scene(cluster, servers, patch)
            await scene.prepare()
            yield scene


async def in_sequence(scene, first, second, writes):
    for name in (first, second):
        await asyncio.wait_for(getattr(scene, name)(Hold(is_released=True)), TIMEOUT_S)
        await scene.cluster.wait_applied()
        if writes:
            await scene.write_some(name.encode())


async def overlapped(scene, first, second, writes):
    hold = Hold()
    held = asyncio.ensure_future(getattr(scene, first)(hold))
    await asyncio.wait_for(hold.reached.wait(), TIMEOUT_S)
    if writes:
        await scene.write_some(first.encode())
    passing = Hold(is_released=True)
    beside = asyncio.ensure_future(getattr(scene, second)(passing))
    if second in WAITING[first]:
        await asyncio.wait_for(passing.begun.wait(), TIMEOUT_S)
        await scene.give_compaction_time()
        assert not beside.done()
    else:
        await asyncio.wait_for(asyncio.shield(beside), TIMEOUT_S)
    if writes:
        await scene.write_some(second.encode())
    hold.released.set()
    await asyncio.wait_for(asyncio.gather(held, beside), TIMEOUT_S)


@pytest.mark.slow
@pytest.mark.parametrize(
    "writes",
    [pytest.param(False, marks=pytest.mark.extended, id="idle"), pytest.param(True, id="writes")],
)
@pytest.mark.parametrize(
    ("first", "second"),
    [pair if pair in RING else extended(*pair) for pair in product(OPERATIONS, repeat=2)],
)
async def test_pair_ends_like_the_two_in_sequence(tmp_path, first, second, writes):
    in_use = {}
    for run in (in_sequence, overlapped):
        async with scene_in(tmp_path / run.__name__) as scene:
            await run(scene, first, second, writes)
            in_use[run] = await scene.finish()
    assert in_use[overlapped] <= SPACE_RATIO_MAX * in_use[in_sequence]
