"""Programs that use a lock object's shortcuts: `python lock_programs.py NAME ENDPOINT`.

Each uses only the API of the release that it names, and passes with it.
"""

# ruff: noqa: TID251, ASYNC110 (users call `wait_for`, and anyio cancels in a loop)

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

from asgiref.sync import sync_to_async

from kvorum import AsyncEtcd, Etcd, LockLostError, LockTimeoutError

V2, V3, V4, V5, UNRELEASED = "6b488ab", "a2564b0", "9cd7f6e", "07b020c", None
RELEASE_OF: dict[str, str | None] = {}


def written_for(commit):
    def register(program):
        RELEASE_OF[program.__name__] = commit
        return program

    return register


def connect(kind=AsyncEtcd):
    return kind(sys.argv[2], timeout_s=30)


@contextmanager
def raises(kind):
    with suppress(kind):
        yield
        raise AssertionError(f"no {kind.__name__}")


async def hold_in_a_task(acquire) -> asyncio.Task:
    """Return a task that has acquired the lock, and keeps running."""

    async def hold():
        await acquire()
        has_acquired.set()
        await asyncio.Future()

    has_acquired, task = asyncio.Event(), asyncio.create_task(hold())
    await has_acquired.wait()
    return task


# Rule 1: lost holds


@written_for(V4)
def worker_thread_outlives_a_lost_hold(etcd):
    lock = etcd.lock("job", timeout_s=0.05)
    with ThreadPoolExecutor(1) as dispatcher, ThreadPoolExecutor(1) as worker:
        for acquire in (lock.acquire, lambda: dispatcher.submit(lock.acquire).result()):
            acquire()
            etcd.delete_prefix("job/")
            for step in (partial(etcd.put, "a", "stale", guard=lock), lock.release):
                with raises(LockTimeoutError):
                    acquire()
                with raises(LockLostError):
                    worker.submit(step).result()


@written_for(V4)
async def worker_task_outlives_a_lost_hold(etcd):
    async def work():
        with raises(LockLostError):
            await client.put("a", "stale", guard=lock)
        await hold.wait_lost()
        assert not lock.is_held

    async with connect() as client:
        lock = client.lock("job", timeout_s=0.05)
        hold = await lock.acquire()
        etcd.delete_prefix("job/")
        for _ in range(2):  # only the workers know of the loss
            await asyncio.create_task(work())
            with raises(LockTimeoutError):
                await lock.acquire()


def ways_to_learn_of_a_loss(client, election):
    return (
        lambda hold: hold.wait_lost(),
        lambda _: election.wait_lost(),
        lambda hold: hold.proclaim("b"),
        lambda _: election.proclaim("b"),
        lambda hold: client.put("a", "", guard=hold),
        lambda _: client.update("a", str, guard=election),
    )


@written_for(V5)
def deposed_thread_campaigns_again(etcd):
    election = etcd.election("job", "a", timeout_s=0)
    hold, looks = election.campaign(), (lambda hold: hold.is_held, lambda _: election.is_held)
    for learn in (*ways_to_learn_of_a_loss(etcd, election), *looks):
        etcd.delete_prefix("job/")
        with ThreadPoolExecutor(1) as monitor:
            monitor.submit(hold.wait_lost)
        with suppress(LockLostError):
            learn(hold)
        hold = election.campaign()
        etcd.put("a", "", guard=election)


@written_for(V5)
async def deposed_task_campaigns_again(etcd):
    async def lead(client, call):
        election = client.election("job", "a", timeout_s=0)
        hold = await call(election.campaign)
        for learn in ways_to_learn_of_a_loss(client, election):
            etcd.delete_prefix("job/")
            with suppress(LockLostError):
                await call(partial(learn, hold))
            hold = await call(election.campaign)
        await call(election.release)

    async with connect() as client:
        await lead(client, lambda call: asyncio.wait_for(call(), 30))
    await lead(etcd, lambda call: sync_to_async(call)())
    await lead(etcd, partial(asyncio.get_running_loop().run_in_executor, ThreadPoolExecutor(1)))


# Rule 2: failed attempts


@written_for(V3)
def timed_out_thread_releases(etcd):
    lock = etcd.lock("job", timeout_s=0)
    with lock, ThreadPoolExecutor(1) as loser:
        for step, error in ((lock.acquire, LockTimeoutError), (lock.release, RuntimeError)):
            with raises(error):
                loser.submit(step).result()


