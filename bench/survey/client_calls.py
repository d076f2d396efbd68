"""A program that prints the CPU time of one kind of call: `CLIENT CALL ENDPOINT COUNT`.

The member has COUNT keys under `PREFIX`. Each call is written once, as a coroutine. With `Etcd`
nothing in it waits, so it runs without an event loop. A CALL that ends in `NAMESPACED` is made
within a namespace.
"""

import asyncio
import inspect
import sys
import time
from contextlib import AsyncExitStack, suppress

import kvorum

NAMESPACED = "-namespace"
NAMESPACE = "/" if sys.argv[2:3] and sys.argv[2].endswith(NAMESPACED) else ""
PREFIX = "/deep/".removeprefix(NAMESPACE)


async def result(value):
    return await value if inspect.iscoroutine(value) else value


async def enter(stack, resource):
    resource = await result(resource)
    if hasattr(resource, "__aenter__"):
        return await stack.enter_async_context(resource)
    return stack.enter_context(resource)


async def take(watch, count):
    return [
        await anext(watch) if hasattr(watch, "__anext__") else next(watch) for _ in range(count)
    ]


async def cached(etcd, stack, _):
    cache = await enter(stack, etcd.cache(PREFIX))
    await result(cache.sync())
    return cache.snapshot()


async def listed_events(etcd, stack, count):
    return await take(await enter(stack, etcd.watch_prefix(PREFIX, initial=True)), count)


async def replayed_events(etcd, stack, count):
    watch = etcd.watch_prefix(PREFIX, start_revision=1, prev_value=True)
    return await take(await enter(stack, watch), count)


async def counted(etcd, *_):
    return range(await result(etcd.count(PREFIX)))


async def read_in_transaction(etcd, *_):
    return (await result(etcd.transaction(success=[etcd.transactions.get_prefix(PREFIX)]))).ranges[
        0
    ]


BULK = {
    "get_prefix": lambda etcd, *_: etcd.get_prefix(PREFIX),
    "get_keys": lambda etcd, *_: etcd.get_keys(PREFIX),
    "get_entries": lambda etcd, *_: etcd.get_entries(PREFIX),
    "count": counted,
    "transaction-range": read_in_transaction,
    "cache": cached,
    "watch_prefix-initial": listed_events,
    "watch_prefix-history": replayed_events,
}
"""Each takes the client, a stack and the count, and returns an item for each key."""


def swap(etcd, _, key, value):
    ops = etcd.transactions
    return etcd.transaction(compare=[ops.value(key) == value], success=[ops.put(key, "new")])


async def watch_key(etcd, stack, key, _):
    return await take(await enter(stack, etcd.watch(key, initial=True)), 1)


async def lead(etcd, stack, key, value):
    await enter(stack, etcd.election(key, value, ttl_s=600).campaign())
    leaders = await enter(stack, etcd.watch_leader(key))
    return (await take(leaders, 1))[0].value == await result(etcd.leader(key))


async def update_registration(etcd, stack, key, value):
    registration = await enter(stack, etcd.register(key, value, ttl_s=600))
    return await result(registration.update("new"))


SINGLE = {
    "get": lambda etcd, _, key, __: etcd.get(key),
    "get_entry": lambda etcd, _, key, __: etcd.get_entry(key),
    "put": lambda etcd, _, key, value: etcd.put(key, value),
    "put-ttl": lambda etcd, _, key, value: etcd.put(key, value, ttl_s=600),
    "put_if_not_exists": lambda etcd, _, key, value: etcd.put_if_not_exists(f"{key}+", value),
    "replace": lambda etcd, _, key, value: etcd.replace(key, value, "new"),
    "update": lambda etcd, _, key, __: etcd.update(key, str.upper),
    "transaction": swap,
    "delete": lambda etcd, _, key, __: etcd.delete(key),
    "delete_prefix": lambda etcd, _, key, __: etcd.delete_prefix(key),
    "status": lambda etcd, *_: etcd.status(),
    "call": lambda etcd, *_: etcd.call(lambda client: client.cluster.member_list()),
    "watch": watch_key,
    "lease": lambda etcd, stack, *_: enter(stack, etcd.lease(600)),
    "register": lambda etcd, stack, key, value: enter(stack, etcd.register(key, value, ttl_s=600)),
    "register-update": update_registration,
    "lock": lambda etcd, stack, key, _: enter(stack, etcd.lock(key, ttl_s=600).acquire()),
    "election": lead,
}
"""Each takes the client, a stack, a key and its value, and returns something true."""


async def measure(client, name, endpoint, count):
    async with AsyncExitStack() as outer:
        etcd = await enter(
            outer, getattr(kvorum, client)(endpoint, timeout_s=60, namespace=NAMESPACE)
        )
        await result(etcd.status())  # connects
        entries = await result(etcd.get_prefix(PREFIX)) if name in SINGLE else {}
        started_s = time.process_time()
        async with AsyncExitStack() as stack:
            if name in BULK:
                assert len(await result(BULK[name](etcd, stack, count))) == count
            for key, value in reversed(entries.items()):  # a key can be a prefix of later ones
                assert await result(SINGLE[name](etcd, stack, key, value))
        print(time.process_time() - started_s)


def main():
    client, name, endpoint, count = sys.argv[1:]
    work = measure(client, name.removesuffix(NAMESPACED), endpoint, int(count))
    if client == "AsyncEtcd":
        asyncio.run(work)
    else:
        with suppress(StopIteration):
            work.send(None)


if __name__ == "__main__":
    main()
