"""Threads, tasks or pool jobs that share one lock object, against a model of its rules."""

from __future__ import annotations

import asyncio
import inspect
import queue
import random
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from typing import Any

import pytest
from asgiref.sync import sync_to_async

from kvorum import AsyncEtcd, Etcd, LockLostError, LockTimeoutError
from tests.seeds import seeds
from tests.waiting import async_wait_until, in_time

BLOCKING_KINDS = ("thread", "one job", "jobs", "sync_to_async")
"""Where an actor's calls run. The last two make each call in a new job."""


async def outcome_of(call: Callable[[], Any]) -> Any:
    """Return the result, or the class of the exception."""
    try:
        return await result if inspect.isawaitable(result := call()) else result
    except Exception as error:
        return type(error)


class Actor:
    """A caller that keeps running, and makes the calls that it is given."""

    def __init__(self, kind: str) -> None:
        self.kind, self._pool = kind, ThreadPoolExecutor(1)
        self._calls, self._outcomes = asyncio.Queue(), asyncio.Queue()
        self._blocking_calls = queue.SimpleQueue()
        self._task = asyncio.create_task(self._serve())
        self.has_held = self.has_failed = False
        if kind == "thread":
            threading.Thread(target=self._serve_blocking).start()
        elif kind == "one job":
            self._pool.submit(self._serve_blocking)

    async def run(self, call: Callable[[], Any]) -> Any:
        self._calls.put_nowait(call)
        return await in_time(self._outcomes.get(), 60)

    def stop(self) -> None:
        self._task.cancel()
        self._blocking_calls.put(None)
        self._pool.shutdown(wait=False)

    async def _serve(self) -> None:
        while call := await self._calls.get():
            self._outcomes.put_nowait(await outcome_of(lambda: self._start(call)))

    def _start(self, call: Callable[[], Any]) -> Any:
        if self.kind == "task":
            return call()
        if self.kind == "jobs":
            return asyncio.wrap_future(self._pool.submit(call))
        if self.kind == "sync_to_async":
            return sync_to_async(call)()  # all such actors share one thread
        self._blocking_calls.put((call, future := Future()))
        return asyncio.wrap_future(future)

    def _serve_blocking(self) -> None:
        for call, future in iter(self._blocking_calls.get, None):
            try:
                future.set_result(call())
            except Exception as error:
                future.set_exception(error)


class Worker:
    """A task or a job that has inherited an actor's context, and never acquires."""

    has_held = False

    def __init__(self, parent: Actor) -> None:
        self._parent, self.has_failed = parent, parent.has_failed

    async def run(self, call: Callable[[], Any]) -> Any:
        context = await self._parent.run(copy_context)
        start = call if self._parent.kind == "task" else lambda: asyncio.to_thread(call)
        return await in_time(asyncio.create_task(outcome_of(start), context=context), 60)


