"""Threads or tasks that share one lock object, against a model of its rules."""

from __future__ import annotations

import asyncio
import inspect
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvorum import AsyncEtcd, Etcd, LockLostError, LockTimeoutError
from tests.seeds import seeds
from tests.waiting import async_wait_until, in_time


class Actor:
    """A thread or a task that keeps running, and makes the calls that it is given."""

    def __init__(self, is_thread: bool) -> None:
        self.pool = ThreadPoolExecutor(1) if is_thread else None
        self._calls, self._outcomes = asyncio.Queue(), asyncio.Queue()
        self.task = asyncio.create_task(self._serve())
        self.has_tried = self.has_failed = False

    async def run(self, call: Callable[[], Any]) -> Any:
        """Return the result, or the class of the exception."""
        self._calls.put_nowait(call)
        return await in_time(self._outcomes.get(), 60)

    async def _serve(self) -> None:
        while call := await self._calls.get():
            try:
                result = asyncio.wrap_future(self.pool.submit(call)) if self.pool else call()
                self._outcomes.put_nowait(await result if inspect.isawaitable(result) else result)
            except Exception as error:
                self._outcomes.put_nowait(type(error))


class Model:
    def __init__(self, admin: Etcd, client: Etcd | AsyncEtcd, seed: int) -> None:
        self.admin, self.client, self.rng = admin, client, random.Random(seed)
        self.name = f"job{seed}"
        self.lock = client.election(self.name, "")
        self.holder: Actor | None = None
        self.is_lost = False
        self.holds: list[Any] = []
        self.unreleased: set[Any] = set()

    def may_use(self, actor: Actor) -> bool:
        return self.holder is not None and (actor is self.holder or not actor.has_tried)

    async def acquire(self, actor: Actor) -> None:
        outcome = await actor.run(lambda: self.lock.campaign(timeout_s=0))
        if self.holder is None or (self.holder is actor and self.is_lost):
            assert all(outcome.token > hold.token and not hold.is_held for hold in self.holds)
            self.holds.append(outcome)
            self.unreleased.add(outcome)
            self.holder, self.is_lost = actor, False
        else:
            assert outcome is LockTimeoutError
        actor.has_tried, actor.has_failed = True, actor is not self.holder

    async def give_up(self, actor: Actor) -> None:
        """Time out, or be cancelled, behind another program: the object has no hold to lose to."""
        if self.holder is not None:
            return
        lock, wait_s = self.lock, self.rng.uniform(0.001, 0.01)
        with self.admin.lock(self.name):
            if actor.pool:
                assert await actor.run(lambda: lock.acquire(timeout_s=wait_s)) is LockTimeoutError
            else:
                assert await actor.run(lambda: in_time(lock.acquire(), wait_s)) is TimeoutError
        await async_wait_until(lambda: not self.admin.count(f"{self.name}/"))
        actor.has_tried = actor.has_failed = True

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

    async def use_hold(self, actor: Actor) -> None:
        hold = self.rng.choice(self.holds[-3:])
        is_current = self.holder is not None and hold is self.holds[-1]
        outcome = await actor.run(lambda: self.client.put("a", "", guard=hold))
        assert (outcome is not LockLostError) == (is_current and not self.is_lost)
        assert await actor.run(lambda: hold.wait_lost(0)) is (outcome is LockLostError)
        if not is_current:
            expected = LockLostError if hold in self.unreleased else None
            assert [await actor.run(hold.release) for _ in range(2)] == [expected, None]
            self.unreleased.discard(hold)

    async def step(self, actor: Actor, *, is_helper: bool) -> None:
        steps = [self.release, self.release, self.lose, self.write, self.use_hold]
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
    for seed in seeds(1):
        model = Model(etcd, etcd if is_thread else client, seed)
        actors = [Actor(is_thread) for _ in range(4)]
        try:
            await model.acquire(actors[1])
            for actor in model.rng.choices(actors, k=300):
                await model.step(actor, is_helper=actor is actors[0])
        finally:
            for actor in actors:
                actor.task.cancel()
                if actor.pool:
                    actor.pool.shutdown(wait=False)
