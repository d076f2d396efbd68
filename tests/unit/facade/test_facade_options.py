"""An option or a variable takes effect or is refused, and a dropped watch ends."""

import asyncio
import gc
import weakref

import pytest

from kvorum import AsyncEtcd, ClientOptions, ConfigError, Etcd
from tests.support.waiting import async_wait_until, wait_until

SYNCING = ClientOptions(auto_sync_interval_s=0.01, timeout_s=30)


def test_endpoints_are_synced_without_a_block_and_in_each_loop(endpoint: str, caplog) -> None:
    async def use() -> None:
        client.use_endpoints([address])
        await client.kv.get(b"a")
        await async_wait_until(lambda: client.endpoints == (endpoint,))

    address = endpoint.removeprefix("http://")
    client = AsyncEtcd(address, options=SYNCING).client
    asyncio.run(use())
    asyncio.run(use())
    assert not caplog.text


async def test_sync_neither_moves_a_client_of_at_nor_keeps_a_dropped_one(endpoint: str) -> None:
    before, client = asyncio.all_tasks(), AsyncEtcd(endpoint, options=SYNCING).client
    async with client.at(endpoint) as pinned:
        await pinned.kv.get(b"a")
        assert "kvorum-sync" not in {task.get_name() for task in asyncio.all_tasks() - before}
    await client.kv.get(b"a")
    transport = weakref.ref(client.transport)
    del client, pinned
    await async_wait_until(lambda: (gc.collect(), transport())[1] is None)
    await async_wait_until(lambda: asyncio.all_tasks() <= before)


def test_from_env_refuses_srv_discovery_unless_endpoints_are_given(monkeypatch) -> None:
    monkeypatch.setenv("ETCDCTL_DISCOVERY_SRV", "example.test")
    monkeypatch.delenv("ETCDCTL_ENDPOINTS", raising=False)
    for kind in (Etcd, AsyncEtcd):
        with pytest.raises(ConfigError, match="ETCDCTL_DISCOVERY_SRV"):
            kind.from_env()
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "a:1")
    assert AsyncEtcd.from_env().client.endpoints == ("a:1",)


@pytest.mark.parametrize("initial", [False, True])
def test_dropped_watch_is_cancelled_unless_it_has_a_callback(etcd: Etcd, initial: bool) -> None:
    seen: list = []
    etcd.watch("a", callback=seen.append)
    read, unread, kept = (etcd.watch("a", initial=initial) for _ in range(3))
    watchers = [read._twin._watcher, unread._twin._watcher]
    etcd.put("a", "1")
    assert next(read).value == next(kept).value == "1"
    del read, unread
    wait_until(lambda: all(watcher.closed for watcher in watchers))
    etcd.put("a", "2")
    assert next(kept).value == "2"
    wait_until(lambda: len(seen) == 2)


async def test_async_watch_that_is_left_by_break_is_cancelled(client: AsyncEtcd) -> None:
    await client.put("a", "1")
    async for _ in client.watch("a", initial=True):
        stream = client.client._watches.get().stream(require_leader=True)
        assert stream._running
        break
    await async_wait_until(lambda: not stream._running)
    assert not client._context.resources
