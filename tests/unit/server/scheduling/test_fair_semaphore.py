"""Who gets a place when many want one."""

from __future__ import annotations

import asyncio

import pytest

from kvorum.errors import TooManyRequestsError
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from tests.unit.server.members import DEADLINE_S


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
