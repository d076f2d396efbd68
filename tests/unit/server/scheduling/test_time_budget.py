"""The time budget, on a clock that only the work advances."""

import asyncio
import random
from collections import Counter

import pytest

from kvorum.server.scheduling import time_budget
from kvorum.server.scheduling.time_budget import (
    TIME_SLICE_S,
    Background,
    call_in_turn,
    current_client,
    next_turn,
)
from tests.support.seeds import seeds

STEP_S = 0.0004
HOP_S = 0.0001


class Work:
    """Jobs of endless steps, as callbacks and as tasks."""

    def __init__(self, monkeypatch, callbacks, tasks):
        self.now_s, self.steps, self.is_over = 0.0, [0] * (callbacks + tasks), False
        monkeypatch.setattr(time_budget, "monotonic_s", lambda: self.now_s)
        for job in range(callbacks):
            self._queue(job)
        self._tasks = [asyncio.create_task(self._task(callbacks + job)) for job in range(tasks)]

    def _step(self, job):
        self.now_s += STEP_S
        self.steps[job] += 1

    def _queue(self, job):
        if not self.is_over:
            call_in_turn(lambda: (self._step(job), self._queue(job)))

    async def _task(self, job):
        while True:
            await next_turn()
            self._step(job)

    async def request(self, hops):
        """Return how long a request of this many loop iterations waits for long work."""
        before = sum(self.steps)
        for _ in range(hops):
            self.now_s += HOP_S
            await asyncio.sleep(0)
        return (sum(self.steps) - before) * STEP_S

    async def idle(self, iterations):
        for _ in range(iterations):
            await asyncio.sleep(0)

    async def end(self):
        self.is_over = True
        for task in self._tasks:
            task.cancel()
        while asyncio.get_running_loop() in time_budget._active:  # noqa: ASYNC110 - no event
            await asyncio.sleep(0)


async def test_request_waits_for_one_turn_however_many_jobs_run(monkeypatch):
    for seed in seeds(20):
        draw = random.Random(seed)
        work = Work(monkeypatch, draw.choice((0, 1, 30)), draw.choice((1, 2, 30)))
        for _ in range(30):
            await work.idle(draw.randrange(8, 20))
            assert await work.request(draw.randint(1, 12)) <= TIME_SLICE_S + 2 * STEP_S
        assert 0 < min(work.steps) >= max(work.steps) / 4
        await work.end()


async def test_long_work_gets_a_third_of_a_saturated_loop(monkeypatch):
    work = Work(monkeypatch, 3, 0)
    assert await work.request(5000) / work.now_s == pytest.approx(1 / 3, abs=0.05)
    await work.end()


@pytest.mark.slow
async def test_time_is_divided_by_share_and_then_by_owner(monkeypatch):
    """However many jobs an owner has, and however long their steps are."""
    for seed in seeds(6):
        rng = random.Random(seed)
        clients = [f"client {number}" for number in range(rng.choice((1, 2, 5)))]
        chores = rng.sample([one for one in Background if one is not Background.WATCHES], 2)
        shares = [clients, chores, [Background.WATCHES]][: rng.randint(1, 3)]
        work, used_s = Work(monkeypatch, 0, 0), Counter()

        def step(owner, step_s, work=work, used_s=used_s):
            work.now_s += step_s
            used_s[owner] += step_s

        def as_callbacks(owner, step_s, work=work, step=step):
            if not work.is_over:
                call_in_turn(lambda: (step(owner, step_s), as_callbacks(owner, step_s)), owner)

        async def as_task(owner, step_s, step=step):
            current_client.set(owner)
            while True:
                await next_turn()
                step(owner, step_s)

        for owner in (owner for share in shares for owner in share):
            for _ in range(rng.choice((1, 100))):
                step_s = rng.choice((0.0003, 0.004))
                if rng.random() < 0.5:
                    as_callbacks(owner, step_s)
                else:
                    work._tasks.append(asyncio.create_task(as_task(owner, step_s)))
        while work.now_s < 2:  # noqa: ASYNC110 - the clock is virtual
            await asyncio.sleep(0)
        expected = {one: work.now_s / len(shares) / len(share) for share in shares for one in share}
        assert dict(used_s) == pytest.approx(expected, rel=0.1)
        await work.end()


async def test_failing_step_does_not_stop_the_others():
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    call_in_turn(lambda: 1 / 0)
    await next_turn()
    assert [type(error["exception"]) for error in errors] == [ZeroDivisionError]
