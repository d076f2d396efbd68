"""`Etcd` and `AsyncEtcd` behind a proxy that cuts, stalls and delays connections.

Meanwhile leaders are killed, leaders and followers are paused, and members are cut off from
their peers. A seed fixes the faults and their lengths, but not their timing against the requests.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial

import pytest

from kvorum import AsyncEtcd, Etcd
from tests.robustness.client_history import History, read_history
from tests.robustness.client_users import DATA, Record, User, recording_cache
from tests.support.cluster import Cluster, start_cluster
from tests.support.network.network import Network
from tests.support.proxy import PIECE_BYTES, Link, Proxy, _Flow
from tests.support.proxy_processes import start_proxy
from tests.support.seeds import seeds
from tests.support.servers import free_port
from tests.support.stock import require_stock_36
from tests.support.waiting import async_wait_until

MEMBERS = (0, 1, 2)
CLIENTS = len(MEMBERS)
"""The clients' end of the proxy's links."""
RECOVERY_S = 90.0
THREADS_MAX = 16
LEASE_TTL_S = 600
FAULTS = ("cut", "delay", "stall", "lose responses", "isolate", "kill leader")
PAUSES = ("pause leader", "pause follower")


class ClientProxy(Proxy):
    """A proxy for the client ports."""

    def pairs(self) -> list[tuple[int, int]]:
        return [pair for member in MEMBERS for pair in ((CLIENTS, member), (member, CLIENTS))]

    async def _sent(
        self, reader: asyncio.StreamReader, flow: _Flow
    ) -> AsyncIterator[tuple[bytes, Link]]:
        flow.begin("", CLIENTS)
        while data := await reader.read(PIECE_BYTES):
            yield data, flow.there


class ClientPackets:
    """The faults of `ClientProxy`, done to the packets between this host and the members."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.pairs, self.heal = network.client_pairs, network.heal
        self.delay, self.lose = network.delay, network.lose

    def cut(self, some: Iterable[int], others: Iterable[int], *, both_ways: bool = True) -> None:
        host = self._network.host
        ends = ([host if node == CLIENTS else node for node in side] for side in (some, others))
        self._network.cut(*ends, both_ways=both_ways)

    def reset_all(self) -> None:
        """Do nothing: a network that loses packets tells nobody."""


ClientLinks = ClientProxy | ClientPackets


@dataclass(frozen=True, slots=True)
class Plan:
    repeats: int
    """How often each kind of fault occurs."""
    lengths_s: tuple[float, ...]
    pause_s: float
    """The mean pause between the steps of each task."""
    faults: tuple[str, ...] = FAULTS
    kind: str = "kvorum"


SHORT = Plan(repeats=1, lengths_s=(0.3, 0.6), pause_s=0.03)
# Some faults outlast a lease (2 s), a request (5 s) and the detection of a hung member (16 s).
LONG = Plan(repeats=3, lengths_s=(0.3, 0.6, 1, 1, 3, 3, 7, 20), pause_s=0.3)
MEDIUM = Plan(repeats=1, lengths_s=(0.6, 1, 3, 7), pause_s=0.1, faults=FAULTS + PAUSES)
STOCK = Plan(1, (0.6,), 0.03, PAUSES, "stock3.6")
STOCK_LONG = Plan(3, (1, 5, 5), 0.1, (*PAUSES, "stall", "kill leader"), "stock3.6")


def inject(
    fault: str, rng: random.Random, cluster: Cluster, proxy: ClientLinks
) -> Callable[[], object]:
    """Start a fault, and return the function that ends it."""
    some = rng.sample(MEMBERS, rng.randint(1, len(MEMBERS)))
    match fault:
        case "cut":
            proxy.reset_all()
            proxy.lose(proxy.pairs(), 0.1)
        case "delay":
            proxy.delay(rng.sample(proxy.pairs(), 4), 0, rng.choice([0.05, 0.5]))
        case "stall":
            proxy.cut([CLIENTS], some)
        case "lose responses":
            proxy.cut(some, [CLIENTS], both_ways=False)
            return lambda: (proxy.reset_all(), proxy.heal())
        case "isolate":
            cluster.network.cut(some[:1], set(MEMBERS) - {some[0]})
            proxy.reset_all()  # some watches then resume on the member that lags
            return cluster.network.heal
        case "kill leader":
            leader = cluster.wait_leader()
            cluster.kill(leader)
            return lambda: cluster.restart(leader)
        case "pause leader" | "pause follower":
            paused = (cluster.wait_leader() + (fault == "pause follower")) % len(MEMBERS)
            cluster.pause(paused)
            return lambda: cluster.resume(paused)
    return proxy.heal


async def wait_for_more(record: Record, *names: str) -> None:
    before = record.counts.copy()
    await async_wait_until(
        lambda: all(record.counts[name] > before[name] for name in names), f"no more of {names}"
    )


