"""Watches and caches under random faults, compared with the history that a writer made."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import pytest

from kvorum.client import (
    Change,
    Client,
    ClientOptions,
    PrefixCache,
    Watcher,
    WatchLimits,
    compare_value,
    op_delete,
    op_put,
    prefix_range,
)
from kvorum.client.background import stop
from kvorum.errors import CompactedError, UnavailableError
from kvorum.proto.kv_pb2 import Event
from tests.support.client.fakes import Proxy
from tests.support.cluster import Cluster, start_cluster
from tests.support.seeds import seeds
from tests.support.waiting import async_wait_until

WAIT_S = 60.0
STEPS = 150
OPTIONS = ClientOptions(timeout_s=WAIT_S, watch_progress_interval_s=0.05, retry_delay_s_max=0.05)
Write = tuple[int, bytes, bytes | None]
"""A revision, a key, and its new value or None."""


@dataclass
class Follower:
    """Reads one watch, and starts another after a compaction."""

    client: Client
    prefix: bytes
    start: int
    seen: list[Write] = field(default_factory=list)
    gaps: list[range] = field(default_factory=list)
    """The revisions that a `CompactedError` reported as lost."""
    watcher: Watcher | None = None

    async def run(self) -> None:
        while True:
            watched = self.client.watch(*prefix_range(self.prefix), start_revision=self.start)
            self.watcher = watched
            try:
                async for response in watched:
                    assert response.events, "nobody asked for progress"
                    self.seen += [
                        (e.kv.mod_revision, e.kv.key, e.kv.value if e.type == Event.PUT else None)
                        for e in response.events
                    ]
            except CompactedError:
                assert watched.compact_revision > watched.next_revision
                self.gaps.append(range(watched.next_revision, watched.compact_revision))
                self.start = watched.compact_revision

    def expected(self, history: list[Write]) -> list[Write]:
        kept = (write for write in history if not any(write[0] in gap for gap in self.gaps))
        return [write for write in kept if write[1].startswith(self.prefix)]


class Scenario:
    """One seed's writes and faults."""

    def __init__(self, seed: int, cluster: Cluster, writer: Client, links: list[Proxy]) -> None:
        self.rng, self.cluster, self.writer, self.links = (
            random.Random(seed),
            cluster,
            writer,
            links,
        )
        self.prefix = b"%d/" % seed
        self.history: list[Write] = []
        self.revision = self.compacted = 0
        self.step = b""

    def contents(self, revision: int) -> dict[bytes, bytes]:
        latest = {key: value for at, key, value in self.history if at <= revision}
        return {key: value for key, value in latest.items() if value is not None}

    async def write(self, names: list[bytes]) -> None:
        """Commit one transaction exactly once, and record it."""
        previous, self.step = self.step, b"%d" % len(self.history)
        present = self.contents(self.revision)
        values = {
            key: None if key in present and self.rng.random() < 0.4 else self.step
            for key in (self.prefix + name for name in names)
        }
        operations = [op_put(k, v) if v else op_delete(k) for k, v in values.items()]
        marker = b"step/" + self.prefix
        async with asyncio.timeout(WAIT_S):
            while True:
                txn = self.writer.kv.txn()
                if previous:
                    txn = txn.when(compare_value(marker, "=", previous))
                try:
                    await txn.then(*operations, op_put(marker, self.step)).commit()
                    self.revision = (await self.writer.kv.get(marker)).kvs[0].mod_revision
                    break
                except UnavailableError:
                    await asyncio.sleep(0.05)
        self.history += [(self.revision, key, value) for key, value in values.items()]

    async def disturb(self) -> None:
        chance = self.rng.random()
        if chance < 0.15:
            self.rng.choice(self.links).cut()
        elif chance < 0.25:
            refuse = self.rng.random() < 0.4
            for link in self.links:
                link.refuse = refuse
                link.cut()
        elif chance < 0.33 and self.revision > self.compacted:
            self.compacted = self.revision
            await self.writer.kv.compact(self.revision)

    async def restart(self) -> None:
        index = self.rng.randrange(len(self.links))
        await asyncio.to_thread(self.cluster.kill, index)
        await asyncio.to_thread(self.cluster.restart, index)
        await asyncio.to_thread(self.cluster.wait_healthy)

    async def run(self) -> None:
        restart_at = self.rng.randrange(STEPS)
        for step in range(STEPS):
            names = [b"busy/%d" % n for n in self.rng.sample(range(8), self.rng.randint(1, 3))]
            await self.write([b"quiet"] if self.rng.random() < 0.03 else names)
            await (self.restart() if step == restart_at else self.disturb())
        for link in self.links:
            link.refuse = False
        await self.write([b"busy/end", b"quiet/end"])


async def check(scenario: Scenario, client: Client) -> None:
    await scenario.write([b"busy/0"])
    start, first = scenario.revision, scenario.prefix
    followers = [Follower(client, first + name, start) for name in (b"", b"busy/", b"quiet")]
    states: list[tuple[int, dict[bytes, bytes], dict[bytes, bytes]]] = []
    replica: dict[bytes, bytes] = {}

    def on_change(changes: list[Change]) -> None:
        for change in changes:
            assert replica.pop(change.key, None) == (change.old and change.old.value)
            if change.new is not None:
                replica[change.key] = change.new.value
        states.append((cache.revision, dict(replica), {k: kv.value for k, kv in cache.items()}))

    cache = PrefixCache(client, scenario.prefix, on_change=on_change)
    tasks = [asyncio.create_task(follower.run()) for follower in followers]
    try:
        async with cache:
            await scenario.run()
            await cache.sync()
            assert replica == scenario.contents(scenario.revision)
        await async_wait_until(
            lambda: (
                any(task.done() for task in tasks)
                or all(one.seen and one.seen[-1][0] == scenario.revision for one in followers)
            ),
            WAIT_S,
        )
        assert [task.exception() for task in tasks if task.done()] == []
    finally:
        await stop(*tasks)
    for follower in followers:
        assert follower.seen == follower.expected(scenario.history)
    for revision, replayed, cached in states:
        assert replayed == cached == scenario.contents(revision)


@pytest.fixture(
    params=[
        pytest.param(["kvorum"], id="one"),
        pytest.param(["kvorum"] * 3, id="three", marks=pytest.mark.soak),
        pytest.param(["stock3.6"] * 3, id="stock", marks=pytest.mark.soak),
    ]
)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with start_cluster(request.param) as started:
        yield started


async def test_events_and_caches_equal_the_history(cluster: Cluster) -> None:
    for seed in seeds(1):
        async with AsyncExitStack() as stack:
            links = [await stack.enter_async_context(Proxy(one)) for one in cluster.targets]
            writer = await stack.enter_async_context(Client(cluster.targets, options=OPTIONS))
            endpoints, limits = [link.endpoint for link in links], WatchLimits(responses_max=3)
            async with Client(endpoints, options=OPTIONS, watch_limits=limits) as client:
                await check(Scenario(seed, cluster, writer, links), client)
