"""A cancellation at any await leaves no lease, key, task or connection, and no dead object."""

import asyncio
from collections.abc import AsyncIterator
from itertools import count

import anyio
import pytest

from kvorum import AsyncEtcd, ClientClosedError, ClientOptions, Etcd, UnavailableError
from kvorum.client import Client, PrefixCache
from kvorum.runtime.shutdown import run_to_completion
from tests.support.cancelling import is_cancelled_at
from tests.support.rounds import slow
from tests.support.servers import free_port
from tests.support.waiting import async_wait_until

OPTIONS = ClientOptions(timeout_s=30, read_attempt_s=30, auto_sync_interval_s=600)


def leases(etcd: Etcd) -> set[int]:
    return {lease.ID for lease in etcd.call(lambda client: client.leases.list()).leases}


async def use_facade(etcd: AsyncEtcd) -> None:
    async with (
        etcd.lease(600) as lease,
        etcd.watch("a", initial=True, callback=id),
        etcd.cache("a", callback=id),
        etcd.lock("job", ttl_s=600),
        await etcd.election("boss", "me", ttl_s=600).campaign() as hold,
    ):
        await etcd.put("a", "1", lease=lease, guard=hold)


async def serve(etcd: AsyncEtcd) -> None:
    async with etcd.register("me", "1", ttl_s=600):
        await etcd.election("boss", "me", ttl_s=600).run(lambda hold: hold.proclaim("I"))
        assert await etcd.get("me") == "1"


async def leave_to_close(etcd: AsyncEtcd) -> None:
    await etcd.put("a", "1", lease=await etcd.lease(600))
    await etcd.watch("a", callback=id)
    await etcd.cache("a")
    await etcd.lock("job", ttl_s=600).acquire()


async def wait_for_a_lock(etcd: AsyncEtcd) -> None:
    async with etcd.lock("job", ttl_s=600):
        with pytest.raises(TimeoutError):
            await etcd.lock("job", ttl_s=600, timeout_s=0.01).acquire()


async def use_sessions(client: Client) -> None:
    async with client.session(ttl_s=600) as session, session.lock(b"job"), client.watch(b"a"):
        await session.election(b"boss").campaign(b"me")
        async with PrefixCache(client, b"a"):
            await client.kv.put(b"a", lease=session.lease_id)


@pytest.mark.parametrize("how", ["repeatedly", *slow("once", "late")])
@pytest.mark.parametrize("use", [use_facade, serve, leave_to_close, wait_for_a_lock, use_sessions])
async def test_cancelled_block_of_a_client_leaves_nothing(etcd, endpoint, use, how, caplog) -> None:
    async def program() -> None:
        async with owner:
            await use(owner)

    before = leases(etcd), asyncio.all_tasks()
    for number in count(1):
        new = Client if use is use_sessions else AsyncEtcd
        owner = new(endpoint, options=OPTIONS)
        was_cancelled = await is_cancelled_at(program(), number, how)
        assert not getattr(owner, "client", owner).transport.channels._open, number
        assert (leases(etcd) - before[0], asyncio.all_tasks() - before[1]) == (set(), set()), number
        assert not etcd.count(""), number
        if not was_cancelled:
            break
    assert number > 10
    assert "never retrieved" not in caplog.text


@pytest.fixture
async def client(etcd: Etcd, endpoint: str) -> AsyncIterator[AsyncEtcd]:
    async with AsyncEtcd(endpoint, options=OPTIONS) as client:
        yield client


@pytest.mark.parametrize("use", [use_facade, serve, use_sessions])
async def test_cancelled_blocks_end_while_their_client_stays_open(etcd, client, use) -> None:
    before, owner = leases(etcd), client.client if use is use_sessions else client
    for number in count(1):
        was_cancelled = await is_cancelled_at(use(owner), number, "repeatedly")
        await client.client._cleanups.wait()
        await async_wait_until(lambda: leases(etcd) <= before and not client._context.resources)
        if not was_cancelled:
            break
    assert number > 10


async def test_renewals_stop_before_close_first_waits(client: AsyncEtcd) -> None:
    lease, hold = await client.lease(600), await client.lock("job").acquire()
    foreign = client.client.leases.keep_alive(lease.id)
    closing = asyncio.create_task(client.close())
    await asyncio.sleep(0)
    assert [closing.done(), lease.is_alive, hold.is_held, foreign.is_alive] == [False] * 4
    with pytest.raises(ClientClosedError):
        await client.lease(600)
    await closing


@pytest.mark.parametrize("how", ["repeatedly", "late"])
@pytest.mark.parametrize("kind", ["lease", "watch", "cache", "PrefixCache"])
async def test_cancelled_start_can_be_tried_again(client: AsyncEtcd, kind: str, how: str) -> None:
    await client.put("a", "old")
    for number in count(1):
        seen: list = []
        resource = {
            "lease": lambda: client.lease(600),
            "watch": lambda seen=seen: client.watch("a", initial=True, callback=seen.append),
            "cache": lambda: client.cache("a"),
            "PrefixCache": lambda: PrefixCache(client.client, b"a"),
        }[kind]()
        if not await is_cancelled_at(resource.__aenter__(), number, how):
            await resource.__aexit__()
            break
        async with resource:
            if kind == "lease":
                await client.put("b", "", lease=resource)
                assert resource.is_alive
            elif kind == "watch":
                revisions = [
                    (await client.get_entry("a")).mod_revision,
                    await client.put("a", "new"),
                ]
                await async_wait_until(lambda seen=seen: len(seen) >= 2)
                assert [event.revision for event in seen] == revisions
            else:
                await client.put("a", str(number))
                await resource.sync()
                assert len(resource) == 1
    assert number > 1


async def test_failed_start_can_be_tried_again_but_an_end_is_final(etcd, endpoint) -> None:
    async with AsyncEtcd(f"127.0.0.1:{free_port()}", timeout_s=0.05) as client:
        watch = client.watch("a")
        for _ in range(2):
            with pytest.raises(UnavailableError):
                await watch
        client.client.use_endpoints([endpoint])
        client.client.transport.options = OPTIONS
        async with watch:
            etcd.put("a", "1")
            assert (await asyncio.wait_for(anext(watch), 30)).value == "1"
        with pytest.raises(RuntimeError, match="has ended"):
            await watch


async def test_watcher_whose_start_was_cancelled_cannot_be_entered(client: AsyncEtcd) -> None:
    watcher = client.client.watch(b"a")
    assert await is_cancelled_at(watcher.__aenter__(), 1, "once")
    with pytest.raises(RuntimeError, match="was cancelled"):
        await watcher.__aenter__()


async def test_shutdown_under_anyio_is_cancelled_only_once() -> None:
    async def count_cancellations(caller: asyncio.Task) -> None:
        await asyncio.sleep(0.02)
        counts.append(caller.cancelling())

    counts: list[int] = []
    with anyio.move_on_after(0) as scope:
        await run_to_completion(count_cancellations(asyncio.current_task()))
    assert (counts, scope.cancelled_caught) == ([1], True)
