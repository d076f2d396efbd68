"""Who gets a place when many want one."""

import asyncio
from contextlib import suppress
from functools import partial
from random import Random

import pytest

from kvorum.errors import TooManyRequestsError
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from tests.support.cycles import collect_cycles, collector_off
from tests.support.seeds import seeds
from tests.support.server.members import DEADLINE_S


class Work:
    """Places that are held until `go_on`; remembers who had one."""

    def __init__(self, waiting_max: int) -> None:
        self.turns = FairSemaphore(1, waiting_max)
        self.had: list[bytes] = []
        self.gate = asyncio.Event()
        self.tasks: list[asyncio.Task[None]] = []

    async def add(self, *users: bytes) -> None:
        self.tasks += [asyncio.ensure_future(self._work(user)) for user in users]
        await asyncio.sleep(0)

    async def _work(self, user: bytes) -> None:
        async with self.turns.acquire(user):
            await self.gate.wait()
            self.had.append(user)

    async def go_on(self) -> list[BaseException | None]:
        self.gate.set()
        async with asyncio.timeout(DEADLINE_S):
            return await asyncio.gather(*self.tasks, return_exceptions=True)


async def test_semaphore_serves_users_round_robin() -> None:
    work = Work(100)
    await work.add(*([b"eve"] * 5), b"ann", b"bob", b"ann")
    assert await work.go_on() == [None] * 8
    assert b"".join(one[:1] for one in work.had) == b"eeabeaee"


async def test_full_queue_evicts_user_with_most_waiters() -> None:
    work = Work(4)
    await work.add(*([b"eve"] * 5), b"ann", b"bob", b"eve")
    told = await work.go_on()
    refused = [type(one) for one in told if one is not None]
    assert refused == [TooManyRequestsError] * 3
    assert told[5] is told[6] is None
    assert sorted(work.had) == [b"ann", b"bob", b"eve", b"eve", b"eve"]


@pytest.mark.parametrize("has_come", [True, False])
async def test_cancelled_waiter_passes_slot_on(has_come: bool) -> None:
    work = Work(100)
    await work.add(b"ann", b"bob", b"eve")
    if has_come:
        work.gate.set()
        await asyncio.sleep(0)
    work.tasks[1].cancel()
    told = await work.go_on()
    assert isinstance(told[1], asyncio.CancelledError)
    assert work.had == [b"ann", b"eve"]
    async with asyncio.timeout(DEADLINE_S), work.turns.acquire(b"joe"):
        pass


class Model:
    """Which calls start, in which order, and which are rejected."""

    def __init__(self, slots, waiting_max):
        self.free, self.waiting_max = slots, waiting_max
        self.queues, self.started, self.rejected = {}, [], set()

    def add(self, user, call):
        if self.free:
            self.free -= 1
            self.started.append(call)
            return
        own = self.queues.setdefault(user, [])
        own.append(call)
        if sum(map(len, self.queues.values())) > self.waiting_max:
            victim = max(own, *self.queues.values(), key=len)[-1]
            self.rejected.add(victim)
            self.remove(victim)

    def remove(self, call):
        self.queues = {
            user: rest
            for user, queue in self.queues.items()
            if (rest := [one for one in queue if one != call])
        }

    def finish(self):
        if not self.queues:
            self.free += 1
            return
        user = next(iter(self.queues))
        self.queues[user] = self.queues.pop(user)
        self.started.append(self.queues[user][0])
        self.remove(self.started[-1])


async def test_run_with_random_cancellations_agrees_with_the_model() -> None:
    def start(works, number):
        return works.setdefault(number, asyncio.Future())

    for seed in seeds(20):
        rng, calls, works = Random(seed), [], {}
        limits = rng.randint(1, 3), rng.choice((0, 3, 6, 100))
        semaphore, model = FairSemaphore(*limits), Model(*limits)
        actions = rng.choices(("add", "cancel", "finish", "race"), (6, 2, 1, 1), k=50)
        while (running := [one for one in works if not works[one].done()]) or actions:
            action = actions.pop() if actions else "finish"
            if action == "add":
                user, number = rng.choice("aaabc"), len(calls)
                calls.append(
                    asyncio.create_task(semaphore.run(user, partial(start, works, number)))
                )
                model.add(user, number)
            elif action == "cancel" and calls:
                calls[number := rng.randrange(len(calls))].cancel()
                model.remove(number)
            elif running:
                works[number := rng.choice(running)].set_result(number)
                model.finish()
                if action == "race" and model.started[-1] not in works:
                    await asyncio.sleep(0)  # the next call has the slot, but has not woken up
                    calls[model.started.pop()].cancel()
                    model.finish()
            for _ in range(3):
                await asyncio.sleep(0)
            assert [*works] == model.started
        for number, call in enumerate(calls):
            if number in model.rejected:
                assert isinstance(call.exception(), TooManyRequestsError)
            else:
                assert call.cancelled() or call.result() == number


async def test_failed_work_frees_its_slot_and_leaves_no_reference_cycle() -> None:
    semaphore = FairSemaphore(1, 0)
    with collector_off():
        for run in (semaphore.run, semaphore.run_on_thread) * 2:
            with suppress(ZeroDivisionError):
                await run(b"ann", lambda: 1 / 0)
        await asyncio.sleep(0)
        assert not collect_cycles()
