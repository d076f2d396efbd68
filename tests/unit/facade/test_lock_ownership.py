"""Who may use and release the hold of a shared `Lock`, `AsyncLock` or `Mutex`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from kvorum import AsyncEtcd, AsyncHold, Etcd, LockLostError, LockTimeoutError
from kvorum.client import ClientClosedError
from kvorum.errors import NotElectionLeaderError
from tests.waiting import async_wait_until, in_time, wait_until


def outcome(call: Callable[[], Any]) -> type | None:
    try:
        call()
    except (RuntimeError, LockLostError, LockTimeoutError) as error:
        return type(error)
    return None


def test_caller_waits_for_a_hold_that_it_does_not_know_as_lost(etcd: Etcd, caplog) -> None:
    lock, reason = etcd.lock("job", timeout_s=0), "waits until that hold is released"
    with ThreadPoolExecutor(1) as holder:
        first = holder.submit(lock.acquire).result()
        second = holder.submit(lock.acquire, timeout_s=60)
        assert not lock.wait_lost(0.05)
        assert reason not in caplog.text
        etcd.delete_prefix("job/")
        wait_until(lambda: reason in caplog.text)
        assert not first.is_held
        assert outcome(lock.acquire) is LockTimeoutError  # it knows, but is not the acquirer
        assert (second.done(), caplog.text.count(reason)) == (False, 1)
        assert [outcome(first.release), outcome(first.release)] == [LockLostError, None]
        assert second.result(30).is_held
        with pytest.raises(RuntimeError, match="pass the hold"):
            lock.release()


async def test_holders_second_attempt_times_out_during_an_outage(client, monkeypatch) -> None:
    async with client.lock("job") as lock:
        with monkeypatch.context() as outage:
            outage.setattr(type(client.client.kv), "get", lambda *_, **__: asyncio.Future())
            with pytest.raises(LockTimeoutError):
                await in_time(lock.acquire(timeout_s=0), 10)


async def test_inherited_failure_ends_when_its_caller_acquires(client: AsyncEtcd) -> None:
    async def work() -> None:
        async with client.lock("other"):
            await turns.wait()
            await turns.wait()
            await client.put("a", "done", guard=lock)

    lock, turns = client.lock("job", timeout_s=0), asyncio.Barrier(2)
    async with client.lock("job"):
        with pytest.raises(LockTimeoutError):
            await lock.acquire()
    worker = asyncio.create_task(work())
    await turns.wait()
    async with lock:
        await asyncio.gather(turns.wait(), worker)
    assert await client.get("a") == "done"


def test_job_that_lost_to_an_earlier_job_of_its_thread_has_no_hold(etcd: Etcd) -> None:
    lock = etcd.lock("job", timeout_s=0)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lock.acquire).result()
        rival = pool.submit(lambda: (outcome(lock.acquire), lock.is_held, outcome(lock.release)))
        assert rival.result() == (LockTimeoutError, False, RuntimeError)
        pool.submit(lock.release).result()


def test_finished_thread_hands_over_except_to_a_caller_that_lost_to_it(etcd: Etcd) -> None:
    lock = etcd.lock("job", timeout_s=0)
    for has_lost in (True, False):
        with ThreadPoolExecutor(1) as other:
            hold = other.submit(lock.acquire).result()
        if has_lost:
            assert outcome(lock.acquire) is LockTimeoutError
        assert outcome(lock.release) is (RuntimeError if has_lost else None)
        hold.release()


def test_hold_is_one_acquisition_in_any_thread(etcd: Etcd) -> None:
    election = etcd.election("boss", "a", timeout_s=0)
    with ThreadPoolExecutor(1) as other:
        first = other.submit(election.campaign).result()
        assert outcome(election.campaign) is LockTimeoutError
        assert (bool(first), first.is_held, election.is_held) == (True, True, False)
        first.proclaim("b")
        etcd.put("a", "1", guard=first)
        assert etcd.leader("boss") == "b"
        lost = other.submit(first.wait_lost)
        first.release()
        lost.result(30)
    with election.acquire() as second:
        first.release()
        for use in (lambda: etcd.put("a", "2", guard=first), lambda: first.proclaim("c")):
            assert outcome(use) is LockLostError
        assert (first.is_held, second.is_held, second.token > first.token) == (False, True, True)
        second.proclaim("d")
    assert etcd.get_prefix("") == {"a": "1"}


async def test_block_of_a_lost_hold_raises_and_frees_the_lock(client: AsyncEtcd) -> None:
    lock = client.lock("job", timeout_s=0)
    for _ in range(2):
        hold = await lock.acquire()
        await client.delete_prefix("job/")
        with pytest.raises(LockLostError):
            async with hold:
                await hold.wait_lost()
        assert not hold.is_held


async def test_hold_may_pass_through_the_threads_of_a_pool(etcd: Etcd) -> None:
    lock, pools = etcd.lock("job"), [ThreadPoolExecutor(1) for _ in range(2)]
    lock.acquire().release()  # the threads inherit this context, but are other callers
    for order in ((0, 0, 0), (1, 0, 0), (0, 1, 1)):
        steps = lock.acquire, lambda: etcd.put("a", "1", guard=lock), lock.release
        for index, step in zip(order, steps, strict=True):
            asyncio.get_running_loop().set_default_executor(pools[index])
            await asyncio.to_thread(step)
    for pool in pools:
        pool.shutdown()
    assert not etcd.get_prefix("job/")


@pytest.mark.parametrize("in_task", [False, True])
async def test_task_whose_acquire_failed_has_no_hold(client: AsyncEtcd, in_task: bool) -> None:
    async with client.lock("job", timeout_s=0) as lock:

        async def compete() -> None:
            with pytest.raises(LockTimeoutError):
                await (asyncio.create_task(lock.acquire()) if in_task else lock.acquire())
            assert not lock.is_held
            with pytest.raises(LockLostError):
                await client.put("a", "1", guard=lock)
            with pytest.raises(LockLostError):
                await asyncio.gather(client.put("a", "1", guard=lock))
            for release in (lock.release, lambda: lock.__aexit__(None)):
                with pytest.raises(RuntimeError):
                    await release()

        await asyncio.create_task(compete())
        await asyncio.gather(client.put("a", "2", guard=lock))


@pytest.mark.parametrize("has_led", [False, True])
async def test_former_candidate_cannot_act_for_the_leader(client: AsyncEtcd, has_led: bool) -> None:
    async with client.client.session() as session:
        election, turns = session.election(b"boss"), asyncio.Barrier(2)

        async def compete() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(None if has_led else 0):
                    await election.campaign(b"b")
                await election.resign()
            await turns.wait()
            await turns.wait()
            with pytest.raises(NotElectionLeaderError):
                await election.proclaim(b"b")
            await election.resign()

        former = asyncio.create_task(compete())
        await turns.wait()
        await election.campaign(b"a")
        await asyncio.gather(turns.wait(), former)
        assert await client.leader("boss") == "a"


@pytest.mark.usefixtures("etcd")
async def test_close_ends_every_wait_for_a_lock(endpoint: str) -> None:
    etcd = AsyncEtcd(endpoint, timeout_s=30)
    shared = etcd.lock("job")
    await shared.acquire()
    waits = [asyncio.create_task(lock.acquire()) for lock in (shared, etcd.lock("job"))]
    await async_wait_until(lambda: len(etcd._context.resources) == 2)
    await etcd.close()
    for wait in (*waits, shared.acquire()):
        with pytest.raises(ClientClosedError):
            await wait


def test_ordinary_key_in_a_queue_is_reported(etcd: Etcd, caplog: pytest.LogCaptureFixture) -> None:
    etcd.put("cfg/a", "1")
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(etcd.election("cfg", "me").acquire)
        wait_until(lambda: "the ordinary key b'cfg/a' blocks" in caplog.text)
        assert etcd.leader("cfg") is None
        etcd.delete("cfg/a")
        waiter.result(30)
    assert etcd.leader("cfg") == "me"


def test_leader_of_a_nested_election_is_not_the_outer_leader(etcd: Etcd) -> None:
    with etcd.election("svc/shard", "me"):
        assert (etcd.leader("svc"), etcd.leader("svc/shard")) == (None, "me")


@pytest.mark.parametrize("releaser", ["holder", "other"])
def test_block_released_early_leaves_the_next_hold_alone(etcd: Etcd, releaser: str) -> None:
    lock = etcd.lock("job", timeout_s=0)
    with ThreadPoolExecutor(1) as other, ExitStack() as block:
        block.enter_context(lock)
        lock.release() if releaser == "holder" else other.submit(lock.release).result()
        hold = other.submit(lock.acquire).result()
        assert outcome(lambda: etcd.put("a", "", guard=lock)) is LockLostError
        assert outcome(block.close) is RuntimeError
        assert hold.is_held
        hold.release()
        assert outcome(hold.__enter__) is RuntimeError


async def test_tasks_block_released_early_leaves_the_next_hold_alone(client: AsyncEtcd) -> None:
    async def acquire() -> AsyncHold:
        return await lock.acquire()

    lock = client.lock("job", timeout_s=0)
    await lock.__aenter__()
    await lock.release()
    hold = await asyncio.create_task(acquire())
    with pytest.raises(RuntimeError):
        await lock.__aexit__(None)
    assert hold.is_held


def test_block_may_acquire_again_and_end_in_another_thread(etcd: Etcd) -> None:
    lock = etcd.lock("job", timeout_s=0)
    with lock:
        lock.release()
        lock.acquire()
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        for begins, ends in ((one, two), (two, one)):
            begins.submit(lock.__enter__).result()
            ends.submit(lock.__exit__).result()
    assert etcd.count("job/") == 0