class Model:
    def __init__(self, admin: Etcd, client: Etcd | AsyncEtcd, seed: int) -> None:
        self.admin, self.client, self.rng = admin, client, random.Random(seed)
        self.name = f"job{seed}"
        self.lock = client.election(self.name, "")
        self.holder: Actor | None = None
        self.is_lost = self.is_holder_told = False
        self.holds: list[Any] = []
        self.unreleased: set[Any] = set()

    def may_use(self, actor: Actor) -> bool:
        is_rival = actor.has_held or actor.has_failed
        return self.holder is not None and (actor is self.holder or not is_rival)

    def tell(self, actor: Actor) -> None:
        self.is_holder_told |= self.is_lost and actor is self.holder

    async def acquire(self, actor: Actor) -> None:
        outcome = await actor.run(lambda: self.lock.campaign(timeout_s=0))
        if self.holder is None or (self.holder is actor and self.is_holder_told):
            assert all(outcome.token > hold.token and not hold.is_held for hold in self.holds)
            self.holds.append(outcome)
            self.unreleased.add(outcome)
            self.holder, self.is_lost, self.is_holder_told = actor, False, False
            actor.has_held = actor.kind not in ("jobs", "sync_to_async")
        else:
            assert outcome is LockTimeoutError
        actor.has_failed = actor is not self.holder

    async def give_up(self, actor: Actor) -> None:
        """Time out, or be cancelled, behind another program: the object has no hold to lose to."""
        if self.holder is not None:
            return
        lock, wait_s = self.lock, self.rng.uniform(0.001, 0.01)
        with self.admin.lock(self.name):
            if actor.kind != "task":
                assert await actor.run(lambda: lock.acquire(timeout_s=wait_s)) is LockTimeoutError
            else:
                assert await actor.run(lambda: in_time(lock.acquire(), wait_s)) is TimeoutError
        await async_wait_until(lambda: not self.admin.count(f"{self.name}/"))
        actor.has_failed = True

    async def release(self, actor: Actor) -> None:
        outcome = await actor.run(self.lock.release)
        if self.may_use(actor):
            assert outcome is (LockLostError if self.is_lost else None)
            self.unreleased.remove(self.holds[-1])
            self.holder = None
        else:
            assert outcome is RuntimeError

    async def lose(self, _: Actor) -> None:
        self.is_lost = True
        for entry in self.admin.get_entries(f"{self.name}/"):
            if self.rng.random() < 0.5:
                self.admin.delete(entry.key)
            else:
                self.admin.call(lambda client, entry=entry: client.leases.revoke(entry.lease))

    async def write(self, actor: Actor) -> None:
        lock = self.lock
        assert (await actor.run(lambda: lock.token) is not LockLostError) == self.may_use(actor)
        for call in (lambda: self.client.put("a", "", guard=lock), lambda: lock.proclaim("b")):
            is_applied = await actor.run(call) is not LockLostError
            assert is_applied == (self.may_use(actor) and not self.is_lost)
        self.tell(actor)

    async def outlive(self, _: Actor) -> None:
        """Lose the hold under a worker, while its acquirer asks for the next one."""
        if (holder := self.holder) is not None:
            worker = Worker(holder)
            await self.lose(holder)
            await self.write(self.rng.choice([holder, worker]))
            await self.acquire(holder)
            await self.write(worker)

    async def use_hold(self, actor: Actor) -> None:
        hold = self.rng.choice(self.holds[-3:])
        is_current = self.holder is not None and hold is self.holds[-1]
        outcome = await actor.run(lambda: self.client.put("a", "", guard=hold))
        assert (outcome is not LockLostError) == (is_current and not self.is_lost)
        assert await actor.run(lambda: hold.wait_lost(0)) is (outcome is LockLostError)
        if is_current:
            self.tell(actor)
        else:
            expected = LockLostError if hold in self.unreleased else None
            assert [await actor.run(hold.release) for _ in range(2)] == [expected, None]
            self.unreleased.discard(hold)

    async def step(self, actor: Actor, *, is_helper: bool) -> None:
        steps = [self.release, self.release, self.lose, self.write, self.use_hold, self.outlive]
        await self.rng.choice(steps if is_helper else steps + [self.acquire, self.give_up] * 2)(
            actor
        )
        is_held = self.holder is not None and not self.is_lost
        assert self.admin.count(f"{self.name}/") == is_held
        if is_held or self.holder is None:  # a loss may not be known yet
            assert await actor.run(lambda: self.lock.is_held) is (is_held and not actor.has_failed)


@pytest.mark.slow
@pytest.mark.parametrize("is_thread", [True, False], ids=["threads", "tasks"])
async def test_shared_lock_matches_the_model(
    etcd: Etcd, client: AsyncEtcd, is_thread: bool
) -> None:
    kinds = ("jobs", *BLOCKING_KINDS, "sync_to_async") if is_thread else ("task",) * 4
    for seed in seeds(1):
        model = Model(etcd, etcd if is_thread else client, seed)
        actors = [Actor(kind) for kind in kinds]
        try:
            await model.acquire(actors[1])
            for actor in model.rng.choices(actors, k=400):
                user = Worker(actor) if model.rng.random() < 0.25 else actor
                await model.step(user, is_helper=user not in actors[1:])
        finally:
            for actor in actors:
                actor.stop()