async def inject_all(
    cluster: Cluster, proxy: ClientLinks, record: Record, plan: Plan, seed: int
) -> None:
    rng = random.Random(seed)
    faults = list(plan.faults * plan.repeats)
    rng.shuffle(faults)
    for fault in faults:
        await wait_for_more(record, "Etcd writes", "AsyncEtcd writes")
        end = await asyncio.to_thread(inject, fault, rng, cluster, proxy)
        await asyncio.sleep(rng.choice(plan.lengths_s))
        await asyncio.to_thread(end)
        record.counts[fault] += 1
    await wait_for_more(record, "Etcd guarded writes", "AsyncEtcd guarded writes", "overstays")


async def run(
    cluster: Cluster, proxy: ClientLinks, endpoints: list[str], plan: Plan, seed: int
) -> tuple[Record, int]:
    """Return what the users saw, and the revision of the last write."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_MAX))
    record = Record()
    with Etcd(endpoints) as blocking:
        async with AsyncEtcd(endpoints) as etcd, recording_cache(etcd.client, record) as cache:
            users = [User(client, record, seed, plan.pause_s) for client in (blocking, etcd)]
            for user in users:
                await user.start()
            leases = [await user.call(user.etcd.lease, LEASE_TTL_S) for user in users]
            async with asyncio.TaskGroup() as tasks:
                readers = [tasks.create_task(user.iterate()) for user in users]
                steps = [
                    tasks.create_task(user.repeat(step))
                    for user in users
                    for step in (user.write, user.watch_briefly, user.read_cache, user.hold_lock)
                ]
                await inject_all(cluster, proxy, record, plan, seed)
                for user in users:
                    user.is_stopping = True
                await async_wait_until(lambda: all(task.done() for task in steps), "a call hangs")
                assert all(lease.is_alive for lease in leases), "a fault has ended a long lease"
                last = await catch_up(users, record)
                await async_wait_until(lambda: cache.revision >= last, "PrefixCache is stale")
                for reader in readers:
                    reader.cancel()
    return record, last


async def catch_up(users: list[User], record: Record) -> int:
    """Write once more, and wait until every watch and cache has seen it. Return its revision."""
    last = await users[0].call(users[0].etcd.put, f"{DATA}last", "", timeout_s=RECOVERY_S)
    for name, events in record.watches.items():
        await async_wait_until(
            lambda seen=events: any(event.revision == last for event in seen), f"{name} is silent"
        )
    for user in users:
        await user.call(user.cache.sync, timeout_s=RECOVERY_S)
        record.snapshots[user.name].append((last, user.cache.snapshot()))
    return last


def run_and_check(
    cluster: Cluster, proxy: ClientLinks, endpoints: list[str], plan: Plan, seed: int
) -> None:
    record, last = asyncio.run(run(cluster, proxy, endpoints, plan, seed))
    history = History(read_history(cluster.targets[0], last))
    history.check(record)
    record.counts["events"] = len(history.events)
    record.counts["short watches"] = len(record.short_watches)
    record.counts["cache states"] = sum(
        map(len, [record.exact_snapshots, *record.snapshots.values()])
    )
    print(dict(record.counts))


@pytest.mark.parametrize(
    "plan",
    [
        pytest.param(SHORT, id="short"),
        pytest.param(STOCK, id="stock"),
        pytest.param(STOCK_LONG, id="stock-long", marks=pytest.mark.extended),
        pytest.param(replace(LONG, faults=FAULTS + PAUSES), id="long", marks=pytest.mark.soak),
    ],
)
def test_clients_under_faults_agree_with_the_history(plan: Plan) -> None:
    for seed in seeds(1):
        with (
            start_cluster([plan.kind] * len(MEMBERS), proxied=True) as cluster,
            closing(ClientProxy([member.client_port for member in cluster.members], seed)) as proxy,
        ):
            run_and_check(cluster, proxy, [f"127.0.0.1:{port}" for port in proxy.ports], plan, seed)


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_clients_under_faults_in_the_realistic_environment(kind: str) -> None:
    for seed in seeds(1):
        with start_cluster([kind] * len(MEMBERS), realistic=True) as cluster:
            links = ClientPackets(cluster.packets)
            cluster.hosts.run(
                partial(run_and_check, cluster, links, cluster.endpoints, MEDIUM, seed)
            )


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_clients_under_faults_through_stocks_grpc_proxies(kind: str) -> None:
    for seed in seeds(1):
        with ExitStack() as stack:
            cluster = stack.enter_context(start_cluster([kind] * len(MEMBERS), proxied=True))
            ports, stock = [free_port() for _ in MEMBERS], str(require_stock_36().etcd)
            for port, target in zip(ports, cluster.targets, strict=True):
                flags = f"--endpoints={target}", f"--advertise-client-url=127.0.0.1:{port}"
                stack.enter_context(start_proxy("grpc-proxy", *flags, kind=stock, port=port))
            proxy = stack.enter_context(closing(ClientProxy(ports, seed)))
            endpoints = [f"127.0.0.1:{port}" for port in proxy.ports]
            run_and_check(cluster, proxy, endpoints, MEDIUM, seed)