@written_for(V3)
async def timed_out_task_meets_a_later_hold(etcd):
    async with connect() as client:
        lock = client.lock("job", timeout_s=0)
        with etcd.lock("job"), raises(LockTimeoutError):
            await lock.acquire()
        holder = await hold_in_a_task(lock.acquire)
        with raises(LockLostError):
            await client.put("a", "", guard=lock)
        with raises(RuntimeError):
            await lock.release()
        holder.cancel()


async def compete_in_views(etcd, between):
    async def view(lock, in_thread):
        with raises(LockTimeoutError):
            await in_thread(lock.acquire)()
        await in_thread(between)()
        assert not lock.is_held
        with raises(RuntimeError):
            await in_thread(lock.release)()
        with raises(LockLostError):
            await asyncio.to_thread(etcd.put, "a", "", guard=lock)

    for is_sensitive in (True, False):
        in_thread = partial(sync_to_async, thread_sensitive=is_sensitive)
        lock = etcd.lock("job", timeout_s=0)
        await in_thread(between)()
        holder = await hold_in_a_task(in_thread(lock.acquire))
        await asyncio.create_task(view(lock, in_thread))
        await in_thread(lock.release)()
        holder.cancel()


@written_for(V4)
async def timed_out_view_releases(etcd):
    await compete_in_views(etcd, lambda: None)


@written_for(UNRELEASED)
async def timed_out_view_also_uses_another_lock(etcd):
    await compete_in_views(etcd, lambda: etcd.lock("audit").acquire().release())


@written_for(V2)
def campaign_is_left_to_a_thread(etcd):
    election = etcd.election("job", "a", timeout_s=0)
    with etcd.lock("job"), raises(LockTimeoutError):
        election.acquire()
    (campaign := threading.Thread(target=election.acquire)).start()
    campaign.join()
    assert election.is_held
    etcd.put("a", "", guard=election)


# Rule 3: former holders


@written_for(V3)
async def former_holder_releases_again(_):
    async with connect() as client:
        async with client.lock("job") as lock:
            pass
        holder = await hold_in_a_task(lock.acquire)
        for wrap in (lambda call: call, asyncio.shield, partial(asyncio.wait_for, timeout=30)):
            with raises(LockLostError):
                await wrap(client.put("a", "stale", guard=lock))
            with raises(RuntimeError):
                await wrap(lock.release())
        holder.cancel()


@written_for(V2)
async def former_leader_starts_a_worker(etcd):
    async def work():
        assert election.is_held
        await client.put("a", "done", guard=election)

    async with connect() as client:
        async with client.election("job", "a") as election:
            pass
        leader = await hold_in_a_task(election.acquire)
        await asyncio.create_task(work())
        leader.cancel()
    assert etcd.get("a") == "done"


@written_for(V4)
async def any_thread_of_a_pool_acts_for_the_holder(etcd):
    lock, run = etcd.lock("job"), asyncio.get_running_loop().run_in_executor
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two, ThreadPoolExecutor(4) as many:
        for acquires, releases in [(one, two), (two, one), *[(many, many)] * 10]:
            await run(acquires, lock.acquire)
            await run(releases, lock.release)
        with lock:
            assert all(many.map(lambda key: etcd.put(key, "", guard=lock), "abcdefgh"))


# Lifetimes


@written_for(V3)
def tasks_share_a_lock_in_two_loops(_):
    async def increment():
        async with lock:
            await client.put("a", await client.get("a", "") + "+")

    async def contend():
        await asyncio.gather(increment(), increment())
        return await client.get("a")

    lock = (client := connect()).lock("job")
    assert [asyncio.run(contend()) for _ in range(2)] == ["++", "++++"]


@written_for(V4)
async def holder_is_cancelled_at_every_await(etcd):
    async def serve():
        async with connect() as client, client.lock("job"), client.election("boss", "a"):
            is_leading.set()
            await asyncio.Future()

    is_leading, service = asyncio.Event(), asyncio.create_task(serve())
    await is_leading.wait()
    while service.cancel():
        await asyncio.sleep(0)
    assert not etcd.get_prefix("")


@written_for(V5)
def hold_keeps_a_temporary_client_until_it_ends(_):
    client = connect(Etcd)
    reference = weakref.ref(client)
    with client.lock("job").acquire():
        del client
        gc.collect()
        assert reference()
    gc.collect()
    assert not reference()


if __name__ == "__main__":
    with connect(Etcd) as blocking_client:
        blocking_client.delete_prefix("")
        if inspect.iscoroutine(result := globals()[sys.argv[1]](blocking_client)):
            asyncio.run(result)
