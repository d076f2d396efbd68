"""Programs that share a lock object run with the release they were written for, and today.

In 0.2.0 the hold belongs to the object. In 0.3.0 a caller whose `acquire()` has failed cannot end
or use another's hold. In 0.4.0 `acquire()` returns the hold.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.compat import lock_programs
from tests.compat.releases import TODAY, Release
from tests.servers import start_server

START = """
import asyncio, contextlib, sys, threading
from concurrent.futures import ThreadPoolExecutor
from kvorum import AsyncEtcd, Etcd, LockLostError, LockTimeoutError
from kvorum.client import Client
from kvorum.errors import NotElectionLeaderError

etcd = Etcd(sys.argv[1], timeout_s=30)

def raises(kind, call):
    try:
        call()
    except kind:
        return True

async def fails(kind, awaitable):
    try:
        await awaitable
    except kind:
        return True

def in_new_thread(call):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call).result()
"""

HOLD_BELONGS_TO_THE_OBJECT = """
# A service tries once at startup, and then leaves the campaign to a thread.
leadership = etcd.election("scheduler", "b", timeout_s=0)
with etcd.election("scheduler", "a"):
    assert raises(LockTimeoutError, leadership.acquire)
in_new_thread(leadership.acquire)
assert leadership.is_held and leadership.token
etcd.put("schedule", "hourly", guard=leadership)
leadership.proclaim("b2")
leadership.release()

# A status display has once taken the lock itself.
lock = etcd.lock("job")
with lock as entered:
    assert entered is lock
with ThreadPoolExecutor(1) as worker:
    worker.submit(lock.acquire).result()
    assert lock.is_held
    worker.submit(lock.release).result()
assert not lock.is_held

# Another thread ends what an ExitStack has entered.
stack = contextlib.ExitStack()
stack.enter_context(lock)
in_new_thread(lock.release)
stack.enter_context(lock)
assert lock.is_held
lock.release()

async def campaign_again_in_a_task():
    async with Client(sys.argv[1]) as client, client.session() as ours, client.session() as theirs:
        election, rival = ours.election(b"boss"), theirs.election(b"boss")

        async def campaign():
            await election.campaign(b"1")

        await rival.campaign(b"0")
        assert await fails(TimeoutError, asyncio.wait_for(election.campaign(b"1"), 0.05))
        await rival.resign()
        await asyncio.create_task(campaign())
        await election.proclaim(b"2")
        assert (await election.leader()).value == b"2"

async def hand_over_between_tasks():
    async with AsyncEtcd(sys.argv[1], timeout_s=30) as etcd:
        lock = etcd.lock("job", timeout_s=0)

        async def acquire():
            await lock.acquire()

        async with etcd.lock("job"):
            assert await fails(LockTimeoutError, lock.acquire())
        await asyncio.create_task(acquire())
        await asyncio.gather(etcd.put("a", "1", guard=lock))
        await lock.release()

asyncio.run(campaign_again_in_a_task())
asyncio.run(hand_over_between_tasks())
"""

LOSER_SPARES_THE_HOLD = """
lock = etcd.election("job", "a", timeout_s=0)

def compete():
    assert raises(LockTimeoutError, lock.acquire) and not lock.is_held
    assert raises(LockLostError, lambda: etcd.put("a", "2", guard=lock))
    for use in (lambda: lock.token, lambda: lock.proclaim("b")):
        assert raises(LockLostError, use)
    assert raises(RuntimeError, lock.release)

with lock:
    in_new_thread(compete)
    assert raises(LockTimeoutError, lock.acquire)  # the holder does not lose to itself
    in_new_thread(lambda: etcd.put("a", "1", guard=lock))

async def give_up_through_wait_for():
    async with AsyncEtcd(sys.argv[1], timeout_s=30) as etcd, etcd.lock("job") as lock:

        async def compete():
            assert await fails(TimeoutError, asyncio.wait_for(lock.acquire(), 0.01))
            write = asyncio.wait_for(etcd.put("a", "2", guard=lock), 30)
            assert await fails(LockLostError, write)
            assert await fails(RuntimeError, lock.release())

        await asyncio.create_task(compete())
        await etcd.put("a", "1", guard=lock)

