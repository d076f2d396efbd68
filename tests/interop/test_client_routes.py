"""`Etcd` against each server version: directly, through nginx and through HAProxy."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from typing import Any

import pytest

from kvorum import AsyncEtcd, Etcd, Event, LockLostError, LockTimeoutError
from kvorum.client import Client, ClientOptions, PrefixCache
from kvorum.errors import LeaseNotFoundError
from tests.interop.balancers import start_balancer
from tests.support.cluster import start_cluster, start_member
from tests.support.params import extended
from tests.support.waiting import async_wait_until, wait_until

WAIT_S = 60.0


@pytest.fixture(
    scope="module", params=["stock3.4", extended("stock3.5"), "stock3.6", "stock3.7", "kvorum"]
)
def target(request: pytest.FixtureRequest) -> Iterator[str]:
    with start_member(request.param, "--heartbeat-interval=10", "--election-timeout=100") as server:
        yield server.target


@pytest.fixture(params=["direct", "nginx", "haproxy"])
def etcd(request: pytest.FixtureRequest, target: str, tmp_path) -> Iterator[Etcd]:
    is_direct = request.param == "direct"
    route = nullcontext(target) if is_direct else start_balancer(request.param, target, tmp_path)
    with route as endpoint, Etcd(endpoint, timeout_s=WAIT_S) as etcd:
        etcd.delete_prefix("")
        yield etcd


def check_keys(etcd: Etcd) -> None:
    large = "x" * 1_000_000  # exceeds every flow control window
    with etcd.watch("large") as watch:
        revision = etcd.put("large", large)
        assert etcd.get("large") == large
        assert watch.poll(WAIT_S) == Event("large", large, False, revision)
    t = etcd.transactions
    result = etcd.transaction([t.mod("large") == revision], [t.put("a", "1"), t.get("a")])
    assert result.succeeded
    assert result.entries[0].value == "1"
    assert not etcd.replace("a", "0", "2")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: etcd.update("a", lambda old: str(int(old) + 1)), range(8)))
    assert etcd.get("a") == "9"


def check_leases(etcd: Etcd) -> None:
    with etcd.watch_prefix("workers/") as watch:
        with etcd.lease(60) as lease:
            revision = etcd.put("workers/a", "up", lease=lease)
            assert lease.is_alive
            assert 0 < lease.remaining_ttl_s() <= 60
        assert watch.poll(WAIT_S) == Event("workers/a", "up", False, revision)
        assert watch.poll(WAIT_S) == Event("workers/a", "", True, revision + 1)
    with pytest.raises(LeaseNotFoundError):  # a response that has only trailers
        etcd.put("workers/a", "up", lease=lease)


def check_locks(etcd: Etcd) -> None:
    first, second = etcd.lock("job"), etcd.lock("job", timeout_s=WAIT_S)
    with ThreadPoolExecutor(1) as pool, first as hold:
        with pytest.raises(LockTimeoutError):
            etcd.lock("job", timeout_s=0).acquire()
        acquired = pool.submit(second.acquire)
        wait_until(lambda: len(etcd.get_prefix("job/")) == 2, "nobody waits")
        etcd.put("owner", "first", guard=hold)
        assert not acquired.done()
    hold = acquired.result()
    etcd.put("owner", "second", guard=hold)
    etcd.delete_prefix("job/")
    with pytest.raises(LockLostError):
        etcd.put("owner", "stale", guard=hold)
    assert etcd.get("owner") == "second"


def test_keys_leases_watches_and_locks_work(etcd: Etcd) -> None:
    check_keys(etcd)
    check_leases(etcd)
    check_locks(etcd)


async def start_waiters(stack: AsyncExitStack, endpoint: str, name: str) -> dict[str, Any]:
    """Wait for the key "key" and for a lock in every way, each on its own connection."""
    options, enter = ClientOptions(watch_progress_interval_s=1), stack.enter_async_context
    one, two, three = [await enter(Client(endpoint, options=options)) for _ in range(3)]
    watcher, cache = await enter(one.watch(b"key")), await enter(PrefixCache(two, b"key"))
    watch = await enter((await enter(AsyncEtcd(endpoint))).watch("key"))
    lock = (await enter(three.session(ttl_s=300))).lock(name.encode())
    waits = {
        "Client.watch": anext(watcher),
        "AsyncEtcd.watch": anext(watch),
        "cache": async_wait_until(lambda: b"key" in cache),
        "lock": lock.acquire(),
    }
    tasks = {f"{kind} by {name}": asyncio.ensure_future(wait) for kind, wait in waits.items()}
    for task in tasks.values():
        stack.callback(task.cancel)
    await async_wait_until(lambda: three._watches.get().stream(require_leader=False)._running)
    return tasks


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.6")])
async def test_waiters_behind_a_balancer_leave_a_member_that_is_cut_off(
    kind: str, tmp_path: Path
) -> None:
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(start_cluster([kind] * 3, proxied=True))
        leader = cluster.wait_leader()
        alone, third = (leader + 1) % 3, (leader + 2) % 3
        first, backup = cluster.targets[alone], cluster.targets[leader]
        direct = await stack.enter_async_context(Client(backup))
        holder = await stack.enter_async_context(direct.session(ttl_s=300))
        waiters = {}
        for mode in ("http", "tcp"):
            (tmp_path / mode).mkdir()
            balancer = start_balancer("haproxy", first, tmp_path / mode, backup=backup, mode=mode)
            await holder.lock(mode.encode()).acquire()
            waiters |= await start_waiters(stack, stack.enter_context(balancer), mode)
        assert cluster.proxy is not None
        cluster.proxy.cut([alone], [leader, third])
        stack.callback(cluster.proxy.heal)
        await direct.kv.put(b"key")
        await holder.close()
        await asyncio.wait(waiters.values(), timeout=WAIT_S)
        assert [name for name, task in waiters.items() if not task.done()] == []
        await asyncio.gather(*waiters.values())


@pytest.mark.extended
async def test_lease_behind_a_balancer_outlives_a_paused_member(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(start_cluster(["stock3.6"] * 3))
        leader = cluster.wait_leader()
        paused = (leader + 1) % 3
        first, backup = cluster.targets[paused], cluster.targets[leader]
        balancer = start_balancer("haproxy", first, tmp_path, backup=backup, mode="tcp")
        client = await stack.enter_async_context(Client(stack.enter_context(balancer)))
        lease = await client.leases.grant(10)
        keep_alive = client.leases.keep_alive(lease.ID)
        before = await anext(keep_alive)
        cluster.pause(paused)
        stack.callback(cluster.resume, paused)
        assert (await anext(keep_alive)).header.member_id != before.header.member_id
