"""Who may use and release the hold of a shared `Lock`, `AsyncLock` or `Mutex`."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from kvorum import AsyncEtcd, Etcd, LockLostError, LockTimeoutError
from kvorum.client import ClientClosedError
from kvorum.errors import NotElectionLeaderError
from tests.seeds import seeds
from tests.waiting import async_wait_until, wait_until


def outcome(call: Callable[[], Any]) -> type | None:
    try:
        call()
    except (RuntimeError, LockLostError, LockTimeoutError) as error:
        return type(error)
    return None


def test_threads_that_share_a_lock_match_a_model(etcd: Etcd) -> None:
    for seed in seeds(2):
        rng, shared = random.Random(seed), etcd.election(f"job{seed}", "", timeout_s=0)
        uses = (
            lambda shared=shared: etcd.put("a", "", guard=shared),
            lambda shared=shared: shared.proclaim("value"),
            lambda shared=shared: shared.token,
        )
        with ExitStack() as stack:
            threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
            holder = threads[0]
            for thread in threads:  # so all are competitors
                thread.submit(outcome, shared.acquire).result()
            for _ in range(60):
                thread, action = rng.choice(threads), rng.choice(["acquire", "release", "use"])
                if action == "acquire":
                    call, expected = shared.acquire, LockTimeoutError if holder else None
                    holder = holder or thread
                elif action == "release":
                    call, expected = shared.release, None if thread is holder else RuntimeError
                    holder = None if thread is holder else holder
                else:
                    call, expected = rng.choice(uses), None if thread is holder else LockLostError
                assert thread.submit(outcome, call).result() is expected
                assert thread.submit(getattr, shared, "is_held").result() == (thread is holder)
                assert len(etcd.get_prefix(f"job{seed}/")) == bool(holder)


def test_helper_thread_may_use_the_guard_but_not_end_the_block(etcd: Etcd) -> None:
    with etcd.lock("job") as lock, ThreadPoolExecutor(1) as helper:
        helper.submit(etcd.put, "a", "1", guard=lock).result()
        assert helper.submit(outcome, lock.release).result() is RuntimeError
        assert lock.is_held


async def test_hold_may_pass_through_the_threads_of_a_pool(etcd: Etcd) -> None:
    lock, pools = etcd.lock("job"), [ThreadPoolExecutor(1) for _ in range(2)]
    for order in ((0, 0, 0), (1, 0, 0), (0, 1, 1)):
        steps = lock.acquire, lambda: etcd.put("a", "1", guard=lock), lock.release
        for index, step in zip(order, steps, strict=True):
            asyncio.get_running_loop().set_default_executor(pools[index])
            await asyncio.to_thread(step)
    for pool in pools:
        pool.shutdown()
    assert not etcd.get_prefix("job/")


@pytest.mark.usefixtures("etcd")
@pytest.mark.parametrize("in_task", [False, True])
async def test_task_whose_acquire_failed_has_no_hold(endpoint: str, in_task: bool) -> None:
    async with AsyncEtcd(endpoint, timeout_s=30) as etcd, etcd.lock("job", timeout_s=0) as lock:

        async def compete() -> None:
            with pytest.raises(LockTimeoutError):
                await (asyncio.create_task(lock.acquire()) if in_task else lock.acquire())
            assert not lock.is_held
            with pytest.raises(LockLostError):
                await etcd.put("a", "1", guard=lock)
            with pytest.raises(LockLostError):
                await asyncio.gather(etcd.put("a", "1", guard=lock))
            for release in (lock.release, lambda: lock.__aexit__(None)):
                with pytest.raises(RuntimeError):
                    await release()

        await asyncio.create_task(compete())
        await asyncio.gather(etcd.put("a", "2", guard=lock))


@pytest.mark.usefixtures("etcd")
async def test_failed_candidate_cannot_proclaim_for_the_leader(endpoint: str) -> None:
    async with AsyncEtcd(endpoint, timeout_s=30) as etcd, etcd.client.session() as session:
        election = session.election(b"boss")
        await election.campaign(b"a")

        async def compete() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await election.campaign(b"b")
            with pytest.raises(NotElectionLeaderError):
                await election.proclaim(b"b")

        await asyncio.create_task(compete())
        assert await etcd.leader("boss") == "a"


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