async def give_up_in_a_session():
    async with Client(sys.argv[1]) as client, client.session() as session:
        election = session.election(b"boss")

        async def compete():
            assert await fails(TimeoutError, asyncio.wait_for(election.campaign(b"2"), 0.01))
            assert await fails(NotElectionLeaderError, election.proclaim(b"2"))
            await election.resign()

        await election.campaign(b"1")
        await asyncio.create_task(compete())
        assert (await election.leader()).value == b"1"

async def share_a_thread_of_the_pool():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    await asyncio.to_thread(lock.acquire)
    assert await fails(LockTimeoutError, asyncio.to_thread(lock.acquire))
    await asyncio.to_thread(lock.release)

for program in (give_up_through_wait_for, give_up_in_a_session, share_a_thread_of_the_pool):
    asyncio.run(program())
"""

CONTENTION = """
import time
lock, inside, holds, timeouts = etcd.lock("busy", timeout_s=0.01), threading.Lock(), [], []

def work(guard):
    assert inside.acquire(blocking=False)
    time.sleep(0.015)
    holds.append(etcd.put("a", "", guard=guard))
    inside.release()

def contend(form):
    def serve(_):
        try:
            while min(len(holds), len(timeouts)) < 15 and not has_ended.is_set():
                if raises(LockTimeoutError, form):
                    timeouts.append(1)
        finally:
            has_ended.set()

    has_ended, holds[:], timeouts[:] = threading.Event(), [], []
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(serve, range(4)))
"""

CONTENDED_BLOCK = """
@contend
def block():
    with lock:
        work(lock)
"""

CONTENDED_FINALLY = """
@contend
def release_if_held():
    try:
        lock.acquire()
        work(lock)
    except LockTimeoutError:
        time.sleep(0.02)  # the lock changes hands
        raise
    finally:
        if lock.is_held:
            lock.release()
        assert raises(RuntimeError, lock.release)

async def share_a_mutex():
    async def serve(timeout_s):
        for _ in range(5):
            if not await fails(TimeoutError, asyncio.wait_for(mutex.acquire(), timeout_s)):
                created = mutex.created
                await asyncio.sleep(0.015)
                assert (await client.kv.get(mutex.key)).kvs[0].create_revision == created
            for _ in range(2):
                await mutex.release()
                await asyncio.sleep(0.005)

    async with Client(sys.argv[1]) as client, client.session() as session:
        mutex = session.lock(b"busy")
        await asyncio.gather(*map(serve, (0.01, 0.01, None, None)))

asyncio.run(share_a_mutex())
"""

CONTENDED_HOLD = """
@contend
def block_of_a_hold():
    with lock.acquire() as hold:
        work(hold)
    hold.release()
"""

PROGRAMS = {
    "6b488ab": HOLD_BELONGS_TO_THE_OBJECT + CONTENTION + CONTENDED_BLOCK,
    "a2564b0": LOSER_SPARES_THE_HOLD + CONTENTION + CONTENDED_FINALLY,
    "9cd7f6e": CONTENTION + CONTENDED_HOLD,
}
SECOND_RELEASE = "assert raises(RuntimeError, lock.release)"
LATE_RELEASE = CONTENDED_FINALLY.replace(SECOND_RELEASE, f"time.sleep(0.015); {SECOND_RELEASE}")
assert LATE_RELEASE != CONTENDED_FINALLY

TABLE = {
    **{commit: (commit, "-c", START + program) for commit, program in PROGRAMS.items()},
    "late_second_release": ("a2564b0", "-c", START + CONTENTION + LATE_RELEASE),
    **{
        name: (commit, lock_programs.__file__, name)
        for name, commit in lock_programs.RELEASE_OF.items()
    },
}
"""Each program's release, and the arguments with which Python runs it."""


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        yield server.target


@pytest.mark.parametrize("name", TABLE)
def test_program_runs_today(name: str, endpoint: str) -> None:
    TODAY.python(*TABLE[name][1:], endpoint)


@pytest.mark.extended
@pytest.mark.parametrize("name", [name for name, (commit, *_) in TABLE.items() if commit])
def test_program_runs_with_its_release(name: str, endpoint: str) -> None:
    commit, *arguments = TABLE[name]
    Release(commit).extract().python(*arguments, endpoint)
