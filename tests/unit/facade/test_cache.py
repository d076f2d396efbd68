"""The cache of `Etcd` and `AsyncEtcd`. test_etcd_model.py compares its contents with a dict."""

import asyncio
import queue
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import AsyncEtcd, Etcd
from kvorum.client import Change, ClientClosedError, PrefixCache


def test_callback_may_read_the_cache_and_the_store(etcd: Etcd) -> None:
    seen: queue.SimpleQueue[tuple[object, ...]] = queue.SimpleQueue()
    first = etcd.put("c/a", "")

    def callback(event) -> None:
        seen.put((event.key, event.deleted, event.revision, etcd.get("other")))

    with etcd.cache("c/", callback=callback) as cache:
        assert (cache["c/a"], cache[b"c/a"], len(cache), "c/b" in cache) == ("", "", 1, False)
        etcd.delete("c/a")
        assert seen.get(timeout=30) == ("c/a", False, first, None)
        assert seen.get(timeout=30) == ("c/a", True, first + 1, None)
        assert cache == {}
    with pytest.raises(ClientClosedError):
        cache.get("c/a")


def test_another_thread_never_sees_half_a_transaction(etcd: Etcd) -> None:
    t = etcd.transactions
    etcd.put("c/0", "token")

    def move() -> None:
        for number in range(20):
            etcd.transaction([], [t.delete(f"c/{number}"), t.put(f"c/{number + 1}", "token")])

    with etcd.cache("c/") as cache, ThreadPoolExecutor() as pool:
        moving = pool.submit(move)
        while not moving.done():
            assert list(cache.values()) == ["token"]
        moving.result()


async def test_coroutine_callback_is_awaited(client: AsyncEtcd) -> None:
    events: asyncio.Queue = asyncio.Queue()
    await client.cache("c/", callback=events.put)
    await client.watch("c/a", callback=events.put)
    await client.put("c/a", "1")
    async with asyncio.timeout(60):
        assert await events.get() == await events.get()


async def test_prefix_cache_reports_whole_key_values_and_keeps_its_own(client: AsyncEtcd) -> None:
    changes: list[Change] = []
    await client.put("c/a", "first", ttl_s=600)
    (first,) = (await client.client.kv.get(b"c/a")).kvs
    async with PrefixCache(client.client, b"c/", on_change=changes.extend) as cache:
        cache[b"c/a"].value = b"changed by the caller"
        assert cache[b"c/a"] == first
        await client.put("c/a", "second")
        (second,) = (await client.client.kv.get(b"c/a")).kvs
        await client.delete("c/a")
        await cache.sync()
    versions = [(change.old, change.new) for change in changes]
    assert versions == [(None, first), (first, second), (second, None)]
